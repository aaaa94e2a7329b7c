//! Why a gate can't begin to use its marks in etcd, with a hint for the operator.

/// Why the ledger in etcd can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum EtcdOpenError {
    /// The settings can't be used.
    #[error("{0}")]
    Settings(String),
    /// A key has a value that fencegate never writes.
    #[error("etcd: the key {key:?} can't be read: {what}; {RECOVERY_HINT}")]
    Unreadable {
        /// The key.
        key: String,
        /// What is wrong with its value.
        what: String,
    },
    /// Another version of this program has written the value.
    #[error(
        "etcd: the key {key:?} has format {found}, which this version does not know; run the version that wrote it"
    )]
    Version {
        /// The key.
        key: String,
        /// The format of its value.
        found: u64,
    },
    /// A key is gone.
    #[error("etcd: the key {key:?} is missing, although {beside:?} exists; {RECOVERY_HINT}")]
    Incomplete {
        /// The missing key.
        key: String,
        /// A key that shows that the prefix was in use.
        beside: String,
    },
    /// A thread could not be started, or etcd did not answer.
    #[error("{0}")]
    Failed(String),
}

/// The hint in errors about unreadable marks. It describes the only safe way to recover.
const RECOVERY_HINT: &str = "give this gate a new prefix, once no client holds a lock from before or the token source has \
     been raised above every token ever issued (never put back an older copy: it would admit stale tokens)";
