//! The codecs of all protocols that a gate speaks: HTTP/1, Redis, PostgreSQL, MySQL, PROXY and fencegate's own
//! additions. They turn bytes into values and back. Nothing here does I/O, waits, reads a clock, logs or updates a
//! metric.

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

pub(crate) mod aws_chunked;
pub(crate) mod body;
pub(crate) mod conversation;
pub(crate) mod delete_objects;
pub(crate) mod destination;
pub(crate) mod forwarded_for;
pub(crate) mod http1;
pub(crate) mod intent;
pub(crate) mod login;
pub(crate) mod mysql;
mod outline;
pub(crate) mod postgres;
pub(crate) mod preface;
pub(crate) mod proxy;
pub(crate) mod refusal;
pub(crate) mod report;
pub(crate) mod resp;
pub(crate) mod sql;
pub(crate) mod steps;

/// Says how the bytes of a connection break the protocol. Waiting for more bytes would not help.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct MalformedError(pub &'static str);
