//! What has happened to a mark after a transaction that was refused, or had no answer.
//!
//! Each transaction compares the owner's key and the exact revision of each mark that it writes. So a
//! transaction without an answer can still take effect only while nothing else has been written there, and
//! reading the mark tells what happened.

use crate::base::Token;

/// The store's revision at which the owner's key was made, or a mark was last written. Zero if there is no
/// such key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Revision(pub i64);

/// A mark that a transaction tried to write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Attempt {
    /// The token.
    pub token: Token,
    /// Whether this is a reset, which may lower the mark.
    pub reset: bool,
    /// The revision that the transaction expects the mark to have.
    pub known: Revision,
}

/// A mark that was read from the store.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct StoredMark {
    /// The token.
    pub token: Token,
    /// The revision at which it was written.
    pub revision: Revision,
}

/// What the owner has to do after an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Nothing: the store holds the mark, written at this revision.
    Done(Revision),
    /// Write the mark again, in a transaction that expects this revision.
    Again(Revision),
    /// Stop: this instance doesn't own the marks any more.
    NotOwner,
    /// Stop: another program has changed the mark, so no mark is known to be safe.
    Foreign,
}

/// Judges an attempt by what a linearizable read has found: `owner` is the revision at which the owner's key
/// was made, and `held` is the mark. `tenure` is the revision at which this instance made that key.
#[must_use]
pub fn judge(
    tenure: Revision,
    owner: Option<Revision>,
    attempt: Attempt,
    held: Option<StoredMark>,
) -> Verdict {
    if owner != Some(tenure) {
        return Verdict::NotOwner;
    }
    let revision = held.map_or(Revision(0), |held| held.revision);
    if revision == attempt.known {
        // The transaction has not taken effect. It still may, but then the next one is refused: both expect
        // this revision.
        return Verdict::Again(revision);
    }
    let Some(held) = held else {
        return Verdict::Foreign; // The mark is gone, and this owner has not deleted it.
    };
    if held.revision < attempt.known {
        return Verdict::Foreign; // This is an older copy of the store.
    }
    if attempt.reset {
        // Either this reset has taken effect, or an earlier raise without an answer. Writing the reset again
        // makes it certain.
        return Verdict::Again(revision);
    }
    match held.token.cmp(&attempt.token) {
        std::cmp::Ordering::Less => Verdict::Again(revision),
        std::cmp::Ordering::Equal => Verdict::Done(revision),
        std::cmp::Ordering::Greater => Verdict::Foreign,
    }
}

#[cfg(test)]
mod tests {
    use super::{Attempt, Revision, StoredMark, Verdict, judge};
    use crate::base::Token;

    const TENURE: Revision = Revision(7);

    fn attempt(token: u128, known: i64) -> Attempt {
        Attempt {
            token: Token(token),
            reset: false,
            known: Revision(known),
        }
    }

    fn held(token: u128, revision: i64) -> Option<StoredMark> {
        let (token, revision) = (Token(token), Revision(revision));
        Some(StoredMark { token, revision })
    }

    #[test]
    fn a_raise_is_done_where_it_stands_and_tried_again_where_it_does_not() {
        let judged = |held| judge(TENURE, Some(TENURE), attempt(5, 20), held);
        assert_eq!(judged(held(4, 20)), Verdict::Again(Revision(20)));
        assert_eq!(judged(held(5, 21)), Verdict::Done(Revision(21)));
        assert_eq!(judged(held(4, 21)), Verdict::Again(Revision(21)));
        assert_eq!(judged(held(6, 21)), Verdict::Foreign);
        assert_eq!(judged(None), Verdict::Foreign);
        assert_eq!(judged(held(4, 19)), Verdict::Foreign, "revisions only grow");
        let first = judge(TENURE, Some(TENURE), attempt(5, 0), None);
        assert_eq!(first, Verdict::Again(Revision(0)));
    }

    #[test]
    fn a_reset_is_written_once_more_over_whatever_landed() {
        let reset = Attempt {
            reset: true,
            ..attempt(5, 20)
        };
        for (found, revision) in [(4, 20), (9, 21), (5, 21)] {
            let verdict = judge(TENURE, Some(TENURE), reset, held(found, revision));
            assert_eq!(verdict, Verdict::Again(Revision(revision)));
        }
    }

    #[test]
    fn nothing_is_done_once_somebody_else_or_nobody_owns_the_store() {
        for owner in [None, Some(Revision(8))] {
            assert_eq!(
                judge(TENURE, owner, attempt(5, 20), held(5, 21)),
                Verdict::NotOwner
            );
        }
    }
}
