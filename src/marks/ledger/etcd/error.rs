//! Classifies the errors of etcd requests: whether a write may have taken effect, and whether another member could
//! help. Only this file interprets etcd's errors. It goes by the gRPC status code, and also by etcd's message if a
//! code has several meanings.

use etcd_client::Error;

use super::history::HistoryError;
use super::open_error::EtcdOpenError;
use crate::clients::etcd::{
    INVALID_ARGUMENT, NOT_FOUND, OUT_OF_RANGE, PERMISSION_DENIED, RESOURCE_EXHAUSTED, UNAVAILABLE, code_of,
    error_chain, is_login_expired, with_causes,
};
use crate::marks::ledger::LedgerError;

/// Why a request to etcd has failed. Nothing was written, unless the request
/// [is unanswered](EtcdError::is_unanswered) or the error is [`EtcdError::ForeignHistory`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum EtcdError {
    /// There was no response, or an unclear one: a write may have taken effect, or may still do so.
    #[error("etcd gives no answer: {0}")]
    Unreachable(String),
    /// Like [`EtcdError::Unreachable`], but the member has said that it knows no leader. An election may soon end that.
    #[error("etcd gives no answer: {0}")]
    NoLeader(String),
    /// The member belongs to another cluster, or to a restored copy. A write there doesn't count.
    #[error("etcd has another history: {0}")]
    ForeignHistory(HistoryError),
    /// The database is over its quota. Only an operator can help.
    #[error("etcd's database is over its quota; compact and defragment it, then disarm the alarm NOSPACE")]
    NoSpace,
    /// The server is overloaded. Try again later.
    #[error("etcd is overloaded with too many requests")]
    Busy,
    /// The transaction has more operations than the server accepts.
    #[error(
        "etcd takes too few operations in one transaction; --max-txn-ops must be 5 at least, and 128 with store.active: all"
    )]
    TooManyOperations,
    /// The request has more bytes than the server accepts.
    #[error(
        "the request has more bytes than etcd takes (--max-request-bytes); the resource's name is too long"
    )]
    RequestTooLarge,
    /// The response has more bytes than this client accepts. Request fewer keys.
    #[error("the value of one key in etcd has more bytes than this gate takes")]
    ResponseTooLarge,
    /// etcd doesn't keep the requested revision any more.
    #[error("the revision that was read is compacted already")]
    Compacted,
    /// There is no such lease.
    #[error("etcd does not know the lease any more")]
    LeaseGone,
    /// The server refuses this user. An operator has to correct the login or its permissions.
    #[error("etcd refuses this user: {0}")]
    Denied(String),
    /// The login has expired, or etcd's users have changed since. Log in again, and repeat the request.
    #[error("etcd does not know this login any more")]
    LoginExpired,
}

impl From<EtcdError> for EtcdOpenError {
    fn from(failure: EtcdError) -> EtcdOpenError {
        EtcdOpenError::Failed(failure.to_string())
    }
}

impl EtcdError {
    /// Classifies an error of the etcd client. An unknown error becomes [`EtcdError::Unreachable`], because the request
    /// may have taken effect.
    pub(super) fn of(error: &Error) -> EtcdError {
        match error {
            Error::GRpcStatus(status) => match of_status(code_of(status), status.message()) {
                EtcdError::Unreachable(text) => {
                    EtcdError::Unreachable(with_causes(text, std::error::Error::source(status)))
                }
                failure => failure,
            },
            Error::LeaseKeepAliveError(text) if text.contains("lease not found") => EtcdError::LeaseGone,
            other => EtcdError::Unreachable(error_chain(other)),
        }
    }

    /// Whether the outcome of the request is unknown.
    pub(super) fn is_unanswered(&self) -> bool {
        matches!(self, EtcdError::Unreachable(_) | EtcdError::NoLeader(_))
    }

    /// Whether all members would return the same error, so that it is useless to try another one.
    pub(super) fn is_cluster_wide(&self) -> bool {
        match self {
            EtcdError::NoSpace
            | EtcdError::TooManyOperations
            | EtcdError::RequestTooLarge
            | EtcdError::ResponseTooLarge
            | EtcdError::Compacted
            | EtcdError::LeaseGone
            | EtcdError::Denied(_) => true,
            EtcdError::Unreachable(_)
            | EtcdError::NoLeader(_)
            | EtcdError::ForeignHistory(_)
            | EtcdError::Busy
            | EtcdError::LoginExpired => false,
        }
    }

