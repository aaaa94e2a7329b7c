//! The etcd client code that the locks share with the gate's storage of tokens: the channel to one member, TLS, the
//! login, and the interpretation of gRPC errors.

mod channel;
mod login;

use etcd_client::Error;

pub(crate) use self::channel::client;
pub(crate) use self::login::{CredentialsProvider, EtcdLogin};
use super::tls::ServiceTls;
use crate::net::{CertRules, ClientTlsFiles};

/// The TLS settings for etcd. `name` is the name that the members' certificates must have, if that is not their host.
pub(crate) fn tls(files: ClientTlsFiles, name: Option<String>) -> ServiceTls {
    let like = CertRules::Go;
    ServiceTls { files, like, name }
}

/// The gRPC code that the member has sent. etcd's gRPC proxy forwards only an error's text, so that is mapped back.
pub(crate) fn code_of(status: &tonic::Status) -> i32 {
    let words = status.message().strip_prefix("etcdserver: ");
    match words.filter(|_| status.code() as i32 == UNKNOWN) {
        Some("invalid auth token") => UNAUTHENTICATED,
        Some("permission denied") => PERMISSION_DENIED,
        Some("requested lease not found") => NOT_FOUND,
        Some("mvcc: database space exceeded" | "too many requests") => RESOURCE_EXHAUSTED,
        Some("mvcc: required revision has been compacted") => OUT_OF_RANGE,
        Some(
            "too many operations in txn request"
            | "request is too large"
            | "revision of auth store is old"
            | "user name is empty"
            | "authentication failed, invalid user ID or password",
        ) => INVALID_ARGUMENT,
        Some(_) | None => status.code() as i32,
    }
}

/// Whether etcd has refused a request because it lacks a valid login.
pub(crate) fn needs_login(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if is_login_expired(code_of(status), status.message()))
}

/// Whether a new login would help: the token has expired, or the users and roles were changed since it was
/// issued, or the connection was made while etcd needed no login.
pub(crate) fn is_login_expired(code: i32, text: &str) -> bool {
    let says = |part: &str| text.contains(part);
    match code {
        UNAUTHENTICATED => true,
        INVALID_ARGUMENT => says("revision of auth store is old") || says("user name is empty"),
        // Older versions have no code for this error.
        UNKNOWN => says("revision in header is old"),
        _ => false,
    }
}

/// An error with its causes, because the outermost text is often only "transport error".
pub(crate) fn error_chain(error: &dyn std::error::Error) -> String {
    with_causes(error.to_string(), error.source())
}

pub(crate) fn with_causes(mut text: String, mut cause: Option<&(dyn std::error::Error + 'static)>) -> String {
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}

// gRPC's codes.
const UNKNOWN: i32 = 2;
pub(crate) const INVALID_ARGUMENT: i32 = 3;
pub(crate) const NOT_FOUND: i32 = 5;
pub(crate) const PERMISSION_DENIED: i32 = 7;
pub(crate) const RESOURCE_EXHAUSTED: i32 = 8;
pub(crate) const OUT_OF_RANGE: i32 = 11;
pub(crate) const UNAVAILABLE: i32 = 14;
const UNAUTHENTICATED: i32 = 16;
