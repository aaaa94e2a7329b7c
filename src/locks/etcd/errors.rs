//! Classifies the errors of etcd: the lock is lost, the request can be retried, or etcd refuses for good. The gRPC
//! code decides. If one code has several meanings, etcd's message decides.

use etcd_client::Error;

use super::super::LockError;
use crate::clients::etcd::{
    INVALID_ARGUMENT, NOT_FOUND, PERMISSION_DENIED, code_of, error_chain, needs_login, with_causes,
};

/// Whether the error comes from etcd itself and contains these words. Such an error shows that the connection works.
pub(super) fn etcd_says(error: &Error, words: &str) -> bool {
    let said = |text: &str| text.starts_with("etcdserver:") && text.contains(words);
    matches!(error, Error::GRpcStatus(status) if said(status.message()))
}

pub(super) fn is_denied(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if code_of(status) == PERMISSION_DENIED)
}

pub(super) fn is_lease_gone(error: &Error) -> bool {
    match error {
        Error::GRpcStatus(status) => code_of(status) == NOT_FOUND,
        Error::LeaseKeepAliveError(text) => text.contains("not found"),
        _ => false,
    }
}

impl From<Error> for LockError {
    fn from(error: Error) -> LockError {
        if is_lease_gone(&error) {
            return LockError::Lost("etcd does not know the lock's lease any more".into());
        }
        let Error::GRpcStatus(status) = &error else {
            return LockError::Unavailable(error_chain(&error));
        };
        let text = with_causes(status.message().to_owned(), std::error::Error::source(status));
        match code_of(status) {
            // etcd's users were changed again during the last login, so a retry can succeed.
            _ if needs_login(&error) => LockError::Unavailable(text),
            INVALID_ARGUMENT if etcd_says(&error, "authentication failed") => LockError::Refused(format!(
                "etcd refuses: {text}; check the user and the password in the URL, or in ETCDCTL_USER and \
                 ETCDCTL_PASSWORD"
            )),
            INVALID_ARGUMENT => LockError::Refused(format!("etcd refuses: {text}")),
            PERMISSION_DENIED => LockError::Refused(format!(
                "etcd refuses: {text}; give the user's role the right to the keys below the lock's name, as \
                 `etcdctl role grant-permission ROLE --prefix=true readwrite NAME/`. The gate and hold --follow \
                 need only `read`. If the gate's `lock` has a {{part}}, its prefix is the text before that part"
            )),
            _ => LockError::Unavailable(text),
        }
    }
}
