//! Checks the rules of all listeners against each other. If two rules can name the same resource, it has one
//! mark, and so the rules need the same token format and the same mode.

use super::problem::At;
use super::reader::Reader;
use crate::rules::Fenced;

/// A fence, and its place in the configuration.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin<'f> {
    pub(super) at: At,
    pub(super) fence: &'f Fenced,
}

/// Compares all fences with each other.
pub(super) fn check_across(reader: &mut Reader, origins: &[Origin<'_>]) {
    for (index, second) in origins.iter().enumerate() {
        for first in &origins[..index] {
            check_pair(reader, *first, *second);
        }
    }
}

fn check_pair(reader: &mut Reader, first: Origin<'_>, second: Origin<'_>) {
    let (at, first_at) = (second.at, first.at);
    let (first, second) = (first.fence, second.fence);
    let terms = |fence: &Fenced| (fence.format, fence.mode, fence.fold_case);
    let fold_case = first.fold_case || second.fold_case;
    if terms(first) == terms(second) || !first.shape.overlaps(&second.shape, fold_case) {
        return;
    }
    let both = format!(
        "the resource {:?} of rule {:?} can have the same name as {:?} of rule {:?} ({first_at})",
        second.shape.as_str(),
        second.rule,
        first.shape.as_str(),
        first.rule,
    );
    if first.format != second.format {
        let message = format!(
            "{both}, but the token formats differ ({} and {}), and a resource has one mark; use the same format, or other names",
            second.format.as_str(),
            first.format.as_str()
        );
        reader.problem(at, message);
    }
    if first.mode != second.mode {
        let message = format!(
            "{both}, but one rule enforces and the other observes; use the same mode, or other names"
        );
        reader.problem(at, message);
    }
    if first.fold_case != second.fold_case {
        let message = format!(
            "{both}, but only one rule has fold_case: one name of the backend could then have two fences"
        );
        reader.warn(at, message);
    }
}