    /// Converts this to the error that the ledger's callers get.
    pub(super) fn to_ledger_error(&self) -> LedgerError {
        match self {
            EtcdError::NoSpace => LedgerError::Full(self.to_string()),
            EtcdError::Unreachable(what) | EtcdError::NoLeader(what) => {
                LedgerError::Unavailable(what.clone())
            }
            other => LedgerError::Failed(other.to_string()),
        }
    }
}

fn of_status(code: i32, text: &str) -> EtcdError {
    let says = |part: &str| text.contains(part);
    match code {
        _ if is_login_expired(code, text) => EtcdError::LoginExpired,
        PERMISSION_DENIED => EtcdError::Denied(format!(
            "{text} (it must be allowed to read and write all keys below store.prefix)"
        )),
        INVALID_ARGUMENT if says("too many operations") => EtcdError::TooManyOperations,
        INVALID_ARGUMENT if says("request is too large") => EtcdError::RequestTooLarge,
        INVALID_ARGUMENT if says("authentication failed") => {
            EtcdError::Denied(format!("{text}; check store.username and its password"))
        }
        RESOURCE_EXHAUSTED if says("database space exceeded") => EtcdError::NoSpace,
        RESOURCE_EXHAUSTED if says("too many requests") => EtcdError::Busy,
        // This is the server's limit on a whole gRPC message, which it checks before it reads the request.
        RESOURCE_EXHAUSTED if says("received message larger than") => EtcdError::RequestTooLarge,
        OUT_OF_RANGE if says("compacted") => EtcdError::Compacted,
        OUT_OF_RANGE if says("decoded message length too large") => EtcdError::ResponseTooLarge,
        NOT_FOUND if says("lease not found") => EtcdError::LeaseGone,
        UNAVAILABLE if says("no leader") => EtcdError::NoLeader(text.to_owned()),
        _ => EtcdError::Unreachable(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        EtcdError, INVALID_ARGUMENT, NOT_FOUND, OUT_OF_RANGE, RESOURCE_EXHAUSTED, UNAVAILABLE, of_status,
    };

    const UNAUTHENTICATED: i32 = 16;

    #[test]
    fn etcds_words_are_told_apart() {
        let cases = [
            (
                RESOURCE_EXHAUSTED,
                "etcdserver: mvcc: database space exceeded",
                EtcdError::NoSpace,
            ),
            (
                RESOURCE_EXHAUSTED,
                "etcdserver: too many requests",
                EtcdError::Busy,
            ),
            (
                RESOURCE_EXHAUSTED,
                "grpc: received message larger than max (2 vs. 1)",
                EtcdError::RequestTooLarge,
            ),
            (
                INVALID_ARGUMENT,
                "etcdserver: too many operations in txn request",
                EtcdError::TooManyOperations,
            ),
            (
                INVALID_ARGUMENT,
                "etcdserver: request is too large",
                EtcdError::RequestTooLarge,
            ),
            (
                INVALID_ARGUMENT,
                "etcdserver: revision of auth store is old",
                EtcdError::LoginExpired,
            ),
            (
                UNAUTHENTICATED,
                "etcdserver: invalid auth token",
                EtcdError::LoginExpired,
            ),
            (
                OUT_OF_RANGE,
                "etcdserver: mvcc: required revision has been compacted",
                EtcdError::Compacted,
            ),
            (
                NOT_FOUND,
                "etcdserver: requested lease not found",
                EtcdError::LeaseGone,
            ),
        ];
        for (code, text, failure) in cases {
            assert_eq!(of_status(code, text), failure, "{text}");
        }
    }

    #[test]
    fn what_is_not_known_leaves_the_outcome_open() {
        for (code, text) in [
            (UNAVAILABLE, "etcdserver: request timed out"),
            (UNAVAILABLE, "etcdserver: no leader"),
            (
                OUT_OF_RANGE,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            (INVALID_ARGUMENT, "new words"),
            (RESOURCE_EXHAUSTED, "new words"),
        ] {
            assert!(of_status(code, text).is_unanswered(), "{text}");
        }
    }
}
