//! Reads the host and the path of an HTTP request as backends do. It knows no rules.

pub(super) mod domains;
pub(super) mod host;
pub(super) mod path;
