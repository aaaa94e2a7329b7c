//! The input and the output of matching an HTTP rule: the parts of a request that rules read, and the result of
//! comparing one rule with the request's head (its request line and header fields).

use httparse::Header;

use super::content::RequestContent;
use crate::decide::rules::{ClientIdentity, ClientLocks};

/// The parts of a request that rules read.
#[derive(Clone, Copy, Debug)]
pub struct HttpRuleInput<'a> {
    /// The method, as the client sent it.
    pub method: &'a str,
    /// The target in origin form, `path[?query]`, undecoded.
    pub target: &'a str,
    /// The Host field's value.
    pub host: &'a str,
    /// All header fields, in order.
    pub fields: &'a [Header<'a>],
    /// The client.
    pub from: ClientIdentity<'a>,
}

/// A request as the rules currently examine it. A write can be examined twice: for its own path, and for a second path
/// such as WebDAV's `Destination` (see `destination.rs`).
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestView<'a> {
    pub(super) request: HttpRuleInput<'a>,
    /// Whether the request is a write under the listener's `safe_methods`.
    pub(super) is_listeners_write: bool,
    /// Whether it is a write under its rule's `safe_methods`. Until the rule is found, the listener's list counts.
    pub(super) write: bool,
    pub(super) content: RequestContent<'a>,
    /// The query that follows this path.
    pub(super) query: Option<&'a str>,
    pub(super) locks: ClientLocks<'a>,
}

/// The result of matching one rule against the head of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HeadMatch {
    /// The rule matches the request.
    Matches,
    /// The rule is for other paths.
    OtherPath,
    /// The path fits, but the rule is for other methods.
    OtherMethod,
    /// The method differs only in letter case from a method of the rule.
    MethodCase,
    /// The path fits only for a backend that cuts `;…` off a segment.
    Parameters,
    /// The path fits or not, depending on how the backend reads an empty segment or an encoded slash.
    Shifted,
    /// Path and method fit, but the rule is for other hosts.
    OtherHost,
    /// Path and method fit, but the rule's header field with this index is missing or has another value.
    OtherHeader(usize),
    /// Path and method fit, but the rule's query field with this index is missing or has another value.
    OtherQuery(usize),
    /// Path and method fit, but backends could read the host or a field in different ways.
    Unclear(&'static str),
}

impl HeadMatch {
    /// Whether the rule fails to match however a backend reads the request. Only then may later rules be tried.
    #[must_use]
    pub(crate) fn is_ruled_out(self) -> bool {
        match self {
            HeadMatch::OtherPath
            | HeadMatch::OtherMethod
            | HeadMatch::OtherHost
            | HeadMatch::OtherHeader(_)
            | HeadMatch::OtherQuery(_) => true,
            HeadMatch::Matches
            | HeadMatch::MethodCase
            | HeadMatch::Parameters
            | HeadMatch::Shifted
            | HeadMatch::Unclear(_) => false,
        }
    }
}

pub(super) fn split_target(target: &str) -> (&str, Option<&str>) {
    match memchr::memchr(b'?', target.as_bytes()) {
        Some(at) => (&target[..at], Some(&target[at + 1..])),
        None => (target, None),
    }
}
