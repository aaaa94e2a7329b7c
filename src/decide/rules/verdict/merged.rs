//! Merges all claims of one request on the same resource. A *claim* is a resource with its token, and a request can
//! make several on one resource, for example through two keys. The strictest settings win. The merge is commutative and
//! associative, so a client can't change the result by the order of its keys.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use smallvec::SmallVec;

use super::ExtractedClaim;
use super::objection::ObjectionKind;
use crate::base::{Token, TokenFormat};
use crate::decide::rules::{MissingTokenPolicy, RuleMode};

/// The result of merging all claims of a request on one resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MergedClaim<'c> {
    /// The resource's name.
    pub resource: &'c str,
    /// The lowest token that the request presents for the resource.
    pub token: Option<Token>,
    /// What happens to a write without a token: the strictest `missing` setting among the claims without a token.
    pub(crate) missing: MissingTokenPolicy,
    pub format: TokenFormat,
    /// The smallest `max_step`.
    pub(crate) max_step: Option<u64>,
    /// The index of the rule whose token or `missing` counts.
    pub(crate) rule: usize,
    /// The index of that rule's fence.
    pub(crate) fence: usize,
    pub(crate) mode: RuleMode,
    /// Whether the request may change the resource.
    pub(crate) write: bool,
    /// Whether the request reads the resource, and names the lock that guards it.
    pub(crate) is_own_read: bool,
}

impl MergedClaim<'_> {
    /// The same claim for another resource.
    #[inline]
    pub(crate) fn named<'n>(&self, resource: &'n str) -> MergedClaim<'n> {
        MergedClaim { resource, ..*self }
    }
}

/// A [`MergedClaim`] without its name, and with what further merges need.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct ClaimTerms {
    token: Option<Token>,
    /// The highest token among the merged claims.
    pub(super) highest: Token,
    missing: MissingTokenPolicy,
    format: TokenFormat,
    max_step: Option<u64>,
    /// The `max_step` of the fence that `rule` and `fence` name.
    fence_max_step: u64,
    pub(super) rule: usize,
    pub(super) fence: usize,
    pub(super) mode: RuleMode,
    write: bool,
    pub(super) is_own_read: bool,
    /// The claim is for a name that the resource had under the rules from before a reload.
    is_former: bool,
    has_two_tokens: bool,
}

impl ClaimTerms {
    #[inline]
    pub(super) fn of(claim: &ExtractedClaim<'_>, is_former: bool) -> ClaimTerms {
        let token = claim.token.unwrap_or_default();
        ClaimTerms {
            token,
            highest: token.unwrap_or(Token(0)),
            missing: match claim.token {
                Ok(None) => claim.rule.missing,
                Ok(Some(_)) | Err(_) => MissingTokenPolicy::Pass,
            },
            format: claim.format,
            max_step: claim.max_step,
            fence_max_step: claim.max_step.unwrap_or(u64::MAX),
            rule: claim.rule.index,
            fence: claim.fence,
            mode: claim.rule.mode,
            write: claim.write,
            is_own_read: false,
            is_former,
            has_two_tokens: false,
        }
    }

    #[inline]
    /// The full claim on the resource with this name.
    pub(super) fn claim_on<'c>(&self, resource: &'c str) -> MergedClaim<'c> {
        MergedClaim {
            resource,
            token: self.token,
            missing: self.missing,
            format: self.format,
            max_step: self.max_step,
            rule: self.rule,
            fence: self.fence,
            mode: self.mode,
            write: self.write,
            is_own_read: self.is_own_read,
        }
    }

    /// How the merged claims contradict each other, if they do.
    pub(super) fn conflict(&self) -> Option<ObjectionKind> {
        // The token of one claim fences the resource, so `PassUntilFenced` no longer lets the other claim pass.
        if self.token.is_some() && self.missing == MissingTokenPolicy::PassUntilFenced {
            return Some(ObjectionKind::Missing);
        }
        self.has_two_tokens.then_some(ObjectionKind::TwoTokens)
    }

    fn merge(&self, other: &ClaimTerms) -> ClaimTerms {
        let (first, second) = match self.precedence() <= other.precedence() {
            true => (self, other),
            false => (other, self),
        };
        let both_count = second.token.is_some() && !second.is_former;
        let differ = (first.token, first.format) != (second.token, second.format);
        ClaimTerms {
            highest: if both_count {
                first.highest.max(second.highest)
            } else {
                first.highest
            },
            missing: first.missing.stricter(second.missing),
            max_step: first.max_step.into_iter().chain(second.max_step).min(),
            write: first.write || second.write,
            is_own_read: first.is_own_read || second.is_own_read,
            has_two_tokens: first.has_two_tokens || second.has_two_tokens || both_count && differ,
            ..*first
        }
    }

    /// A sort key. The claim with the lowest key gives the merged claim its token and its rule.
    fn precedence(&self) -> impl Ord {
        let class = match self.token {
            Some(_) => u8::from(self.is_former),
            None => self.missing.laxity(),
        };
        (
            self.token.is_none(),
            class,
            self.token,
            self.fence_max_step,
            self.rule,
            self.fence,
        )
    }
}

