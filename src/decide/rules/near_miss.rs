//! Explains a write that carries a token but passes without a fence. The cause is often a typing error in a rule. So
//! this file finds the rule that was probably meant, by the edit distance between its pattern and the request.

use std::sync::Arc;

use super::RuleTerms;

/// A write whose token is not checked, described for people.
#[derive(Clone, Debug, Default)]
pub(crate) struct NearMiss {
    /// The request, the command or the login. It is the client's text.
    pub(crate) subject: String,
    /// The most similar rule that has a fence.
    pub(crate) rule: Option<Arc<str>>,
    /// Why that rule doesn't compare the token.
    pub(crate) why: Option<String>,
    /// A typing error could explain the difference.
    pub(crate) is_close: bool,
}

impl NearMiss {
    pub(crate) fn without_rule(subject: String) -> NearMiss {
        NearMiss {
            subject,
            ..NearMiss::default()
        }
    }

    pub(super) fn near(subject: String, rule: &RuleTerms, distance: usize, why: String) -> NearMiss {
        NearMiss {
            subject,
            rule: Some(Arc::clone(&rule.name)),
            why: Some(why),
            is_close: distance <= 2,
        }
    }

    /// For a rule that matches the write, but doesn't find its token.
    pub(super) fn token_not_read(subject: String, rule: &RuleTerms) -> NearMiss {
        let why =
            "matches, but looks for the token in another place, and its key missing lets the write pass";
        NearMiss::near(subject, rule, 0, why.into())
    }
}

/// The first rule with the smallest distance. `measure` also gets the best distance so far, so that it can stop early.
pub(super) fn nearest<'r, R>(
    rules: impl Iterator<Item = &'r R>,
    measure: impl Fn(&R, usize) -> usize,
) -> Option<(&'r R, usize)> {
    rules.fold(None, |best, rule| {
        let limit = best.map_or(usize::MAX, |(_, distance)| distance);
        let distance = measure(rule, limit);
        if distance < limit {
            Some((rule, distance))
        } else {
            best
        }
    })
}

/// The edit distance in bytes between a text and a pattern, in which `*` and `{name}` match any text. Letter case is
/// ignored. A result of `limit` or more is not exact.
pub(super) fn distance(pattern: &str, text: &[u8], limit: usize) -> usize {
    let text = &text[..text.len().min(BYTES_MAX)];
    // For each prefix of the text, its distance from the part of the pattern that was read.
    let mut row: Vec<usize> = (0..=text.len()).collect();
    let mut bytes = pattern.bytes().take(BYTES_MAX);
    while let Some(wanted) = bytes.next() {
        if wanted == b'*' || wanted == b'{' && bytes.any(|byte| byte == b'}') {
            (1..row.len()).for_each(|at| row[at] = row[at].min(row[at - 1]));
            continue;
        }
        let mut diagonal = row[0];
        row[0] += 1;
        for (at, byte) in text.iter().enumerate() {
            let replaced = diagonal + usize::from(!byte.eq_ignore_ascii_case(&wanted));
            diagonal = row[at + 1];
            row[at + 1] = replaced.min(diagonal + 1).min(row[at] + 1);
        }
        if row.iter().all(|distance| *distance >= limit) {
            break;
        }
    }
    row[text.len()]
}

/// No more than this many bytes of a client's text are compared and shown.
pub(super) const BYTES_MAX: usize = 160;
