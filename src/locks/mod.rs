//! Clients of lock services. `fencegate hold` uses a [`LockClient`] to acquire a lock, renew its lease and release it.
//! A gate uses a [`LockObserver`] to read which fencing token the present holder has.
//!
//! A holder gets its token from the transaction that acquires the lock, and never reads it again. A later read
//! could return the token of its successor.
//!
//! To add a service, write a module with a [`LockClient`], a [`LockObserver`] and a [`ServiceDescriptor`], and list it
//! in [`SERVICES`].

mod barrier;
mod consul;
mod election;
mod election_queue;
mod etcd;
mod exec;
mod hedging;
mod holder;
mod kubernetes;
mod lease;
mod mysql;
mod naming;
mod observer;
mod open_error;
mod opening;
pub(crate) mod password;
mod postgres;
mod recorder;
mod redis;
mod runs;
mod sql;
mod status;
mod wait_reason;
mod zookeeper;

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;

pub(crate) use self::election::{Candidacy, ElectionFollower, IdentityError, IdentityPattern};
pub(crate) use self::holder::{HolderSince, LockHolder};
pub(crate) use self::lease::{Lease, LeaseAction};
pub(crate) use self::mysql::MysqlFacts;
pub(crate) use self::naming::LockRank;
use self::naming::NamingRule;
pub use self::observer::LockState;
pub(crate) use self::observer::{LockChanges, LockObserver};
pub(crate) use self::open_error::OpenLockError;
pub(crate) use self::opening::{LockRequest, OpenedLock, follow, open_named};
pub(crate) use self::password::named_file;
pub(crate) use self::postgres::is_direct_service as is_direct_postgres_service;
pub(crate) use self::recorder::RunRecorder;
pub(crate) use self::redis::{RedisDatabase, redis_database, sentinel_service};
pub(crate) use self::runs::{JobRun, RunsError, StoredRuns};
pub(crate) use self::status::{LockStatus, RunHistory};
pub(crate) use self::wait_reason::{AcquireProgress, WaitReason};
use crate::base::url::{UrlParts, UrlRedactor};
use crate::base::{Moment, Secret, Token, TokenFormat};
pub(crate) use crate::clients::variable;
use crate::endpoint::lock_url::{LockUrl, LockUrlError, LockUrlForm};
pub(crate) use crate::net::command::is_helper;

/// The client of one lock at a lock service.
///
/// Only one call is under way at a time. A call that was dropped before its end may be made again.
#[async_trait(?Send)]
pub(crate) trait LockClient {
    /// Acquires the lock. With `wait`, it returns when the lock is held. Without `wait`, it returns `None` if
    /// another holder has the lock. It records in `progress` what each response of the service shows.
    ///
    /// If the service has a queue, a waiting client keeps its position there until [`LockClient::release`].
    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError>;

    /// Renews the lease. The lease then lasts for its whole ttl from the returned moment.
    async fn renew(&mut self) -> Result<Moment, LockError>;

    /// Releases the lock, or leaves its queue.
    async fn release(&mut self) -> Result<(), LockError>;

    /// Waits until all parties of a barrier have released it. A plain lock has only one holder, so the call returns at
    /// once for it.
    async fn released_by_all(&mut self) -> Result<(), LockError> {
        Ok(())
    }

    /// Whether the lock was tied to a connection that has ended. The client knows this without a request to the
    /// service.
    fn is_disconnected(&self) -> bool {
        false
    }

    /// Returns as soon as the connection to which the lock is tied has ended. Never returns for other locks.
    async fn until_disconnected(&self) {
        std::future::pending().await
    }

    /// The token of the present holder. `None` if the lock is free, or if its holder has no token.
    async fn holder(&mut self) -> Result<Option<LockToken>, LockError>;

    /// Whether a token from [`LockClient::holder`] proves that the lock is busy.
    fn is_holder_proof(&self) -> bool {
        true
    }

    /// Describes the present holder, or returns `None` if the lock is free. It changes nothing at the service.
    async fn describe_holder(&mut self) -> Result<Option<LockHolder>, LockError> {
        Err(LockError::Refused("only a lock service can name a holder".into()))
    }

    /// Reads the record of the job's runs. It changes nothing at the service.
    async fn load_runs(&mut self) -> Result<StoredRuns, RunsError> {
        Err(RunsError::NotKept)
    }

