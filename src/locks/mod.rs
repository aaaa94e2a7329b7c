//! Clients of lock services for `fencegate hold`: they take a lock, renew its lease, give it back, and tell
//! its number.
//!
//! The number comes out of the transaction that takes the lock, and is never read again: a holder that reads
//! it later may get the number of its successor.
//!
//! A new service is one file with a [`LockClient`], an [`LockObserver`] and a [`ServiceDescriptor`], and one line in [`SERVICES`].

mod barrier;
mod consul;
mod contender;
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
mod store_url;
mod wait_reason;
mod zookeeper;

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::time::Duration;

pub(crate) use self::contender::LockContender;
pub(crate) use self::election::{Candidacy, ElectionFollower, IdentityError, IdentityPattern};
pub(crate) use self::holder::{HolderSince, LockHolder};
pub use self::lease::{Lease, LeaseAction};
pub(crate) use self::mysql::MysqlFacts;
pub(crate) use self::naming::LockRank;
use self::naming::NamingRule;
pub use self::observer::{LockChanges, LockObserver, LockState};
pub(crate) use self::open_error::OpenLockError;
pub(crate) use self::opening::{LockRequest, OpenedLock, follow, open_named};
pub(crate) use self::password::named_file;
pub use self::postgres::PostgresConnector;
pub(crate) use self::postgres::is_direct_service as is_direct_postgres_service;
pub(crate) use self::recorder::RunRecorder;
pub(crate) use self::redis::sentinel_service;
pub(crate) use self::redis::{RedisDatabase, redis_database};
use self::runs::StoredRuns;
pub(crate) use self::runs::{JobRun, RunsError};
pub(crate) use self::status::{LockStatus, RunHistory};
pub use self::store_url::StoreUrl;
pub(crate) use self::wait_reason::{AcquireProgress, WaitReason};
use crate::base::url::{UrlParts, UrlRedactor};
use crate::base::{Moment, Secret, Token, TokenFormat};
pub(crate) use crate::clients::variable;
use crate::endpoint::lock_url::{LockUrl, LockUrlError, LockUrlForm};
pub use crate::net::command::helper_pid;
pub(crate) use crate::net::command::is_helper;
#[doc(hidden)]
pub use crate::released::names::locks::*;

/// One lock at some service.
///
/// Only one call is under way at a time. A call that was dropped before its end may be made again.
pub trait Lock {
    /// Takes the lock. With `wait` it returns when the lock is held, without it `None` means that another
    /// holder has it.
    ///
    /// In a service with a queue a waiting lock keeps its place there until [`Lock::release`].
    fn take(&mut self, wait: bool) -> BoxFuture<'_, Option<Grant>>;

    /// Renews the lease, which then lasts for its whole time from the returned moment.
    fn keep(&mut self) -> BoxFuture<'_, Moment>;

    /// Whether the connection that the lock lives in has ended. The client knows it without a question to the
    /// service.
    fn is_cut(&self) -> bool;

    /// It has no effect: every lock is renewed early enough for a service that is down for seconds.
    #[doc(hidden)]
    fn restarts_slowly(&self) -> bool {
        false
    }

    /// Gives the lock back, or the place in its queue.
    fn release(&mut self) -> BoxFuture<'_, ()>;

    /// Waits until all parties of a barrier have given their number back. A lock has one holder, so there it
    /// returns at once.
    fn released_by_all(&mut self) -> BoxFuture<'_, ()>;

    /// The number of the present holder. `None` if the lock is free, or if its holder has no number.
    fn holder(&mut self) -> BoxFuture<'_, Option<LockToken>>;
}

/// A call to a service.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, LockError>> + 'a>>;

/// What the file of a service implements. Each function does what its namesake in [`Lock`] or [`LockContender`] promises.
trait LockClient {
    /// See [`LockContender::is_holder_proof`].
    const IS_HOLDER_PROOF: bool = true;

    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError>;

    async fn renew(&mut self) -> Result<Moment, LockError>;

    fn is_cut(&self) -> bool {
        false
    }

    async fn until_cut(&self) {
        std::future::pending().await
    }

    async fn release(&mut self) -> Result<(), LockError>;

    async fn released_by_all(&mut self) -> Result<(), LockError> {
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<LockToken>, LockError>;

    async fn describe_holder(&mut self) -> Result<Option<LockHolder>, LockError> {
        Err(LockError::Refused("only a lock service can name a holder".into()))
    }

    async fn load_runs(&mut self) -> Result<StoredRuns, RunsError> {
        Err(RunsError::NotKept)
    }

    async fn save_runs(&mut self, _token: u64, _text: &str) -> Result<(), RunsError> {
        Err(RunsError::NotKept)
    }
}

impl<C: LockClient> Lock for C {
    fn take(&mut self, wait: bool) -> BoxFuture<'_, Option<Grant>> {
        Box::pin(async move { LockClient::acquire(self, wait, &AcquireProgress::default()).await })
    }

    fn keep(&mut self) -> BoxFuture<'_, Moment> {
        Box::pin(LockClient::renew(self))
    }

    fn is_cut(&self) -> bool {
        LockClient::is_cut(self)
    }

    fn release(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(LockClient::release(self))
    }

    fn released_by_all(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(LockClient::released_by_all(self))
    }

    fn holder(&mut self) -> BoxFuture<'_, Option<LockToken>> {
        Box::pin(LockClient::holder(self))
    }
}

/// A lock that was taken.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    /// Its number.
    pub number: LockToken,
    /// When the request that began the lease was sent, on the clock of [`crate::base::clock::boot_now`]. The
    /// lease lasts for its whole time from then on.
    pub asked_at: Moment,
}

