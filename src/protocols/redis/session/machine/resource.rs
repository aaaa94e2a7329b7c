//! The resources for which a command is compared, each with the token that was presented.

use smallvec::SmallVec;

use crate::base::{Token, TokenFormat};
use crate::decide::rules::Missing;
use crate::decide::rules::verdict::{Claims, Merged, Objection};
use crate::gate::Held;
use crate::gate::admission::{Asks, Refusal};
use crate::marks::keeper::{Access, Ask};
use crate::protocols::redis::error_reply::ErrorReply;

/// The resources of one command, in the order of its flight's fences. There is nearly always one, which needs
/// no allocation.
pub type Resources = SmallVec<[Resource; 1]>;

/// A copy of a [`Merged`], which is valid only until the next command is judged.
#[derive(Clone, Debug)]
pub struct Resource {
    name: Name,
    token: Option<Token>,
    max_step: Option<u64>,
    rule: u32,
    missing: Missing,
    format: TokenFormat,
    /// The command may change the resource.
    pub write: bool,
    pub is_own_read: bool,
}

/// A name in UTF-8. Most names are short enough to need no allocation.
type Name = SmallVec<[u8; 48]>;

impl Resource {
    #[inline]
    pub fn of(claim: &Merged<'_>) -> Resource {
        Resource::named(Name::from_slice(claim.resource.as_bytes()), claim)
    }

    /// Makes this claim the only resource. The name is copied to its final place, because a move right after the copy
    /// stalls the processor.
    #[inline(always)]
    pub(super) fn put(claim: &Merged<'_>, into: &mut Resources) {
        *into = Resources::from_buf([Resource::named(Name::new(), claim)]);
        into[0].name.extend_from_slice(claim.resource.as_bytes());
    }

    #[inline(always)]
    fn named(name: Name, claim: &Merged<'_>) -> Resource {
        Resource {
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

    /// Copies of all claims that are compared with the durable marks.
    pub fn all_of(claims: &Claims) -> Resources {
        claims.enforced().map(|claim| Resource::of(&claim)).collect()
    }

    /// The index of its rule.
    pub fn rule(&self) -> usize {
        self.rule as usize
    }

    pub fn access(&self) -> Access {
        Access::of(self.write, self.is_own_read)
    }

    pub fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// `None` without a token.
    pub fn held(&self) -> Option<Held<'_>> {
        Some(Held {
            resource: Some(self.ask().name),
            token: self.token?,
            format: self.format,
        })
    }

    /// Whether its rule lets the command pass whatever the mark is.
    pub fn needs_no_token(&self) -> bool {
        self.token.is_none() && self.missing == Missing::Pass
    }

    /// The question to its fence.
    pub fn ask(&self) -> Ask<'_> {
        let name = std::str::from_utf8(&self.name).expect("it was copied from a str");
        Ask::new(name, self.token, self.missing, self.format, self.max_step)
    }

    /// Whether it presents the same to the same fence as this claim.
    #[inline]
    pub fn is(&self, claim: &Merged<'_>) -> bool {
        // Most names differ at their ends, so comparing these first is fast.
        let (name, claimed) = (&self.name[..], claim.resource.as_bytes());
        (self.token, self.missing) == (claim.token, claim.missing)
            && name.len() == claimed.len()
            && name.last_chunk::<8>() == claimed.last_chunk()
            && name == claimed
    }
}

/// The questions to the fences of these resources.
pub fn asks(resources: &[Resource]) -> Asks<'_> {
    resources.iter().map(Resource::ask).collect()
}

/// The error for a command that was compared for these resources.
pub fn error_reply(refusal: Refusal, resources: &[Resource]) -> ErrorReply {
    let resource = refusal.index.and_then(|index| resources.get(index));
    ErrorReply {
        write: resource.is_some_and(|resource| resource.write),
        ..ErrorReply::by(resource.map(Resource::rule), refusal)
    }
}

/// The error for a command to which the rules object.
pub fn objected(objection: Objection, claims: &Claims, command: &str) -> ErrorReply {
    let mut refusal = Refusal::objected(objection, claims);
    if refusal.resource.is_none() {
        refusal.detail = format!("{}: {}", command.escape_debug(), refusal.detail);
    }
    ErrorReply::by(objection.rule, refusal)
}