    /// Replaces the record of the runs, unless a holder with a higher token has written it.
    async fn save_runs(&mut self, _token: u64, _text: &str) -> Result<(), RunsError> {
        Err(RunsError::NotKept)
    }
}

/// The boxed future of a call to a lock service.
pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, LockError>> + 'a>>;

/// The result of acquiring a lock: the token, and the start of the lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    /// The lock's token for this holder.
    pub(crate) token: LockToken,
    /// When the client sent the request that began the lease, on the clock of [`crate::base::clock::boot_now`].
    /// The lease lasts for its whole ttl from then on.
    pub(crate) sent_at: Moment,
}

impl Grant {
    fn of(token: u64, sent_at: Moment) -> Grant {
        Grant {
            token: LockToken::of(token),
            sent_at,
        }
    }
}

/// The fencing token that a lock service gives to a holder. Each holder gets a higher token than the one before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockToken {
    token: Token,
    format: TokenFormat,
}

impl LockToken {
    /// The token for a rule that has this format. `None` if tokens of the two formats can't be compared.
    #[must_use]
    pub(crate) fn as_token(self, format: TokenFormat) -> Option<Token> {
        self.format.same_kind(format).then_some(self.token)
    }

    fn of(number: u64) -> LockToken {
        LockToken {
            token: Token(number.into()),
            format: TokenFormat::Integer,
        }
    }

    fn as_integer(self) -> Option<u64> {
        self.as_token(TokenFormat::Integer)?.0.try_into().ok()
    }

    /// Parses an integer such as `34`, or a pair such as `3.7`.
    fn read(text: &str) -> Option<LockToken> {
        [TokenFormat::Integer, TokenFormat::Pair]
            .into_iter()
            .find_map(|format| {
                let token = format.parse(text.as_bytes()).ok()?;
                Some(LockToken { token, format })
            })
    }
}

impl fmt::Display for LockToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.format.show(self.token).fmt(f)
    }
}

/// Why a call to a lock service has failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LockError {
    /// The service says that the lock is no longer ours.
    #[error("{0}")]
    Lost(String),
    /// The service is unavailable, or gave no usable response. The client may retry.
    #[error("{0}")]
    Unavailable(String),
    /// The service refuses the request, and would refuse a retry too.
    #[error("{0}")]
    Refused(String),
}

impl LockError {
    fn refused(error: impl std::error::Error) -> LockError {
        LockError::Refused(error.to_string())
    }
}

impl From<std::io::Error> for LockError {
    fn from(error: std::io::Error) -> LockError {
        LockError::Unavailable(error.to_string())
    }
}

/// Describes one kind of lock service: the form of its URLs, and the constructors of its clients.
struct ServiceDescriptor {
    /// The schemes of its URLs, without `jdbc:` and without the part after a `+`.
    schemes: &'static [&'static str],
    /// The default port.
    port: u16,
    form: LockUrlForm,
    naming: NamingRule,
    /// An example URL for error messages.
    example: &'static str,
    /// Where a warning tells the user to put the password, so that other users of the machine can't read it.
    password_hint: &'static str,
    /// The constructor of the service's usual lock.
    open: OpenLockFn,
    /// The constructor for `--lease`. Only services whose usual lock is tied to a connection have one.
    open_lease: Option<OpenLockFn>,
    observe: OpenObserverFn,
    /// The format of the service's tokens.
    format: TokenFormat,
    /// The constructor for `--follow`, if the service has elections that `hold` can follow.
    follow: Option<OpenElectionFn>,
    open_barrier: Option<OpenBarrierFn>,
}

/// Creates the client of a lock whose lease has this ttl. It appends warnings that the user should see.
type OpenLockFn = fn(&LockUrl, Duration, &mut Vec<String>) -> Result<Box<dyn LockClient>, OpenLockError>;

/// Creates a read-only client.
type OpenObserverFn = fn(&LockUrl) -> Result<Box<dyn LockObserver>, OpenLockError>;
/// Creates a client that follows the election at this URL.
type OpenElectionFn = fn(&LockUrl, IdentityPattern) -> Result<Box<dyn ElectionFollower>, OpenLockError>;
/// Creates the client of a barrier for this number of parties.
type OpenBarrierFn = fn(&LockUrl, usize, Duration) -> Result<Box<dyn LockClient>, OpenLockError>;

