//! The mark that an operator has ordered a reset for. A reset that waits must not undo a later change of the mark.

use super::ResourceView;
use crate::base::Token;
use crate::decide::owner::Revision;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum ResetPrecondition {
    /// The seat has not seen the mark yet.
    Token(Option<Token>),
    /// The latest view has the mark. Another reset can write the same token again, so only the revision tells.
    Revision(Revision),
    /// The store has another mark.
    Changed,
}

impl ResetPrecondition {
    pub(super) fn after(self, view: &ResourceView) -> ResetPrecondition {
        let revision = view.mark.map_or(Revision(0), |(_, revision)| revision);
        let is_same = match self {
            ResetPrecondition::Token(token) => token == view.mark.map(|(level, _)| level.token),
            ResetPrecondition::Revision(ordered) => ordered == revision,
            ResetPrecondition::Changed => false,
        };
        match is_same {
            true => ResetPrecondition::Revision(revision),
            false => ResetPrecondition::Changed,
        }
    }

    /// Whether the latest view has this mark.
    pub(super) fn is_present(self) -> bool {
        matches!(self, ResetPrecondition::Revision(_))
    }
}