impl Grant {
    fn of(number: u64, asked_at: Moment) -> Grant {
        Grant {
            number: LockToken::of(number),
            asked_at,
        }
    }
}

/// A lock's number. Each holder has a higher one than the holder before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockToken {
    token: Token,
    format: TokenFormat,
}

impl LockToken {
    /// The number as a token of a rule with this format. `None` if the two can't be compared.
    #[must_use]
    pub fn as_token(self, format: TokenFormat) -> Option<Token> {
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

    /// Reads `34`, or `3.7` for a pair.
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

/// Why a service did not do what the client asked for.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LockError {
    /// The service says that the lock is no longer ours.
    #[error("{0}")]
    Lost(String),
    /// The service gave no answer. The client may ask again.
    #[error("{0}")]
    Away(String),
    /// The service refuses, and would refuse again.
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
        LockError::Away(error.to_string())
    }
}

/// A lock service, as its file describes it.
struct ServiceDescriptor {
    /// How its URLs begin, without `jdbc:` and without what follows a `+`.
    schemes: &'static [&'static str],
    /// The port where the URL has none.
    port: u16,
    form: LockUrlForm,
    naming: NamingRule,
    /// A URL, as error messages show it.
    example: &'static str,
    /// The better place for a password, which other users of the machine can't read.
    password_hint: &'static str,
    open: OpenLockFn,
    /// For `--lease`, in a service whose usual lock belongs to a connection.
    open_lease: Option<OpenLockFn>,
    observe: OpenObserverFn,
    /// How its numbers are written.
    format: TokenFormat,
    follow: Option<OpenElectionFn>,
    open_barrier: Option<OpenBarrierFn>,
}

/// Opens a lock with a lease of this length. It adds warnings that the user should see.
type OpenLockFn = fn(&LockUrl, Duration, &mut Vec<String>) -> Result<Box<dyn LockContender>, OpenLockError>;

/// Makes a client that only reads.
type OpenObserverFn = fn(&LockUrl) -> Result<Box<dyn LockObserver>, OpenLockError>;
/// Makes a client that reads the election of this URL.
type OpenElectionFn = fn(&LockUrl, IdentityPattern) -> Result<Box<dyn ElectionFollower>, OpenLockError>;
/// Opens a barrier for this number of parties.
type OpenBarrierFn = fn(&LockUrl, usize, Duration) -> Result<Box<dyn LockContender>, OpenLockError>;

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

/// The lock that a URL names, with a lease of `ttl`, and warnings that the user should see.
///
/// # Errors
/// What is wrong with the URL, and what would be right.
pub fn open(url: &str, ttl: Duration) -> Result<(Box<dyn Lock>, Vec<String>), String> {
    open_named(&LockRequest::of(url, ttl))
        .map(|opened| (opened.lock as Box<dyn Lock>, opened.warnings))
        .map_err(|error| error.to_string())
}

/// A barrier: `parties` clients start together and end together. All get the same number. The rest is as for
/// [`open`].
///
/// # Errors
/// As [`open`].
pub fn open_barrier(
    url: &str,
    parties: usize,
    ttl: Duration,
) -> Result<(Box<dyn Lock>, Vec<String>), String> {
    let request = LockRequest {
        parties: Some(parties),
        ..LockRequest::of(url, ttl)
    };
    open_named(&request)
        .map(|opened| (opened.lock as Box<dyn Lock>, opened.warnings))
        .map_err(|error| error.to_string())
}

fn service_of(text: &str) -> Result<&'static ServiceDescriptor, OpenLockError> {
    let scheme = UrlParts::split(text)
        .map(|parts| parts.family())
        .unwrap_or_default();
    SERVICES
        .into_iter()
        .find(|service| service.schemes.contains(&&*scheme))
        .ok_or(OpenLockError::UnknownService)
}

/// The URL of a lock service, without the name of a lock. It is shown without its password or its command.
#[derive(Clone, PartialEq)]
pub struct ServiceUrl {
    text: String,
    /// Replaces the password in the URL and in the environment.
    pub password: Option<Secret>,
    /// How the service's numbers are written; `None` if that depends on a command.
    pub format: Option<TokenFormat>,
}

impl ServiceUrl {
    /// Reads a URL. Nothing is connected.
    ///
    /// # Errors
    /// What is wrong with the URL, and what would be right.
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

    /// A new client. It connects when it is first asked.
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

    /// The spelling of a lock's name that `hold` sends for this service.
    pub(crate) fn plain_name<'n>(&self, name: &'n str) -> &'n str {
        service_of(&self.text).map_or(name, |service| service.naming.normalize(name))
    }

    /// Whether a lock's keys are below its name and a slash.
    pub(crate) fn has_keys_below_names(&self) -> bool {
        service_of(&self.text).is_ok_and(|service| service.naming == NamingRule::KeyPrefix)
    }

    /// What is probably not meant as the URL has it.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Ok(service) = service_of(&self.text)
            && let Ok(url) = self.read(service, &mut warnings)
            && service.form == LockUrlForm::Database
        {
            // Only the client of a database knows which variables it doesn't obey. It connects to nothing yet.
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

/// An observer has no lease, but its sessions end after so long a silence.
const OBSERVER_TTL: Duration = Duration::from_secs(15);

/// 32 hex digits that no other holder has.
pub(crate) fn random_id() -> String {
    let random = RandomState::new();
    format!(
        "{:016x}{:016x}",
        random.hash_one(0),
        random.hash_one(std::process::id())
    )
}

/// The pause between two questions about a change.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
