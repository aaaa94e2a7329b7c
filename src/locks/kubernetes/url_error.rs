//! The errors in a `kubernetes://NAMESPACE/NAME` URL, and in a gate's pattern for the names of Leases.

use crate::endpoint::lock_url::LockUrlError;

/// Why a URL or a pattern names no valid Lease.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KubernetesUrlError {
    #[error(transparent)]
    Url(#[from] LockUrlError),
    #[error("the options kubeconfig and context need a value, as ?kubeconfig=FILE&context=NAME")]
    EmptyOption,
    #[error(
        "this URL must end after the namespace, as kubernetes://default, because the Lease is named elsewhere"
    )]
    Path,
    #[error(
        "the name of a Lease has up to 253 small letters, digits, and inner dashes and dots, as nightly-report"
    )]
    Name,
    #[error(
        "{}. A namespace has up to 63 small letters, digits and inner dashes",
        LockUrlError::NoNamespace
    )]
    Namespace,
    #[error(
        "the name of a Lease has only small letters, digits, and inner dashes and dots; write it as \
         \"jobs-{{share}}\""
    )]
    Pattern,
}
