//! Most keys of a connection fall under one rule, and their claims differ only in the resource's name. So the verdict
//! on one command can stand for the next ones, and only their rules and names have to be found.

use super::{Act, Key, Notes, RedisRules};
use crate::decide::rules::Locks;
use crate::decide::rules::verdict::{Claims, Merged, Verdict};

/// The only claim of a command with one key, to which no rule has objected. It holds for as long as the rules, the
/// client and its tokens are the same.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Precedent(Merged<'static>);

impl RedisRules {
    /// `claims` are those of a command with one key. `None` if another name could change more than the name.
    pub(crate) fn precedent(&self, act: &Act<'_>, claims: &Claims) -> Option<Precedent> {
        let claim = claims.get(0)?;
        let [fence] = &*self.rules.get(claim.rule)?.fences else {
            return None;
        };
        let (_, labels) = act.identity.with_labels(fence.slot);
        let holds = claims.verdict() == Verdict::Compare
            && self.former.is_empty()
            && Locks::of(labels, &self.former.guards).choose_nothing();
        holds.then_some(Precedent(claim.named("")))
    }

    /// The only claim of a command with this one key, if the precedent holds for it.
    #[inline(always)] // so that the claim stays in registers
    pub(crate) fn claim_like<'n>(
        &self,
        Precedent(claim): &Precedent,
        act: &Act<'_>,
        key: Key<'_>,
        notes: &'n mut Notes,
    ) -> Option<Merged<'n>> {
        let rule = self.rule_of_key(act, key, &mut notes.captured)?;
        if (rule.index, key.write) != (claim.rule, claim.write) || !self.former.is_empty() {
            return None;
        }
        notes.name.clear();
        let template = &rule.fences.first()?.resource;
        template.fill(key.name, &notes.captured, rule.fold_case, &mut notes.name);
        let claim = claim.named(&notes.name);
        if cfg!(debug_assertions) {
            let mut whole = Notes::default();
            self.extract(act, std::iter::once(key), &mut whole);
            assert!(whole.claims.verdict() == Verdict::Compare && whole.claims.all().eq([claim]));
        }
        Some(claim)
    }
}
