//! The mark that an operator has ordered a reset for. A reset that waits must not undo a later change of the mark.

use super::View;
use crate::base::Token;
use crate::decide::owner::Revision;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum OrderedFor {
    /// The seat has not seen the mark yet.
    Token(Option<Token>),
    /// The latest view has the mark. Another reset can write the same token again, so only the revision tells.
    Revision(Revision),
    /// The store has another mark.
    Changed,
}

impl OrderedFor {
    pub(super) fn after(self, view: &View) -> OrderedFor {
        let revision = view.mark.map_or(Revision(0), |(_, revision)| revision);
        let is_same = match self {
            OrderedFor::Token(token) => token == view.mark.map(|(level, _)| level.token),
            OrderedFor::Revision(ordered) => ordered == revision,
            OrderedFor::Changed => false,
        };
        match is_same {
            true => OrderedFor::Revision(revision),
            false => OrderedFor::Changed,
        }
    }

    /// Whether the latest view has this mark.
    pub(super) fn is_present(self) -> bool {
        matches!(self, OrderedFor::Revision(_))
    }
}
