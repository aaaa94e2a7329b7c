//! A lock in etcd: a queue of places below `NAME/`, which are keys that vanish with their leases. The oldest
//! place has the lock, and its key's `create_revision` is the lock's number. `etcdctl lock NAME` and the
//! mutex of etcd's Go library use the same queue.
//!
//! The transaction that makes the key also reads the number. Revisions belong to the whole cluster and only
//! grow, and the queue is in their order, so a later holder has a higher number.

mod barrier;
mod observer;

use std::time::Duration;

use etcd_client::{
    Certificate, Client, Compare, CompareOp, ConnectOptions, Error, GetOptions, Identity, KeyValue,
    LeaseGrantOptions, PutOptions, SortOrder, SortTarget, TlsOptions, Txn, TxnOp, TxnOpResponse,
    WatchOptions,
};
use tokio::time::{sleep, timeout};

use super::barrier::Barrier;
use super::servers::{PATIENCE, Servers};
use super::url::{Form, Url};
use super::{LockClient, Number, OBSERVER_TTL, Service, Taken, Trouble, owner, random_id, variable};
use crate::base::clock::boot_now;
use crate::base::{Moment, TokenFormat};

pub(super) const SERVICE: Service = Service {
    schemes: &["etcd", "etcds"],
    port: 2379,
    form: Form::Name,
    example: "etcd://HOST:PORT/NAME",
    password: "ETCDCTL_USER, as name:password",
    open: |url, ttl, _| Ok(Box::new(EtcdLock::new(url, ttl)?)),
    observe: |url| {
        Ok(Box::new(observer::EtcdObserver::new(EtcdLock::new(
            url,
            OBSERVER_TTL,
        )?)))
    },
    format: TokenFormat::Integer,
    open_barrier: Some(|url, parties, ttl| {
        let mut places = EtcdLock::new(url, ttl)?;
        // Apart from barriers of the same name for another number of parties.
        places.prefix = format!("{}{parties}/", places.prefix);
        Ok(Box::new(Barrier::new(places, parties)))
    }),
};

/// A lock in etcd.
struct EtcdLock {
    /// The cluster's members, each with the connection that answered last.
    members: Servers<Option<Client>>,
    options: ConnectOptions,
    /// `NAME/`.
    prefix: String,
    ttl: Duration,
    /// The id of the place's lease. It is set before the client asks for the lease: a call that was dropped
    /// may have got it.
    lease: Option<i64>,
    /// This client's place in the queue.
    place: Option<Place>,
}

/// A key that vanishes with its lease.
#[derive(Clone, Debug)]
struct Place {
    lease: i64,
    key: String,
    /// The key's `create_revision`.
    number: i64,
    /// When the client last asked for the lease.
    asked_at: Moment,
}

/// The revision of a transaction, and the keys that each `get` in it has found.
type Found<const GETS: usize> = (i64, [Vec<KeyValue>; GETS]);

impl EtcdLock {
    fn new(url: &Url, ttl: Duration) -> Result<EtcdLock, String> {
        let secure = url.scheme == "etcds";
        let mut options = ConnectOptions::new()
            .with_connect_timeout(PATIENCE)
            .with_timeout(PATIENCE)
            .with_require_leader(true)
            .with_auto_token_refresh(true);
        if secure {
            options = options.with_tls(certificates()?);
        }
        // As for `etcdctl`: the password follows the name, or has a variable of its own.
        let known = variable("ETCDCTL_USER").unwrap_or_default();
        let (known_user, known_password) = known.split_once(':').unwrap_or((&known, ""));
        let user = url.user.as_deref().unwrap_or(known_user);
        let password = url.password().or_else(|| variable("ETCDCTL_PASSWORD"));
        if !user.is_empty() {
            options = options.with_user(user, password.unwrap_or_else(|| known_password.to_owned()));
        }
        let kind = if secure { "https" } else { "http" };
        let members = url.hosts.iter().map(|host| (format!("{kind}://{host}"), None));
        Ok(EtcdLock {
            members: Servers::new(members.collect()),
            options,
            prefix: format!("{}/", url.name),
            ttl,
            lease: None,
            place: None,
        })
    }

