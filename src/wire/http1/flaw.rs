//! Heads that the gate doesn't serve, although it is clear where their requests end. A listener that only observes
//! forwards them.

use super::HeadError;

/// What is wrong with such a head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flaw {
    /// The method sends credentials back.
    Trace,
    NotAscii,
    Fragment,
    NoHost,
}

/// What the parser does with a flaw.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flaws {
    Refused,
    /// The head has the first one in [`super::RequestHead::flaw`].
    Noted,
}

impl Flaw {
    /// The first flaw of a request line. The method's letter case is ignored, because some backends ignore it.
    #[inline]
    pub(super) fn of_line(method: &str, target: &str) -> Option<Flaw> {
        if method.eq_ignore_ascii_case("TRACE") {
            Some(Flaw::Trace)
        } else if !target.is_ascii() {
            // The token parser lets no space, no control byte and no DEL through.
            Some(Flaw::NotAscii)
        } else {
            memchr::memchr(b'#', target.as_bytes()).map(|_| Flaw::Fragment)
        }
    }

    pub(crate) fn error(self) -> HeadError {
        let (status, detail) = match self {
            Flaw::Trace => return NOT_SERVED,
            Flaw::NotAscii => (400, "the request target holds a byte that is not visible ASCII"),
            Flaw::Fragment => (400, "the request target has a fragment"),
            Flaw::NoHost => (400, "no Host"),
        };
        HeadError { status, detail }
    }
}

impl Flaws {
    /// Returns the flaw, if it may pass.
    #[inline]
    pub(super) fn check(self, flaw: Option<Flaw>) -> Result<Option<Flaw>, HeadError> {
        match flaw {
            Some(flaw) if self == Flaws::Refused => Err(flaw.error()),
            _ => Ok(flaw),
        }
    }
}

pub(super) const NOT_SERVED: HeadError = HeadError {
    status: 501,
    detail: "CONNECT and TRACE are not served",
};
