//! The body of an HTTP request, as far as the gate has read it. The rules first see only the head (the request line and
//! the header fields). The gate reads the body only if a rule needs it, and then runs the rules again.

use crate::wire::body::LazyBody;

/// What the gate has of a request's body.
#[derive(Clone, Copy, Debug)]
pub enum RequestContent<'a> {
    /// The whole body. It may be empty.
    Whole(&'a LazyBody<'a>),
    /// The keys in the body of an S3 `DeleteObjects` request. A separate, stricter parser reads that body.
    Keys(&'a [String]),
    /// The gate has not read the body. If a rule needs it, the request has to be judged again.
    Unread,
    /// The gate has stopped reading the body at a limit.
    OverLimit,
    /// The request has no body, because it only presents a token for a resource. Its query fields stand in for the
    /// values of a body.
    InQuery,
}

impl<'a> RequestContent<'a> {
    pub(crate) fn keys(self) -> Option<&'a [String]> {
        match self {
            RequestContent::Keys(keys) => Some(keys),
            _ => None,
        }
    }
}