    /// Asks one member after the other until one answers.
    async fn ask<T>(&mut self, question: impl AsyncFn(Client) -> Result<T, Error>) -> Result<T, Trouble> {
        let options = &self.options;
        self.members
            .ask(async |endpoint, known| {
                // A connection that gives no answer is not used again.
                let client = match known.take() {
                    Some(client) => client,
                    None => Client::connect([endpoint], Some(options.clone())).await?,
                };
                let answer = question(client.clone()).await.map_err(Trouble::from);
                if !matches!(answer, Err(Trouble::Away(_))) {
                    *known = Some(client);
                }
                answer
            })
            .await
    }

    /// Runs a transaction.
    async fn transact<const GETS: usize>(&mut self, txn: Txn) -> Result<Found<GETS>, Trouble> {
        let answer = self.ask(async |mut client| client.txn(txn.clone()).await).await?;
        let revision = answer.header().map_or(0, |header| header.revision());
        let mut found = answer
            .op_responses()
            .into_iter()
            .filter_map(|response| match response {
                TxnOpResponse::Get(get) => Some(get.kvs().to_vec()),
                _ => None,
            });
        let found = std::array::from_fn(|_| found.next().unwrap_or_default());
        Ok((revision, found))
    }

    /// Reads keys as they are at one revision.
    async fn read<const GETS: usize>(&mut self, gets: [TxnOp; GETS]) -> Result<Found<GETS>, Trouble> {
        self.transact(Txn::new().and_then(gets)).await
    }

