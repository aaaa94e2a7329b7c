//! The body of a request, as far as the rules can see it.

use crate::wire::body::LazyBody;

/// What the gate has of a request's body.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RequestContent<'a> {
    /// All of it. It may be empty.
    Whole(&'a LazyBody<'a>),
    /// The keys in a `DeleteObjects` of S3, which has a stricter reader.
    Keys(&'a [String]),
    /// The gate has not read it. If a rule needs it, the request has to be judged again.
    Unread,
    /// The gate has stopped reading it at a limit.
    OverLimit,
    /// The request is a claim without a body. Fields of its query stand for the values in the body.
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
