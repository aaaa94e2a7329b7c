//! Finds out whether the sessions of two database rules can hold the same resource. The test compares only the fixed
//! start of the resources' names, so it errs on the side of "yes".

use super::{DatabaseFence, DatabaseRule, ResourceNaming};
use crate::decide::rules::fold::folded;

impl DatabaseRule {
    /// Whether the rule's `user` has no wildcard.
    pub(crate) fn takes_one_user(&self) -> bool {
        !self.user.contains(['*', '?'])
    }

    /// False if the two rules surely give different names to their resources.
    pub(crate) fn may_share_resource(&self, other: &DatabaseRule) -> bool {
        let meets = |own: &DatabaseFence| {
            other
                .fences
                .iter()
                .any(|it| own.resource.may_overlap(&it.resource))
        };
        self.fences.iter().any(meets)
    }
}

impl ResourceNaming {
    fn may_overlap(&self, other: &ResourceNaming) -> bool {
        let (one, is_open) = self.start();
        let (other, is_other_open) = other.start();
        one == other || is_open && other.starts_with(&one) || is_other_open && one.starts_with(&other)
    }

    /// The case-folded text with which all names begin, and whether more text may follow it.
    fn start(&self) -> (String, bool) {
        match self {
            ResourceNaming::Template(text) => {
                let end = text.find(['{', '}']);
                (
                    folded(&text[..end.unwrap_or(text.len())]).collect(),
                    end.is_some(),
                )
            }
            ResourceNaming::Client(_) => (String::new(), true),
        }
    }
}
