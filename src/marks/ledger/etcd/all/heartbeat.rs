//! Keeps the membership valid, shows the others that this gate lives, and follows what they do.
//!
//! Only the *listing* matters for safety: a request through etcd's log, and then a read that finds `turn:ID`. It lets
//! this gate send for `owner_ttl`, counted from before both. The lease of `all:alive/ID` and the watch only make things
//! quick. If the watch misses something, the next listing has it.

use std::pin::Pin;
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, EventType, GetOptions, GetResponse, KeyValue, PutOptions, Txn, TxnOp,
    WatchOptions, WatchResponse, WatchStream,
};
use tokio::time::{Instant, sleep, sleep_until};

use super::entering::grant;
use super::membership::Membership;
use super::turn::RETIRED;
use super::values::{ALIVE, EMPTY, FLOORS, TURN, WATCHED};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::base::pause::Pause;
use crate::decide::owner::{Turn, Validity};
use crate::marks::ledger::etcd::cluster::Answer;
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::leases::keep_alive;
use crate::marks::ledger::etcd::route::Route;
use crate::marks::ledger::etcd::tenure::{Lease, Missed, Watch};

/// Runs until the membership is over, and gives the reason.
pub(super) async fn run(member: &Membership, validity: Validity, tell: &dyn Fn(Turn)) -> String {
    let mut watch = Watch {
        tenure: &member.tenure,
        validity,
        tell,
    };
    let mut heartbeat = Heartbeat {
        member,
        lease: member.tenure.lease,
        route: Route::new(&member.cluster),
        pause: member.cluster.settings.renewal_pauses(),
        streams: None,
        next_listing: Instant::now(),
    };
    loop {
        match watch.while_looking(heartbeat.step()).await {
            Ok(Some(sent_at)) => watch.renewed(sent_at, member.cluster.settings.owner_ttl),
            Ok(None) => {}
            Err(Missed::Over(reason)) => return reason,
            Err(Missed::Failure(failure)) => {
                tracing::debug!(%failure, "the next member of etcd is asked for news");
                #[cfg(fence_mistakes)]
                if crate::mistakes::makes("no-renewal") {
                    watch.renewed(boot_now(), member.cluster.settings.owner_ttl);
                }
                if boot_now() > watch.validity.until() {
                    member.cluster.unanswered(&failure);
                }
                watch.while_looking(heartbeat.recover()).await;
            }
        }
    }
}

struct Heartbeat<'m> {
    member: &'m Membership,
    lease: Lease,
    route: Route<'m>,
    pause: Pause,
    streams: Option<(WatchStream, Beats<'m>)>,
    next_listing: Instant,
}

/// Renews the lease until that fails. It runs beside the watch, so that a slow renewal delays no news.
type Beats<'m> = Pin<Box<dyn Future<Output = Failure> + 'm>>;

impl<'m> Heartbeat<'m> {
    /// Does what is due next. After a listing, it gives the moment before that was sent.
    async fn step(&mut self) -> Result<Option<Moment>, Missed> {
        if self.route.follow() {
            (self.streams, self.next_listing) = (None, Instant::now());
        }
        if self.next_listing <= Instant::now() {
            return self.list().await.map(Some);
        }
        if !self.member.roster.borrow().alive.contains(&self.member.id) {
            self.replace_lease().await.map_err(Missed::Failure)?;
            return Ok(None);
        }
        let Some((news, beats)) = &mut self.streams else {
            self.connect().await.map_err(Missed::Failure)?;
            return Ok(None);
        };
        tokio::select! {
            biased;
            failure = beats => return Err(Missed::Failure(failure)),
            () = sleep_until(self.next_listing) => self.pause.reset(),
            () = self.route.outdated() => {}
            news = news.message() => match news {
                Ok(Some(news)) if !news.canceled() => self.hear(&news)?,
                Ok(_) => return Err(Missed::Failure(Failure::Unreachable("the watch has ended".to_owned()))),
                Err(error) => return Err(Missed::Failure(Failure::of(&error))),
            },
        }
        Ok(None)
    }

    async fn list(&mut self) -> Result<Moment, Missed> {
        let (member, cluster, keys) = (self.member, &self.member.cluster, &self.member.cluster.keys);
        let (sent_at, deadline) = (boot_now(), cluster.settings.renewal_deadline());
        cluster
            .catch_up_at(self.route.at(), deadline)
            .await
            .map_err(Missed::Failure)?;
        let (answer, turn, floors) = tokio::try_join!(
            self.read(keys.at(WATCHED), GetOptions::new().with_prefix()),
            self.read(keys.of_gate(TURN, member.id), GetOptions::new()),
            self.read(keys.floors(), GetOptions::new().with_keys_only())
        )?;
        self.route.keep();
        cluster.answered(self.route.at());
        if turn.kvs().is_empty() {
            member.tenure.note_retired();
            return Err(Missed::Over(RETIRED.to_owned()));
        }
        // The floors may have been read before a reset that is listed, and which the watch therefore skips.
        let reset = answer
            .kvs()
            .iter()
            .filter(|kv| keys.inside(FLOORS, kv.key()).is_some());
        let written = reset.chain(floors.kvs()).map(KeyValue::mod_revision);
        member.floors_listed.set(written.max().unwrap_or(0));
        let revision = answer.origin().map_err(Missed::Failure)?.revision;
        let is_first = member.roster.borrow().listed_at == 0;
        let listed = member.roster.borrow_mut().list(keys, answer.kvs(), revision);
        listed.map_err(|error| Missed::Over(error.to_string()))?;
        member
            .has_to_reconsider
            .set(member.has_to_reconsider.get() || is_first);
        member.wake_writer.notify_one();
        self.next_listing = Instant::now() + (cluster.settings.owner_ttl / 3).min(LISTING_PAUSE_MAX);
        Ok(sent_at)
    }