    /// The place, made anew if there is none.
    async fn hold_place(&mut self) -> Result<Place, Trouble> {
        if let Some(place) = &self.place {
            return Ok(place.clone());
        }
        let ttl = i64::try_from(self.ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        let asked_at = boot_now();
        let lease = i64::from_str_radix(&random_id()[..15], 16).expect("15 hex digits fit") | 1;
        self.lease = Some(lease);
        let options = LeaseGrantOptions::new().with_id(lease);
        self.ask(async |mut client| client.lease_grant(ttl, Some(options.clone())).await)
            .await?;
        let key = format!("{}{lease:x}", self.prefix);
        // If the first answer is lost and the client asks again, it finds the key that it has made.
        let txn = Txn::new()
            .when([Compare::create_revision(&*key, CompareOp::Equal, 0)])
            .and_then([
                TxnOp::put(&*key, owner(), Some(PutOptions::new().with_lease(lease))),
                TxnOp::get(&*key, None),
            ])
            .or_else([TxnOp::get(&*key, None)]);
        let (_, [own]) = self.transact(txn).await?;
        let number = created(&own)
            .ok_or_else(|| Trouble::Away("etcd does not show the key that it has just made".into()))?;
        let place = Place {
            lease,
            key,
            number,
            asked_at,
        };
        Ok(self.place.insert(place).clone())
    }

    /// Waits until something has changed after this revision, for a part of the ttl at most, and keeps the
    /// place meanwhile.
    async fn wait_for(&mut self, key: &[u8], options: WatchOptions, revision: i64) -> Result<(), Trouble> {
        let options = options.with_start_revision(revision + 1);
        let watching = self
            .ask(async |mut client| client.watch(key, Some(options.clone())).await)
            .await;
        let change = async {
            let Ok(mut watch) = watching else {
                return sleep(PAUSE).await;
            };
            // The first answer only says that the watch has begun.
            while let Ok(Some(answer)) = watch.message().await {
                if answer.canceled() || !answer.events().is_empty() {
                    return;
                }
            }
            sleep(PAUSE).await;
        };
        let _or_it_is_time_to_renew = timeout(self.ttl / 4, change).await;
        if self.place.is_none() {
            return Ok(());
        }
        match self.keep().await {
            Err(Trouble::Lost(_)) => {
                self.place = None;
                Ok(())
            }
            Ok(_) | Err(Trouble::Away(_)) => Ok(()),
            Err(refused) => Err(refused),
        }
    }
}

impl LockClient for EtcdLock {
    async fn take(&mut self, wait: bool) -> Result<Option<Taken>, Trouble> {
        loop {
            let place = self.hold_place().await?;
            let next_older = GetOptions::new()
                .with_prefix()
                .with_sort(SortTarget::Create, SortOrder::Descend)
                .with_max_create_revision(place.number - 1)
                .with_limit(1);
            let gets = [
                TxnOp::get(&*place.key, None),
                TxnOp::get(&*self.prefix, Some(next_older)),
            ];
            let (revision, [own, older]) = self.read(gets).await?;
            if created(&own) != Some(place.number) {
                // The lease has run out.
                self.place = None;
                continue;
            }
            let Some(older) = older.first() else {
                return Ok(Some(Taken::of(place.number.unsigned_abs(), place.asked_at)));
            };
            if !wait {
                self.release().await?;
                return Ok(None);
            }
            self.wait_for(older.key(), WatchOptions::new(), revision).await?;
        }
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        let Some(place) = self.place.clone() else {
            return Err(Trouble::Lost("there is no lease to renew".into()));
        };
        let asked_at = boot_now();
        self.ask(async |mut client| client.lease_keep_alive(place.lease).await)
            .await?;
        let (_, [own]) = self.read([TxnOp::get(&*place.key, None)]).await?;
        if created(&own) != Some(place.number) {
            return Err(Trouble::Lost(format!("the key {} is gone", place.key)));
        }
        self.place = Some(Place { asked_at, ..place });
        Ok(asked_at)
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        let (Some(lease), place) = (self.lease.take(), self.place.take()) else {
            return Ok(());
        };
        let revoked = self
            .ask(async |mut client| client.lease_revoke(lease).await)
            .await;
        if matches!(revoked, Err(Trouble::Lost(_))) && place.is_none() {
            // The request for the lease may still be on its way.
            sleep(PAUSE).await;
            self.ask(async |mut client| client.lease_revoke(lease).await)
                .await
                .ok();
        }
        match revoked {
            Ok(_) | Err(Trouble::Lost(_)) => Ok(()),
            Err(trouble) => Err(trouble),
        }
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        let (_, [first]) = self.read([oldest(&self.prefix)]).await?;
        Ok(created(&first).map(|number| Number::of(number.unsigned_abs())))
    }
}

/// Reads the holder's key of the queue below `prefix`.
fn oldest(prefix: &str) -> TxnOp {
    let oldest = GetOptions::new()
        .with_prefix()
        .with_sort(SortTarget::Create, SortOrder::Ascend)
        .with_limit(1);
    TxnOp::get(prefix, Some(oldest))
}

/// The `create_revision` of the first key.
fn created(found: &[KeyValue]) -> Option<i64> {
    found.first().map(KeyValue::create_revision)
}

/// The files that `etcdctl` uses.
fn certificates() -> Result<TlsOptions, String> {
    let file = |name: &str| {
        variable(name)
            .map(|path| std::fs::read(&path).map_err(|error| format!("{name}: {path}: {error}")))
            .transpose()
    };
    let mut options = match file("ETCDCTL_CACERT")? {
        Some(authority) => TlsOptions::new().ca_certificate(Certificate::from_pem(authority)),
        None => TlsOptions::new().with_native_roots(),
    };
    if let (Some(certificate), Some(key)) = (file("ETCDCTL_CERT")?, file("ETCDCTL_KEY")?) {
        options = options.identity(Identity::from_pem(certificate, key));
    }
    Ok(options)
}

impl From<Error> for Trouble {
    fn from(error: Error) -> Trouble {
        match &error {
            // gRPC's numbers: a wrong argument (as a wrong password), not found (the lease), not allowed.
            Error::GRpcStatus(status) => match status.code() as i32 {
                3 | 7 => Trouble::Refused(format!("etcd refuses: {}", status.message())),
                5 => Trouble::Lost("etcd does not know the lock's lease any more".into()),
                _ => Trouble::Away(status.message().to_owned()),
            },
            Error::LeaseKeepAliveError(text) if text.contains("not found") => {
                Trouble::Lost("the lock's lease has run out".into())
            }
            other => Trouble::Away(other.to_string()),
        }
    }
}

/// The pause after a watch that broke.
const PAUSE: Duration = Duration::from_millis(300);
