//! The one client of each outside service, for our own requests. The gates, the locks and the commands share them.

pub(crate) mod aws;
pub(crate) mod etcd;
pub(crate) mod http;
pub(crate) mod mysql;
pub(crate) mod options;
pub(crate) mod postgres;
pub(crate) mod redis;
pub(crate) mod tls;

/// The value of a variable that is set to some text.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
