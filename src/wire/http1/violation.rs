//! Violations in the head of an HTTP/1 request that leave its framing intact, such as a missing `Host`. An
//! enforcing listener refuses such a request. A listener that only observes forwards it, because it still knows
//! where the request ends.

use super::HeadError;

/// What is wrong with a head whose framing is intact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HeadViolation {
    /// The method is TRACE, whose response would echo credentials.
    Trace,
    NotAscii,
    Fragment,
    NoHost,
}

/// What the parser does with a violation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ViolationPolicy {
    Refuse,
    /// The head is accepted, and [`super::RequestHead::violation`] has the first violation.
    Record,
}

impl HeadViolation {
    /// The first violation in a request line. The method's letter case is ignored, because some backends ignore it.
    #[inline]
    pub(super) fn of_line(method: &str, target: &str) -> Option<HeadViolation> {
        if method.eq_ignore_ascii_case("TRACE") {
            Some(HeadViolation::Trace)
        } else if !target.is_ascii() {
            // httparse has already refused spaces, control bytes and DEL.
            Some(HeadViolation::NotAscii)
        } else {
            memchr::memchr(b'#', target.as_bytes()).map(|_| HeadViolation::Fragment)
        }
    }

    pub(crate) fn error(self) -> HeadError {
        let (status, detail) = match self {
            HeadViolation::Trace => return UNSUPPORTED_METHOD,
            HeadViolation::NotAscii => (400, "the request target holds a byte that is not visible ASCII"),
            HeadViolation::Fragment => (400, "the request target has a fragment"),
            HeadViolation::NoHost => (400, "no Host"),
        };
        HeadError { status, detail }
    }
}

impl ViolationPolicy {
    /// Fails if there is a violation and this policy refuses it. Otherwise returns `violation` unchanged.
    #[inline]
    pub(super) fn check(self, violation: Option<HeadViolation>) -> Result<Option<HeadViolation>, HeadError> {
        match violation {
            Some(violation) if self == ViolationPolicy::Refuse => Err(violation.error()),
            _ => Ok(violation),
        }
    }
}

pub(super) const UNSUPPORTED_METHOD: HeadError = HeadError {
    status: 501,
    detail: "CONNECT and TRACE are not served",
};
