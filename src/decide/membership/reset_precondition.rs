//! The precondition of a *reset*, with which an operator sets a resource's mark (its highest token). The mark must
//! still be the one that the reset was ordered for.
//!
//! A reset first waits for older writes. If all gates are active, another gate can change the mark meanwhile. The
//! reset must not undo that change, so [`ResetPrecondition::checked_against`] checks each new view of the resource in etcd.

use super::ResourceView;
use crate::base::Token;
use crate::decide::owner::Revision;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum ResetPrecondition {
    /// The expected token. This gate has not compared it with the ledger's mark yet.
    Token(Option<Token>),
    /// The latest view has the expected mark, at this revision. Only the revision shows a later change, because
    /// another reset can write the same token again.
    Revision(Revision),
    /// The ledger has another mark, so the reset must be dropped.
    Changed,
}

impl ResetPrecondition {
    pub(super) fn checked_against(self, view: &ResourceView) -> ResetPrecondition {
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

    /// Whether the latest view has the expected mark.
    pub(super) fn has_expected_mark(self) -> bool {
        matches!(self, ResetPrecondition::Revision(_))
    }
}