impl MissingTokenPolicy {
    /// The policy that lets fewer writes through.
    pub(crate) fn stricter(self, other: MissingTokenPolicy) -> MissingTokenPolicy {
        if self.laxity() <= other.laxity() {
            self
        } else {
            other
        }
    }

    fn laxity(self) -> u8 {
        match self {
            MissingTokenPolicy::Deny => 0,
            MissingTokenPolicy::PassUntilFenced => 1,
            MissingTokenPolicy::Pass => 2,
        }
    }
}

/// The resources of one request, each with its merged claim.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct ClaimedResources {
    /// All names, one after the other.
    names: String,
    /// Where each name stands in `names`, and its claim.
    claims: SmallVec<(Range<usize>, ClaimTerms), 1>,
    /// The hash of each claim's name, with the claim's index. Empty while there are only a few claims. This
    /// is a tree, so that a client can't slow it down by names with equal hashes.
    by_name: BTreeSet<(u64, usize)>,
}

/// The request names [`RESOURCES_MAX`] resources already.
pub(super) struct TooManyResourcesError;

impl ClaimedResources {
    #[inline]
    pub(super) fn clear(&mut self) {
        self.names.clear();
        self.claims.clear();
        if !self.by_name.is_empty() {
            self.by_name.clear();
        }
    }

    /// Where the next name will begin in [`ClaimedResources::names`].
    #[inline]
    pub(super) fn begin_name(&self) -> usize {
        self.names.len()
    }

    /// The text to which the next name is appended.
    #[inline]
    pub(super) fn names(&mut self) -> &mut String {
        &mut self.names
    }

    /// Adds a claim on the name that begins at `start`. Returns the resource's index, and whether its claims
    /// now have a [`ClaimTerms::conflict`].
    #[inline]
    pub(super) fn add(
        &mut self,
        start: usize,
        terms: &ClaimTerms,
    ) -> Result<(usize, bool), TooManyResourcesError> {
        if self.claims.is_empty() {
            self.claims.push((start..self.names.len(), *terms));
            return Ok((0, terms.conflict().is_some()));
        }
        self.add_further(start, terms)
    }

    fn add_further(
        &mut self,
        start: usize,
        terms: &ClaimTerms,
    ) -> Result<(usize, bool), TooManyResourcesError> {
        if let Some(index) = self.find_duplicate(start, terms.mode) {
            self.names.truncate(start);
            let merged = &mut self.claims[index].1;
            *merged = merged.merge(terms);
            return Ok((index, merged.conflict().is_some()));
        }
        let index = self.claims.len();
        if index == RESOURCES_MAX {
            self.names.truncate(start);
            return Err(TooManyResourcesError);
        }
        if !self.by_name.is_empty() {
            self.by_name.insert((hash(&self.names[start..]), index));
        }
        self.claims.push((start..self.names.len(), *terms));
        Ok((index, terms.conflict().is_some()))
    }

    /// The index of the claim of this mode on the name that begins at `start`.
    fn find_duplicate(&mut self, start: usize, mode: RuleMode) -> Option<usize> {
        if self.claims.len() >= LINEAR_SEARCH_MAX && self.by_name.is_empty() {
            let hashes = self.iter().map(|(name, _)| hash(name));
            self.by_name = hashes.zip(0..).collect();
        }
        let name = &self.names[start..];
        let is_twin = |index: &usize| {
            let (place, terms) = &self.claims[*index];
            self.names[place.clone()] == *name && terms.mode == mode
        };
        if self.by_name.is_empty() {
            return (0..self.claims.len()).find(is_twin);
        }
        let hash = hash(name);
        let alike = self.by_name.range((hash, 0)..=(hash, usize::MAX));
        alike.map(|(_, index)| *index).find(is_twin)
    }

    #[inline]
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &ClaimTerms)> + Clone {
        let claims = self.claims.iter();
        claims.map(|(place, terms)| (&self.names[place.clone()], terms))
    }

    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<(&str, &ClaimTerms)> {
        let (place, terms) = self.claims.get(index)?;
        Some((&self.names[place.clone()], terms))
    }
}

fn hash(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}

/// The largest number of resources that a request may name. The time to check a request grows with this number, and
/// other clients wait meanwhile.
pub(crate) const RESOURCES_MAX: usize = 10_000;
/// The number of claims up to which a search without the index is faster.
const LINEAR_SEARCH_MAX: usize = 16;