    /// A plain read, because some versions of etcd refuse all transactions while the database is full.
    async fn read(&self, key: String, options: GetOptions) -> Result<GetResponse, Missed> {
        let cluster = &self.member.cluster;
        let read = async |client: Client| {
            let mut client = client.kv_client().max_decoding_message_size(ANSWER_BYTES_MAX);
            client.get(key.clone(), Some(options.clone())).await
        };
        let asking = cluster.ask_at(self.route.at(), cluster.settings.renewal_deadline(), read);
        Box::pin(asking).await.map_err(Missed::Failure)
    }

    /// Watches from the latest listing on, and renews the lease.
    async fn connect(&mut self) -> Result<(), Failure> {
        let cluster = &self.member.cluster;
        let from = self.member.roster.borrow().listed_at + 1;
        let open = async |client: Client| {
            let options = WatchOptions::new().with_prefix().with_start_revision(from);
            let mut watcher = client.watch_client().max_decoding_message_size(ANSWER_BYTES_MAX);
            watcher.watch(cluster.keys.at(WATCHED), Some(options)).await
        };
        // The lease must not depend on a watch that fails at once.
        beat(self.member, self.route.at(), self.lease).await?;
        self.streams = Some((
            cluster.on(self.route.at(), deadline(self.lease), open).await?,
            self.beats(),
        ));
        Ok(())
    }

    fn beats(&self) -> Beats<'m> {
        let (member, at, lease) = (self.member, self.route.at(), self.lease);
        let mut sent_at = Instant::now();
        Box::pin(async move {
            loop {
                sleep_until(sent_at + lease.ttl / BEATS).await;
                sent_at = Instant::now();
                if let Err(failure) = beat(member, at, lease).await {
                    return failure;
                }
            }
        })
    }

    fn hear(&mut self, news: &WatchResponse) -> Result<(), Missed> {
        let (member, keys) = (self.member, &self.member.cluster.keys);
        let mut roster = member.roster.borrow_mut();
        for event in news.events() {
            let Some(kv) = event.kv().filter(|kv| kv.mod_revision() > roster.listed_at) else {
                continue;
            };
            match event.event_type() {
                EventType::Put if keys.inside(FLOORS, kv.key()).is_some() => {
                    member.floors_listed.set(kv.mod_revision())
                }
                EventType::Put => roster
                    .put(keys, kv)
                    .map_err(|error| Missed::Over(error.to_string()))?,
                EventType::Delete => roster.delete(keys, kv.key()),
            }
        }
        member.wake_writer.notify_one();
        if roster.has_ended(member.id) || !roster.gates.contains_key(&member.id) {
            self.next_listing = Instant::now();
        }
        Ok(())
    }

    /// The lease has ended. Takes a new one, unless the others have retired this gate already.
    async fn replace_lease(&mut self) -> Result<(), Failure> {
        let (cluster, keys, me) = (&self.member.cluster, &self.member.cluster.keys, self.member.id);
        self.lease = grant(cluster).await?;
        let leased = PutOptions::new().with_lease(self.lease.id);
        let is_member = Txn::new().when([Compare::create_revision(
            keys.of_gate(TURN, me),
            CompareOp::Greater,
            0,
        )]);
        let alive = TxnOp::put(keys.of_gate(ALIVE, me), EMPTY, Some(leased));
        cluster.transact(&is_member.and_then([alive])).await?;
        (self.streams, self.next_listing) = (None, Instant::now());
        Ok(())
    }

    /// Turns to the next member of etcd.
    async fn recover(&mut self) {
        self.route.skip();
        (self.streams, self.next_listing) = (None, Instant::now());
        sleep(self.pause.next()).await;
    }
}

/// One sign of life.
async fn beat(member: &Membership, at: usize, lease: Lease) -> Result<(), Failure> {
    keep_alive(&member.cluster, at, lease.id, deadline(lease)).await?;
    member.contact.update(|contact| contact.renewed(boot_now()));
    Ok(())
}

/// So short that another member can be asked before the lease ends.
fn deadline(lease: Lease) -> Duration {
    lease.ttl / BEATS
}

/// How many signs of life fit into one lease.
const BEATS: u32 = 4;
const LISTING_PAUSE_MAX: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 256 * 1024 * 1024;
