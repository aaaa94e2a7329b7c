//! A lock in ZooKeeper: a queue of ephemeral nodes below `PATH/`, which vanish with their sessions. The first node holds
//! the lock. The lock's token is that node's `czxid`: the id (zxid) of the transaction that created it. Zxids belong to
//! the whole ensemble and only grow, and the queue is in their order. So a later holder has a higher token.
//!
//! This file parses the URL and classifies ZooKeeper's errors. `lock.rs` acquires the lock, and `session.rs` keeps its
//! session on a working member. `queue.rs` recognizes the nodes of other libraries, and `election.rs` follows their
//! elections.

mod barrier;
mod connection;
mod election;
mod events;
mod listing;
mod lock;
mod observer;
mod parent_nodes;
mod queue;
mod queue_entry;
mod session;
mod settings;
mod version;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use zookeeper_client::{Client, Connector, Error};

use self::barrier::ZookeeperBarrier;
use self::election::ZookeeperElection;
use self::lock::ZookeeperLock;
use self::observer::ZookeeperObserver;
use super::barrier::BarrierLock;
use super::naming::NamingRule;
use super::{LockError, ServiceDescriptor};
use crate::base::TokenFormat;
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::{LockUrl, LockUrlError, LockUrlForm};

pub(super) const SERVICE: ServiceDescriptor = ServiceDescriptor {
    schemes: &["zookeeper"],
    port: 2181,
    form: LockUrlForm::Name,
    naming: NamingRule::Path,
    example: "zookeeper://HOST:PORT/PATH",
    password_hint: "ZOOKEEPER_AUTH, as name:password",
    open: |url, ttl, _| {
        Ok(Box::new(ZookeeperLock::new(
            ZookeeperEnsemble::of(url)?,
            &url.name,
            ttl,
        )))
    },
    open_lease: None,
    observe: |url| Ok(Box::new(ZookeeperObserver::new(ZookeeperEnsemble::of(url)?))),
    format: TokenFormat::Integer,
    follow: Some(|url, identity| {
        let election = ZookeeperElection::new(ZookeeperEnsemble::of(url)?, &url.name, identity)?;
        Ok(Box::new(election))
    }),
    open_barrier: Some(|url, parties, ttl| {
        let barrier = ZookeeperBarrier::new(ZookeeperEnsemble::of(url)?, &url.name, parties, ttl);
        Ok(Box::new(BarrierLock::new(barrier, parties)))
    }),
};

/// The ZooKeeper servers that a URL names, and the login for them.
#[derive(Clone)]
struct ZookeeperEnsemble {
    /// `HOST:PORT` of each member.
    hosts: Vec<String>,
    /// The login for the scheme `digest`, as `name:password`.
    login: Option<Vec<u8>>,
    /// The chroot: empty, or a path with a slash only at its beginning.
    root: String,
}

/// Why a URL of ZooKeeper is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ZookeeperUrlError {
    #[error("an election in ZooKeeper is a path, as /app/leader; {PATH_HINT}")]
    ElectionPath,
    #[error("a URL of ZooKeeper begins with zookeeper://; TLS and SASL are not supported")]
    Scheme,
    #[error("{unknown}; a URL of ZooKeeper has no options, so leave it out")]
    Option { unknown: LockUrlError },
    #[error("the path in ZooKeeper's URL is a chroot, as /app; {PATH_HINT}")]
    Chroot,
}

impl ZookeeperEnsemble {
    fn of(url: &LockUrl) -> Result<ZookeeperEnsemble, ZookeeperUrlError> {
        if url.scheme != "zookeeper" {
            return Err(ZookeeperUrlError::Scheme);
        }
        url.options([])
            .map_err(|unknown| ZookeeperUrlError::Option { unknown })?;
        let root = match url.database.trim_matches('/') {
            "" => String::new(),
            root if root.split('/').all(is_node_name) => format!("/{root}"),
            _ => {
                return Err(ZookeeperUrlError::Chroot);
            }
        };
        Ok(ZookeeperEnsemble {
            hosts: url.hosts.clone(),
            login: login_of(url),
            root,
        })
    }

    /// A connector that tries a member only once, and requests a session with this timeout.
    fn connector(&self, timeout: Duration) -> Connector {
        let connector = Client::connector().with_fail_eagerly();
        let connector = connector.with_session_timeout(timeout);
        match &self.login {
            Some(login) => connector.with_auth("digest", login),
            None => connector,
        }
    }

    /// The path of the node of the lock with this name.
    fn path_of(&self, name: &str) -> String {
        format!("{}/{}", self.root, name.trim_matches('/'))
    }
}

fn login_of(url: &LockUrl) -> Option<Vec<u8>> {
    match (&url.user, url.password()) {
        (Some(user), Some(password)) => return Some(format!("{user}:{password}").into_bytes()),
        (None, Some(_)) => {
            warn("ZooKeeper's password is not used without a user; write zookeeper://USER@HOST")
        }
        (_, None) => {}
    }
    let login = std::env::var_os("ZOOKEEPER_AUTH").map(OsString::into_vec);
    let login = login.filter(|login| !login.is_empty());
    match &login {
        Some(login) if !login.contains(&b':') => warn("ZOOKEEPER_AUTH lacks a colon; write name:password"),
        None if url.user.is_some() => {
            warn("ZooKeeper's user is not used without a password; put name:password into ZOOKEEPER_AUTH")
        }
        _ => {}
    }
    login
}

fn is_node_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains(char::is_control)
}

/// Classifies ZooKeeper's error for the node at `path`, and adds a hint for the user to a refusal.
fn to_lock_error(error: &Error, path: &str) -> LockError {
    let hint = match error {
        Error::NoNode => return LockError::Lost("the lock's node is gone".into()),
        // ZooKeeper accepts every password. A wrong one shows only as missing permissions.
        Error::NoAuth | Error::InvalidAcl => {
            "check the login (ZOOKEEPER_AUTH, as name:password) and the ACL of this node, or of its nearest \
             parent if it doesn't exist: hold needs the rights cdr, and the gate and hold --follow need r"
        }
        Error::BadArguments(_) => PATH_HINT,
        Error::NoChildrenForEphemerals => "a node on this path is ephemeral; choose another path",
        Error::QuotaExceeded => "raise the quota with setquota",
        Error::Unimplemented => "this needs ZooKeeper 3.6 or newer",
        Error::UnexpectedErrorCode(EPHEMERAL_ON_LOCAL_SESSION) => {
            "a local session can't hold a lock; set localSessionsUpgradingEnabled=true on the servers"
        }
        other => return LockError::Unavailable(other.to_string()),
    };
    LockError::Refused(format!("ZooKeeper refuses {path:?} ({error}): {hint}"))
}

const PATH_HINT: &str = "no part of a path may be empty, . or .., or have a control character";
/// An error code that the client library has no name for.
const EPHEMERAL_ON_LOCAL_SESSION: i32 = -120;
