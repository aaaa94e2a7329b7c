//! A resource that a Redis command touches, with the token that the client has presented for it. The rules reuse their
//! buffer for the next command. So a command that is waiting or in flight keeps these owned copies.

use smallvec::SmallVec;

use crate::base::{Token, TokenFormat};
use crate::decide::rules::MissingTokenPolicy;
use crate::decide::rules::verdict::{MergedClaim, RequestClaims, RuleObjection};
use crate::gate::HeldToken;
use crate::gate::admission::{Refusal, ResourceClaims};
use crate::marks::keeper::{FenceClaim, ResourceAccess};
use crate::protocols::redis::error_reply::RedisRefusal;

/// The resources of one command, in the order of their token checks. There is nearly always one, which needs
/// no allocation.
pub(crate) type CommandResources = SmallVec<CommandResource, 1>;

/// An owned copy of a [`MergedClaim`]. The original is valid only until the next command is judged.
#[derive(Clone, Debug)]
pub(crate) struct CommandResource {
    name: InlineName,
    token: Option<Token>,
    max_step: Option<u64>,
    rule: u32,
    missing: MissingTokenPolicy,
    format: TokenFormat,
    /// The command may change the resource.
    pub(crate) write: bool,
    /// The command reads the resource, and names the lock that guards it.
    pub(crate) is_own_read: bool,
}

/// A name in UTF-8. Most names are short enough to need no allocation.
type InlineName = SmallVec<u8, 48>;

impl CommandResource {
    #[inline]
    pub(crate) fn of(claim: &MergedClaim<'_>) -> CommandResource {
        CommandResource::named(InlineName::from(claim.resource.as_bytes()), claim)
    }

    /// Replaces `into` with the one resource of this claim. The name is copied straight to its final place, because a
    /// move right after the copy stalls the processor.
    #[inline(always)]
    pub(super) fn put(claim: &MergedClaim<'_>, into: &mut CommandResources) {
        *into = CommandResources::from([CommandResource::named(InlineName::new(), claim)]);
        into[0].name.extend_from_slice_copy(claim.resource.as_bytes());
    }

    #[inline(always)]
    fn named(name: InlineName, claim: &MergedClaim<'_>) -> CommandResource {
        CommandResource {
            name,
            token: claim.token,
            max_step: claim.max_step,
            rule: claim.rule as u32,
            missing: claim.missing,
            format: claim.format,
            write: claim.write,
            is_own_read: claim.is_own_read,
        }
    }

    /// Copies of all claims whose tokens are compared with the marks (each resource's highest token).
    pub(crate) fn all_of(claims: &RequestClaims) -> CommandResources {
        claims
            .enforced()
            .map(|claim| CommandResource::of(&claim))
            .collect()
    }

    /// The index of its rule.
    pub(crate) fn rule(&self) -> usize {
        self.rule as usize
    }

    pub(crate) fn access(&self) -> ResourceAccess {
        ResourceAccess::of(self.write, self.is_own_read)
    }

    pub(crate) fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// `None` without a token.
    pub(crate) fn held_token(&self) -> Option<HeldToken<'_>> {
        Some(HeldToken {
            resource: Some(self.as_claim().name),
            token: self.token?,
            format: self.format,
        })
    }

    /// Whether its rule lets the command pass whatever the mark is.
    pub(crate) fn needs_no_token(&self) -> bool {
        self.token.is_none() && self.missing == MissingTokenPolicy::Pass
    }

    /// The claim that is compared with the resource's mark.
    pub(crate) fn as_claim(&self) -> FenceClaim<'_> {
        let name = std::str::from_utf8(&self.name).expect("it was copied from a str");
        FenceClaim::new(name, self.token, self.missing, self.format, self.max_step)
    }

    /// Whether `claim` names the same resource, with the same token and the same `missing`.
    #[inline]
    pub(crate) fn is(&self, claim: &MergedClaim<'_>) -> bool {
        // Most names differ at their ends, so comparing these first is fast.
        let name = &self.name[..];
        let claimed = claim.resource.as_bytes();
        (self.token, self.missing) == (claim.token, claim.missing)
            && name.len() == claimed.len()
            && name.last_chunk::<8>() == claimed.last_chunk()
            && name == claimed
    }
}

/// The claims that are compared with the marks of these resources.
pub(crate) fn claims_of(resources: &[CommandResource]) -> ResourceClaims<'_> {
    resources.iter().map(CommandResource::as_claim).collect()
}

/// The error for a command that was compared for these resources.
pub(crate) fn error_reply(refusal: Refusal, resources: &[CommandResource]) -> RedisRefusal {
    let resource = refusal.index.and_then(|index| resources.get(index));
    RedisRefusal {
        write: resource.is_some_and(|resource| resource.write),
        ..RedisRefusal::by(resource.map(CommandResource::rule), refusal)
    }
}

/// The error for a command to which the rules object.
pub(crate) fn refusal_for_objection(
    objection: RuleObjection,
    claims: &RequestClaims,
    command: &str,
) -> RedisRefusal {
    let mut refusal = Refusal::from_objection(objection, claims);
    if refusal.resource.is_none() {
        refusal.detail = format!("{}: {}", command.escape_debug(), refusal.detail);
    }
    RedisRefusal::by(objection.rule, refusal)
}
