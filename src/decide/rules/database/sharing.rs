//! Which logins can be holders of the same resource.

use super::{DatabaseFence, DatabaseRule, Naming};
use crate::decide::rules::fold::folded;

impl DatabaseRule {
    pub(crate) fn takes_one_user(&self) -> bool {
        !self.user.contains(['*', '?'])
    }

    /// False if the two rules surely give different names to their resources.
    pub(crate) fn may_share_resource(&self, other: &DatabaseRule) -> bool {
        let meets = |own: &DatabaseFence| other.fences.iter().any(|it| own.resource.may_meet(&it.resource));
        self.fences.iter().any(meets)
    }
}

impl Naming {
    fn may_meet(&self, other: &Naming) -> bool {
        let ((one, is_open), (other, is_other_open)) = (self.start(), other.start());
        one == other || is_open && other.starts_with(&one) || is_other_open && one.starts_with(&other)
    }

    /// How each name begins, without letter case, and whether more may follow.
    fn start(&self) -> (String, bool) {
        match self {
            Naming::Template(text) => {
                let end = text.find(['{', '}']);
                (
                    folded(&text[..end.unwrap_or(text.len())]).collect(),
                    end.is_some(),
                )
            }
            Naming::Client(_) => (String::new(), true),
        }
    }
}
