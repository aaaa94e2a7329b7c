//! What rules read of a request, and what they find: its claims, and whether a rule takes it.

use std::net::IpAddr;
use std::ops::Range;

use httparse::Header;
use smallvec::SmallVec;

use super::path::Segments;
use crate::base::{ClientCert, Reason, Token, TokenFormat};

/// The client that sends a request.
#[derive(Clone, Copy, Debug)]
pub struct Sender<'a> {
    /// The peer's address.
    pub ip: IpAddr,
    /// Its certificate, if the listener has verified one.
    pub cert: Option<&'a ClientCert>,
}

impl Sender<'_> {
    /// A client without a certificate.
    #[must_use]
    pub fn at(ip: IpAddr) -> Sender<'static> {
        Sender { ip, cert: None }
    }
}

/// The parts of a request that rules read.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The method, as the client sent it.
    pub method: &'a str,
    /// The target in origin form, `path[?query]`, undecoded.
    pub target: &'a str,
    /// The Host field's value.
    pub host: &'a str,
    /// All header fields, in order.
    pub fields: &'a [Header<'a>],
    /// The client.
    pub from: Sender<'a>,
}

/// A request, and the path for which it is compared with the rules: its own, or its second path (see
/// `destination.rs`).
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked<'a> {
    pub(super) request: Request<'a>,
    pub(super) write: bool,
    /// The query that follows this path.
    pub(super) query: Option<&'a str>,
}

/// How a rule and a request fit together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tried {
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

impl Tried {
    /// Whether no backend could take the request for one of the rule's, so that later rules may take it.
    #[must_use]
    pub fn is_ruled_out(self) -> bool {
        match self {
            Tried::OtherPath
            | Tried::OtherMethod
            | Tried::OtherHost
            | Tried::OtherHeader(_)
            | Tried::OtherQuery(_) => true,
            Tried::Matches | Tried::MethodCase | Tried::Parameters | Tried::Shifted | Tried::Unclear(_) => {
                false
            }
        }
    }
}

/// Why a request or a session must not reach the backend, whatever the marks are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unfit {
    /// The reason that the client gets.
    pub reason: Reason,
    /// The reason in words.
    pub detail: &'static str,
    /// The index of the claim that is wrong, if it is about one.
    pub claim: Option<usize>,
}

impl Unfit {
    pub(super) fn claim(index: usize, reason: Reason, detail: &'static str) -> Unfit {
        let claim = Some(index);
        Unfit {
            reason,
            detail,
            claim,
        }
    }
}

/// A resource that a request names, and the token that it presents for that resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim<'s> {
    /// The resource's name.
    pub resource: &'s str,
    /// The token; `None` for a write without a token, if the rule allows that.
    pub token: Option<Token>,
    /// How the resource's tokens are written.
    pub format: TokenFormat,
    /// The largest step by which the token may raise the mark; `None` for no limit.
    pub max_step: Option<u64>,
    /// The index of the rule's fence.
    pub fence: usize,
}

/// Buffers of one connection, used again for each request. After a request was judged they hold its claims.
#[derive(Debug, Default)]
pub struct Scratch {
    pub(super) segments: Segments,
    pub(super) destination: Segments,
    pub(super) names: String,
    pub(super) claims: SmallVec<[StoredClaim; 2]>,
}

#[derive(Clone, Debug)]
pub(super) struct StoredClaim {
    pub(super) name: Range<usize>,
    pub(super) token: Option<Token>,
    pub(super) format: TokenFormat,
    pub(super) max_step: Option<u64>,
    pub(super) fence: usize,
}

impl Scratch {
    /// The claims of the last request, one for each resource. After a refusal, those that were found before
    /// it.
    pub fn claims(&self) -> impl ExactSizeIterator<Item = Claim<'_>> {
        self.claims.iter().map(|stored| self.show(stored))
    }

    /// One claim of the last request.
    #[must_use]
    pub fn claim(&self, index: usize) -> Option<Claim<'_>> {
        self.claims.get(index).map(|stored| self.show(stored))
    }

    fn show(&self, stored: &StoredClaim) -> Claim<'_> {
        Claim {
            resource: &self.names[stored.name.clone()],
            token: stored.token,
            format: stored.format,
            max_step: stored.max_step,
            fence: stored.fence,
        }
    }

    /// Adds a claim for the resource whose name begins at `start`. Its token is not read yet.
    pub(super) fn hold(&mut self, start: usize, fence: usize, format: TokenFormat, max_step: Option<u64>) {
        self.claims.push(StoredClaim {
            name: start..self.names.len(),
            token: None,
            format,
            max_step,
            fence,
        });
    }

    /// Adds a claim for a name that is not in the scratch yet.
    pub(super) fn add(
        &mut self,
        name: &str,
        token: Option<Token>,
        fence: usize,
        format: TokenFormat,
        max_step: Option<u64>,
    ) {
        let start = self.names.len();
        self.names.push_str(name);
        self.claims.push(StoredClaim {
            name: start..self.names.len(),
            token,
            format,
            max_step,
            fence,
        });
    }

    /// Adds the claims that earlier rules make for this request, if their names are not claimed yet. Where
    /// those rules find no token, the claim gets the token of the claim that has replaced it.
    pub(super) fn add_former(&mut self, earlier: &Scratch) {
        for old in earlier.claims() {
            if self.has_claim_for(old.resource) {
                continue;
            }
            // Only a new name can replace it. The token of a fence that has stayed comes from another lock.
            let successor = self
                .claims()
                .filter(|new| new.format.same_kind(old.format) && !earlier.has_claim_for(new.resource))
                .min_by_key(|new| new.fence != old.fence);
            let (token, Claim { fence, max_step, .. }) = match successor {
                Some(new) => (old.token.or(new.token), new),
                None if old.token.is_some() => (old.token, old),
                None => continue,
            };
            self.add(old.resource, token, fence, old.format, max_step);
        }
    }

    fn has_claim_for(&self, resource: &str) -> bool {
        self.claims().any(|claim| claim.resource == resource)
    }

    pub(super) fn clear(&mut self) {
        self.names.clear();
        self.claims.clear();
    }
}

pub(super) fn split_target(target: &str) -> (&str, Option<&str>) {
    match memchr::memchr(b'?', target.as_bytes()) {
        Some(at) => (&target[..at], Some(&target[at + 1..])),
        None => (target, None),
    }
}
