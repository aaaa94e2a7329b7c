//! The two kinds of lock-down. A lock-down blocks direct access to the store for the job (the user's program that
//! writes under a lock), so that its writes can only go through the gate. The configuration and `fencegate init` share
//! this type, and so have the same words for it.

/// How a store is closed to the job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LockDown {
    /// Close the store to the job's account. This spares other applications, but needs an administrator's rights.
    Account,
    /// Let only the gate's address reach the store. The lock must then live elsewhere.
    Network,
}
