//! The errors of a gate with `store.active: all`, when it registers in etcd as one of the active gates, or publishes
//! new rules to the others.

use crate::marks::ledger::etcd::EtcdOpenError;
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::pages::EtcdReadError;

/// Why a registration has failed, or the switch of the key prefix from one mode of `store.active` to the other.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RegisterError {
    /// Another attempt may succeed.
    #[error("the prefix has changed meanwhile")]
    Conflict,
    /// Another gate's mode or rules conflict with those of this gate.
    #[error("{0}")]
    Blocked(String),
    #[error(transparent)]
    Failure(#[from] EtcdError),
    #[error(transparent)]
    Fatal(#[from] EtcdOpenError),
}

impl From<EtcdReadError> for RegisterError {
    fn from(read_error: EtcdReadError) -> RegisterError {
        match read_error {
            EtcdReadError::Failure(failure) => failure.into(),
            EtcdReadError::Fatal(error) => error.into(),
        }
    }
}

/// Why this gate's new rules must not be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeclareError {
    /// The rules of another gate conflict with the new ones, or can't be read.
    #[error(transparent)]
    Comparison(RegisterError),
    /// The write of the new rules has failed. It may still have reached etcd.
    #[error(transparent)]
    Write(EtcdError),
    /// The registration has ended before the rules were published.
    #[error("this gate is registering in etcd again; repeat the reload")]
    RegistrationEnded,
}
