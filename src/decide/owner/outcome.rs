//! Decides what to do after a write of a *mark* (a resource's highest token) to the shared ledger (etcd) was refused,
//! or got no response. This is for the mode with one active gate, the *owner*, which holds a key in the ledger under
//! its lease.
//!
//! Each transaction compares the owner's key and the exact revision of each mark that it writes. So a
//! transaction without a response can still take effect only while nothing else has been written there. The owner
//! reads the mark back, and [`judge`] tells from it what has happened.

use crate::base::Token;

/// The ledger's revision at which the owner's key was created, or a mark was last written. Zero if there is no
/// such key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Revision(pub i64);

/// A mark that a transaction tried to write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct MarkWriteAttempt {
    /// The token.
    pub token: Token,
    /// Whether this is an operator's reset, which may lower the mark.
    pub reset: bool,
    /// The revision that the transaction expects the mark to have.
    pub known: Revision,
}

/// A mark that was read from the ledger.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct StoredMark {
    /// The token.
    pub token: Token,
    /// The revision at which it was written.
    pub revision: Revision,
}

/// What the owner has to do after an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AttemptOutcome {
    /// Nothing: the ledger holds the mark, written at this revision.
    Done(Revision),
    /// Write the mark again, in a transaction that expects this revision.
    Again(Revision),
    /// Stop: this instance doesn't own the marks any more.
    NotOwner,
    /// Stop: another program has changed the mark, so no mark is known to be safe.
    Foreign,
}

/// Judges an attempt by the result of a linearizable read. `owner` is the revision at which the present owner's key
/// was created, and `stored` is the mark. `term` is the revision at which this instance created its own key.
#[must_use]
pub fn judge(
    term: Revision,
    owner: Option<Revision>,
    attempt: MarkWriteAttempt,
    stored: Option<StoredMark>,
) -> AttemptOutcome {
    if owner != Some(term) {
        return AttemptOutcome::NotOwner;
    }
    let revision = stored.map_or(Revision(0), |stored| stored.revision);
    if revision == attempt.known {
        // The transaction has not taken effect. It still may, but then the retry is refused, because both expect
        // this revision.
        return AttemptOutcome::Again(revision);
    }
    let Some(stored) = stored else {
        return AttemptOutcome::Foreign; // The mark is gone, and this owner has not deleted it.
    };
    if stored.revision < attempt.known {
        return AttemptOutcome::Foreign; // This is an older copy of the store.
    }
    if attempt.reset {
        // The write that has taken effect is either this reset, or an earlier higher token whose response was lost.
        // Writing the reset again makes it certain.
        return AttemptOutcome::Again(revision);
    }
    match stored.token.cmp(&attempt.token) {
        std::cmp::Ordering::Less => AttemptOutcome::Again(revision),
        std::cmp::Ordering::Equal => AttemptOutcome::Done(revision),
        std::cmp::Ordering::Greater => AttemptOutcome::Foreign,
    }
}

#[cfg(test)]
mod tests {
    use super::{AttemptOutcome, MarkWriteAttempt, Revision, StoredMark, judge};
    use crate::base::Token;

    const TERM: Revision = Revision(7);

    fn attempt(token: u128, known: i64) -> MarkWriteAttempt {
        MarkWriteAttempt {
            token: Token(token),
            reset: false,
            known: Revision(known),
        }
    }

    fn held(token: u128, revision: i64) -> Option<StoredMark> {
        let token = Token(token);
        let revision = Revision(revision);
        Some(StoredMark { token, revision })
    }

    #[test]
    fn a_raise_is_done_where_it_stands_and_tried_again_where_it_does_not() {
        let judged = |stored| judge(TERM, Some(TERM), attempt(5, 20), stored);
        assert_eq!(judged(held(4, 20)), AttemptOutcome::Again(Revision(20)));
        assert_eq!(judged(held(5, 21)), AttemptOutcome::Done(Revision(21)));
        assert_eq!(judged(held(4, 21)), AttemptOutcome::Again(Revision(21)));
        assert_eq!(judged(held(6, 21)), AttemptOutcome::Foreign);
        assert_eq!(judged(None), AttemptOutcome::Foreign);
        assert_eq!(
            judged(held(4, 19)),
            AttemptOutcome::Foreign,
            "revisions only grow"
        );
        let first = judge(TERM, Some(TERM), attempt(5, 0), None);
        assert_eq!(first, AttemptOutcome::Again(Revision(0)));
    }

    #[test]
    fn a_reset_is_written_once_more_over_whatever_landed() {
        let reset = MarkWriteAttempt {
            reset: true,
            ..attempt(5, 20)
        };
        for (found, revision) in [(4, 20), (9, 21), (5, 21)] {
            let verdict = judge(TERM, Some(TERM), reset, held(found, revision));
            assert_eq!(verdict, AttemptOutcome::Again(Revision(revision)));
        }
    }

    #[test]
    fn nothing_is_done_once_somebody_else_or_nobody_owns_the_store() {
        for owner in [None, Some(Revision(8))] {
            assert_eq!(
                judge(TERM, owner, attempt(5, 20), held(5, 21)),
                AttemptOutcome::NotOwner
            );
        }
    }
}
