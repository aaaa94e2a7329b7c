//! Parses the host and the path of an HTTP request as backends do, and refuses forms on which backends disagree. The
//! HTTP rules match the result. This folder knows no rules.

pub(super) mod domains;
pub(super) mod host;
pub(crate) mod path;
