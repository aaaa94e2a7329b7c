//! The reusable buffers in which the Redis rules collect the *claims* of a command: its resources, each with the
//! connection's token. With them a command needs no allocation. This file also converts the internal verdict (pass,
//! refuse, or compare the tokens) into the public types that other crates read.

use smallvec::SmallVec;

use super::keys::KeyCaptures;
use crate::base::{Reason, Token};
use crate::decide::rules::verdict::{self, MergedClaim, RequestClaims};

/// What the rules have found out about a command. The buffers are used again for each command.
#[derive(Debug, Default)]
pub struct RedisScratch {
    pub(crate) claims: RequestClaims,
    pub(super) captured: KeyCaptures,
    /// The resource's name for a command that reuses the claim of an earlier command (see `cached_claim.rs`).
    pub(super) name: String,
    /// The indexes of the claims that [`RedisScratch::claims`] shows.
    shown: Vec<usize>,
    /// What rules that only observe would have refused: the rule's index, and the reason.
    pub observed: SmallVec<(usize, Reason), 1>,
    /// The index of the first rule that has matched one of the keys.
    pub rule: Option<usize>,
    /// Whether the command writes a key that no rule matches, and `unmatched` allows that.
    pub unmatched_write: bool,
}

/// A resource that a command names, and the token that its connection presents for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RedisClaim<'n> {
    /// The resource's name.
    pub resource: &'n str,
    /// The token; `None` for a write without a token, if the rule allows that.
    pub token: Option<Token>,
    /// The index of the rule.
    pub rule: usize,
    /// The index of the rule's fence.
    pub fence: usize,
    /// Whether the command may change the key.
    pub write: bool,
}

/// The result of [`RedisRules::judge`](super::RedisRules::judge).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RedisVerdict {
    /// The command goes through without a comparison.
    Pass,
    /// The command's tokens must be compared with the marks. [`RedisScratch::claims`] gives the claims.
    Fenced,
    /// The command must not reach the server.
    Refused(RedisDenial),
}

/// Why a command must not reach the server, whatever the marks are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RedisDenial {
    /// The reason that the client gets.
    pub reason: Reason,
    /// The reason in words.
    pub detail: &'static str,
    /// The index of the rule that refuses the command, if there is one.
    pub rule: Option<usize>,
    /// The index of the offending claim, if the refusal is about a single claim.
    pub claim: Option<usize>,
}

impl RedisScratch {
    /// The claims of the last command. A resource has one claim for each mode of the rules that name it.
    pub fn claims(&self) -> impl ExactSizeIterator<Item = RedisClaim<'_>> + Clone {
        self.shown.iter().map(|index| {
            let claim = self
                .claims
                .get(*index)
                .expect("`publish` has taken the index from the claims");
            RedisClaim {
                resource: claim.resource,
                token: claim.token,
                rule: claim.rule,
                fence: claim.fence,
                write: claim.write,
            }
        })
    }

    /// The claim of a command that has exactly one.
    #[must_use]
    pub fn only_claim(&self) -> Option<RedisClaim<'_>> {
        self.claims().next().filter(|_| self.shown.len() == 1)
    }

    /// Fills the public fields and returns the verdict. If a rule that only observes would refuse the command, that
    /// rule's claims are left out.
    pub(super) fn publish(&mut self) -> RedisVerdict {
        let claims = &self.claims;
        let objections = claims
            .observers()
            .filter_map(|one| Some((one.rule?, one.objection?.reason())));
        self.observed = objections.collect();
        self.rule = claims.rule();
        self.unmatched_write = claims.writes_unmatched();
        let is_shown = |claim: &MergedClaim<'_>| self.observed.iter().all(|(rule, _)| *rule != claim.rule);
        let shown = claims.all().enumerate().filter(|(_, claim)| is_shown(claim));
        self.shown.clear();
        self.shown.extend(shown.map(|(index, _)| index));
        match claims.verdict() {
            verdict::Verdict::Refuse(objection) => RedisVerdict::Refused(RedisDenial {
                reason: objection.reason(),
                detail: objection.detail(),
                rule: objection.rule,
                claim: self
                    .shown
                    .iter()
                    .position(|index| Some(*index) == objection.claim),
            }),
            _ if self.shown.is_empty() => RedisVerdict::Pass,
            _ => RedisVerdict::Fenced,
        }
    }
}
