//! Finds stored marks (each resource's highest token) that can't be compared with the tokens that the rules read.
//!
//! There are two kinds of tokens: single numbers, and pairs of numbers. If a rule's `format` changes to the other
//! kind, a comparison with the old mark is meaningless, and stale writes could pass.

use super::{FenceIndex, FenceSummary, RuleMode};
use crate::base::TokenFormat;

/// The fences of all enforcing rules, by their kind of token. A fence is the part of a rule that names a resource and
/// reads its token. Rules that only observe are left out, because they keep separate marks.
#[derive(Clone, Debug, Default)]
pub(crate) struct TokenKinds {
    numbers: FenceIndex,
    pairs: FenceIndex,
}

/// Collects the stored marks that can't be compared with the tokens of the rules.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct IncomparableMarks {
    /// Descriptions of the first few marks.
    shown: Vec<String>,
    count: usize,
}

impl TokenKinds {
    /// Keeps the fences that enforce.
    #[must_use]
    pub(crate) fn of(fences: impl IntoIterator<Item = FenceSummary>) -> TokenKinds {
        let enforced = fences.into_iter().filter(|fence| fence.mode == RuleMode::Enforce);
        let (pairs, numbers): (Vec<_>, Vec<_>) =
            enforced.partition(|fence| fence.format == TokenFormat::Pair);
        TokenKinds {
            numbers: FenceIndex::of(numbers),
            pairs: FenceIndex::of(pairs),
        }
    }

    /// The first fence that could name this resource and has tokens of another kind than `format`.
    #[must_use]
    pub(crate) fn first_of_other_kind(&self, resource: &str, format: TokenFormat) -> Option<&FenceSummary> {
        self.fences_of_other_kind(format).first_naming(resource)
    }

    /// The first fence that could name a resource of `fence`, and has tokens of another kind.
    pub(crate) fn conflicting_fence(&self, fence: &FenceSummary) -> Option<&FenceSummary> {
        self.fences_of_other_kind(fence.format)
            .first_overlapping(fence)
            .map(|(_, rival)| rival)
    }

    /// The fences whose tokens are of the other kind than `format`.
    fn fences_of_other_kind(&self, format: TokenFormat) -> &FenceIndex {
        match format.same_kind(TokenFormat::Pair) {
            true => &self.numbers,
            false => &self.pairs,
        }
    }
}

impl IncomparableMarks {
    /// Checks one stored mark.
    pub(crate) fn check_mark(&mut self, kinds: &TokenKinds, resource: &str, format: TokenFormat) {
        let Some(other) = kinds.first_of_other_kind(resource, format) else {
            return;
        };
        self.count += 1;
        if self.shown.len() < SHOWN_MAX {
            // Clients choose the names, and these can be very long.
            let mut name: String = resource.chars().take(NAME_CHARS_MAX).collect();
            if name.len() < resource.len() {
                name.push('…');
            }
            self.shown.push(format!(
                "{name:?} (its mark is {}, rule {:?} reads {})",
                format.as_str(),
                other.rule,
                other.format.as_str()
            ));
        }
    }

    /// What is wrong, and how to repair it. `None` if every mark can be compared.
    #[must_use]
    pub(crate) fn problem(&self) -> Option<String> {
        if self.count == 0 {
            return None;
        }
        let more = match self.count - self.shown.len() {
            0 => String::new(),
            more => format!(", and {more} more"),
        };
        Some(format!(
            "{} of the stored marks can't be compared with the tokens that the rules now read: {}{more}; keep the old \
             format, or change the names in the rule's resource:, for example by a prefix, so that the new tokens get \
             marks of their own",
            self.count,
            self.shown.join(", ")
        ))
    }
}

const SHOWN_MAX: usize = 3;
const NAME_CHARS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::{IncomparableMarks, TokenKinds};
    use crate::base::TokenFormat::{Hex, Integer, Pair};
    use crate::decide::rules::http::tests;
    use crate::decide::rules::{AnyRule, HttpRules, RuleMode};

    fn kinds_of(set: &HttpRules) -> TokenKinds {
        TokenKinds::of(set.rules.iter().flat_map(AnyRule::fences))
    }

    fn set(mode: RuleMode, fold_case: bool) -> HttpRules {
        let mut rule = tests::rule("/{bucket}/{*key}", "Bucket/{bucket}");
        rule.terms.mode = mode;
        rule.terms.fold_case = fold_case;
        tests::set(vec![rule])
    }

    #[test]
    fn a_mark_misfits_if_a_rule_with_another_kind_of_token_could_name_it() {
        let set = set(RuleMode::Enforce, false);
        let kinds = kinds_of(&set);
        assert!(kinds.first_of_other_kind("Bucket/a", Integer).is_none());
        assert!(kinds.first_of_other_kind("Bucket/a", Hex).is_none());
        let other = kinds.first_of_other_kind("Bucket/a", Pair).unwrap();
        assert_eq!((&*other.rule, other.format), ("r", Integer));
        for name in ["", "Bucket", "Bucket/", "bucket/a", "Bucket/a/b", "xBucket/a"] {
            assert!(kinds.first_of_other_kind(name, Pair).is_none(), "{name}");
        }
    }

    #[test]
    fn names_are_folded_as_the_rule_says_and_observing_rules_are_left_out() {
        let folding = set(RuleMode::Enforce, true);
        let kinds = kinds_of(&folding);
        assert!(kinds.first_of_other_kind("bucket/a", Pair).is_some());
        assert!(
            kinds.first_of_other_kind("Bucket/a", Pair).is_none(),
            "no folding rule gives this name"
        );
        assert!(
            kinds_of(&set(RuleMode::Observe, false))
                .first_of_other_kind("Bucket/a", Pair)
                .is_none()
        );
    }

    #[test]
    fn the_complaint_has_the_first_marks_and_the_number_of_the_others() {
        let set = set(RuleMode::Enforce, false);
        let kinds = kinds_of(&set);
        let mut misfits = IncomparableMarks::default();
        misfits.check_mark(&kinds, "Bucket/fine", Integer);
        assert_eq!(misfits.problem(), None);
        for n in 0..5 {
            misfits.check_mark(&kinds, &format!("Bucket/{n}{}", "x".repeat(1000)), Pair);
        }
        let text = misfits.problem().unwrap();
        for words in [
            "5 of the stored marks",
            "\"Bucket/0x",
            "…",
            "Bucket/2",
            "and 2 more",
            "pair",
            "integer",
        ] {
            assert!(text.contains(words), "{words}: {text}");
        }
        assert!(text.len() < 1000 && !text.contains("Bucket/3"), "{text}");
    }
}
