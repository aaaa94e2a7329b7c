//! Heads that the gate doesn't serve, although it is clear where their requests end. A listener that only observes
//! forwards them.

use super::HeadError;

/// What is wrong with such a head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HeadViolation {
    /// The method sends credentials back.
    Trace,
    NotAscii,
    Fragment,
    NoHost,
}

/// What the parser does with a flaw.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ViolationPolicy {
    Refuse,
    /// The head has the first one in [`super::RequestHead::violation`].
    Record,
}

impl HeadViolation {
    /// The first flaw of a request line. The method's letter case is ignored, because some backends ignore it.
    #[inline]
    pub(super) fn of_line(method: &str, target: &str) -> Option<HeadViolation> {
        if method.eq_ignore_ascii_case("TRACE") {
            Some(HeadViolation::Trace)
        } else if !target.is_ascii() {
            // The token parser lets no space, no control byte and no DEL through.
            Some(HeadViolation::NotAscii)
        } else {
            memchr::memchr(b'#', target.as_bytes()).map(|_| HeadViolation::Fragment)
        }
    }

    pub(crate) fn error(self) -> HeadError {
        let (status, detail) = match self {
            HeadViolation::Trace => return NOT_SERVED,
            HeadViolation::NotAscii => (400, "the request target holds a byte that is not visible ASCII"),
            HeadViolation::Fragment => (400, "the request target has a fragment"),
            HeadViolation::NoHost => (400, "no Host"),
        };
        HeadError { status, detail }
    }
}

impl ViolationPolicy {
    /// Returns the flaw, if it may pass.
    #[inline]
    pub(super) fn check(self, violation: Option<HeadViolation>) -> Result<Option<HeadViolation>, HeadError> {
        match violation {
            Some(violation) if self == ViolationPolicy::Refuse => Err(violation.error()),
            _ => Ok(violation),
        }
    }
}

pub(super) const NOT_SERVED: HeadError = HeadError {
    status: 501,
    detail: "CONNECT and TRACE are not served",
};