/// All lock services that have URLs.
const SERVICES: [&ServiceDescriptor; 7] = [
    &etcd::SERVICE,
    &zookeeper::SERVICE,
    &consul::SERVICE,
    &kubernetes::SERVICE,
    &redis::SERVICE,
    &postgres::SERVICE,
    &mysql::SERVICE,
];

fn service_of(text: &str) -> Result<&'static ServiceDescriptor, OpenLockError> {
    let scheme = UrlParts::split(text)
        .map(|parts| parts.family())
        .unwrap_or_default();
    SERVICES
        .into_iter()
        .find(|service| service.schemes.contains(&&*scheme))
        .ok_or(OpenLockError::UnknownService)
}

/// The URL of a lock service, without the name of a lock. `Display` and `Debug` hide its password or its command.
#[derive(Clone, PartialEq)]
pub struct ServiceUrl {
    text: String,
    /// A password that overrides those in the URL and in the environment.
    pub password: Option<Secret>,
    /// The format of the service's tokens. `None` for `exec:`, where the command decides it.
    pub(crate) format: Option<TokenFormat>,
}

impl ServiceUrl {
    /// Parses a URL, without connecting.
    ///
    /// # Errors
    /// The URL is invalid. The text says how to correct it.
    pub fn parse(text: &str) -> Result<ServiceUrl, String> {
        let format = service_of(text).ok().map(|service| service.format);
        let url = ServiceUrl {
            text: text.to_owned(),
            password: None,
            format,
        };
        let hide = |error: String| UrlRedactor::of(text).redact(&error);
        url.observer().map(|_| url).map_err(hide)
    }

    /// Creates a read-only client, which connects at its first request.
    ///
    /// # Errors
    /// A file that the client needs can't be used.
    pub fn observer(&self) -> Result<Box<dyn LockObserver>, String> {
        self.open_observer().map_err(|error| error.to_string())
    }

    fn open_observer(&self) -> Result<Box<dyn LockObserver>, OpenLockError> {
        if let Some(command) = self.text.strip_prefix("exec:") {
            let leadership = exec::ExecLock::new(command, None, OBSERVER_TTL, OBSERVER_TTL)?;
            return Ok(Box::new(leadership));
        }
        let service = service_of(&self.text)?;
        (service.observe)(&self.read(service, &mut Vec::new())?)
    }

    /// Normalizes a lock's name to the form that `fencegate hold` sends to this service.
    pub(crate) fn plain_name<'n>(&self, name: &'n str) -> &'n str {
        service_of(&self.text).map_or(name, |service| service.naming.normalize(name))
    }

    /// Whether the service stores the keys of a lock under the prefix `NAME/`.
    pub(crate) fn has_keys_below_names(&self) -> bool {
        service_of(&self.text).is_ok_and(|service| service.naming == NamingRule::KeyPrefix)
    }

    /// Warnings about parts of the URL that probably don't do what the user meant.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Ok(service) = service_of(&self.text)
            && let Ok(url) = self.read(service, &mut warnings)
            && service.form == LockUrlForm::Database
        {
            // Only a database's client knows which of the user's files it can't use. Creating it doesn't connect.
            let _right_since_parse = (service.open)(&url, OBSERVER_TTL, &mut warnings);
        }
        warnings
    }

    fn read(&self, service: &ServiceDescriptor, warnings: &mut Vec<String>) -> Result<LockUrl, LockUrlError> {
        let usual = (service.port, service.form);
        LockUrl::of_service(&self.text, usual, self.password.clone(), warnings)
    }
}

impl fmt::Display for ServiceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match UrlParts::split(&self.text).filter(|_| self.format.is_some()) {
            Some(parts) => f.write_str(&parts.redacted()),
            None => f.write_str("exec:(redacted)"),
        }
    }
}

impl fmt::Debug for ServiceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The ttl for read-only clients. They have no lease, but their sessions end after a silence of this length.
const OBSERVER_TTL: Duration = Duration::from_secs(15);

/// A random id of 32 hex digits, which tells this holder from all others.
pub(crate) fn random_id() -> String {
    let random = RandomState::new();
    format!(
        "{:016x}{:016x}",
        random.hash_one(0),
        random.hash_one(std::process::id())
    )
}

/// The pause between two polls for a change.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
