//! What rules read of a request, and whether a rule takes it.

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

/// A request, and the path for which it is compared with the rules: its own, or its second path (see
/// `destination.rs`).
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestView<'a> {
    pub(super) request: HttpRuleInput<'a>,
    /// Whether it is a write under the listener's `safe_methods`.
    pub(super) is_listeners_write: bool,
    /// The same under those of its rule, once that is found.
    pub(super) write: bool,
    pub(super) content: RequestContent<'a>,
    /// The query that follows this path.
    pub(super) query: Option<&'a str>,
    pub(super) locks: ClientLocks<'a>,
}

/// How a rule and a request fit together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeadMatch {
    /// The rule takes the request.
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
    /// Whether no backend could take the request for one of the rule's, so that later rules may take it.
    #[must_use]
    pub fn is_ruled_out(self) -> bool {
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
