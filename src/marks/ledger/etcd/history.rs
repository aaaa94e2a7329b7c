//! The one history of etcd that this instance trusts: the cluster, its revisions, which only grow, and the
//! adoptions of the prefix. Nothing here talks to etcd.
//!
//! An etcd that was restored from an older copy lacks marks, and so does another cluster at the same address.
//! No program can tell which marks are missing. So this instance ignores such an etcd until an operator has
//! adopted it.
//!
//! A restore that keeps the cluster id shows only in a lower revision, or in the [stamps](super::stamps). So only a
//! running instance notices it.

use super::stamps::Stamp;
use super::values::{IdentityValue, shown_cluster};

/// The cluster that has answered, and its revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Origin {
    pub(super) cluster: u64,
    pub(super) revision: i64,
}

impl Origin {
    /// Whether this is the known cluster at a lower revision.
    pub(super) fn is_behind(self, known: Option<Origin>) -> bool {
        known.is_some_and(|known| known.cluster == self.cluster && known.revision > self.revision)
    }
}

/// What is known of the history.
#[derive(Clone, Default, Debug)]
pub(super) struct History {
    latest: Option<Origin>,
    identity: Option<IdentityValue>,
    /// The newest known stamp. It is never newer than `latest`, so an answer that is allowed must have it.
    stamp: Option<Stamp>,
    /// The known cluster has answered with a lower revision than before. Its revision may grow past the known
    /// one again, and marks are missing all the same.
    went_back: bool,
}

/// Whether the prefix can be trusted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Trust {
    /// The prefix is the known one, or the first that this instance sees.
    Known,
    /// An operator has adopted the prefix in the cluster that answered.
    Adopted,
    /// The prefix can't be trusted, for this reason.
    Untrusted(String),
}

impl History {
    /// The latest known answer. Ask for it before a request is sent, for [`History::allows`].
    pub(super) fn latest(&self) -> Option<Origin> {
        self.latest
    }

    /// Whether an answer can be of this history. `before` is what was known when the request was sent: a
    /// linearizable answer has no lower revision than that.
    pub(super) fn allows(before: Option<Origin>, answer: Origin) -> Result<(), String> {
        match before {
            Some(known) if known.cluster != answer.cluster => Err(format!(
                "the answer came from cluster {}, but cluster {} was expected",
                shown_cluster(answer.cluster),
                shown_cluster(known.cluster)
            )),
            Some(known) if known.revision > answer.revision => Err(format!(
                "it has revision {}, but revision {} was seen before: an older copy was restored",
                answer.revision, known.revision
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Takes note of an answer that was allowed.
    pub(super) fn note(&mut self, answer: Origin) {
        let revision = self.latest.map_or(0, |known| known.revision);
        self.latest = Some(Origin {
            revision: revision.max(answer.revision),
            ..answer
        });
    }

    /// The newest known stamp. Ask for it before a request is sent.
    pub(super) fn stamp(&self) -> Option<&Stamp> {
        self.stamp.as_ref()
    }

    /// Takes note of a stamp of this history, after [`History::note`] for its answer.
    pub(super) fn note_stamp(&mut self, stamp: Option<Stamp>) {
        let both = self.stamp.take().into_iter().chain(stamp);
        self.stamp = both.max_by_key(|stamp| stamp.revision);
    }

    /// Whether this is the known prefix in the known cluster, as it is now or as it was before an adoption.
    pub(super) fn has_had(&self, found: &IdentityValue) -> bool {
        self.identity.as_ref().is_some_and(|known| {
            known.cluster == found.cluster
                && (known.adoption == found.adoption || known.earlier.contains(&found.adoption))
        })
    }

    /// Judges the identity that came with `answer`. `allowed` says whether that answer's revision and stamps
    /// fit this history.
    pub(super) fn trust(
        &self,
        allowed: Result<(), String>,
        answer: Origin,
        found: Option<&IdentityValue>,
    ) -> Trust {
        match (&self.identity, found) {
            (Some(_), None) => {
                return Trust::Untrusted(
                    "the keys of the prefix are gone; stop all gates and holders, and begin anew with `fencegate store create`"
                        .to_owned(),
                );
            }
            (_, Some(found)) if found.is_disowned() => {
                return Trust::Untrusted(
                    "a gate has found that writes are missing: an older copy was restored, or keys were deleted".to_owned(),
                );
            }
            (_, Some(found)) if found.cluster != shown_cluster(answer.cluster) => {
                return Trust::Untrusted(format!(
                    "the prefix belongs to cluster {}, and cluster {} answers: a copy was restored",
                    found.cluster,
                    shown_cluster(answer.cluster)
                ));
            }
            (Some(known), Some(found)) if known.earlier.contains(&found.adoption) => {
                return Trust::Untrusted("the prefix is an older copy of the known one".to_owned());
            }
            (Some(known), Some(found)) if known.adoption != found.adoption && found.earlier.is_empty() => {
                return Trust::Untrusted(
                    "the keys of the prefix were gone, and another gate has begun it again".to_owned(),
                );
            }
            (Some(known), Some(found)) if known.adoption != found.adoption => return Trust::Adopted,
            (Some(_) | None, Some(_)) | (None, None) => {}
        }
        match allowed {
            Err(why) => Trust::Untrusted(why),
            Ok(()) if self.went_back => Trust::Untrusted(
                "it had answered with an older revision than the known one, and only an operator can say that nothing \
                 is missing"
                    .to_owned(),
            ),
            Ok(()) => Trust::Known,
        }
    }

    /// No member answers from the known history; the last answer was this one.
    pub(super) fn distrust(&mut self, answer: Origin) {
        self.went_back |= answer.is_behind(self.latest);
    }

    /// An answer that was allowed has shown a key at a lower revision than before.
    pub(super) fn note_undone(&mut self) {
        self.went_back = true;
    }

    /// Begins a new history here, because an operator has adopted the prefix.
    pub(super) fn begin_again(&mut self, answer: Origin) {
        *self = History {
            latest: Some(answer),
            ..History::default()
        };
    }

    /// Takes note of the prefix's identity.
    pub(super) fn belongs_to(&mut self, identity: &IdentityValue) {
        self.identity = Some(identity.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::{History, Origin, Trust};
    use crate::marks::ledger::etcd::values::IdentityValue;

    fn at(cluster: u64, revision: i64) -> Origin {
        Origin { cluster, revision }
    }

    fn known(origin: Origin, identity: &IdentityValue) -> History {
        let mut history = History::default();
        history.note(origin);
        history.belongs_to(identity);
        history
    }

    #[test]
    fn a_step_back_and_another_cluster_are_not_allowed() {
        assert_eq!(History::allows(None, at(1, 5)), Ok(()));
        assert_eq!(History::allows(Some(at(1, 5)), at(1, 5)), Ok(()));
        assert!(History::allows(Some(at(1, 5)), at(1, 4)).is_err());
        assert!(History::allows(Some(at(1, 5)), at(2, 9)).is_err());
    }

    #[test]
    fn a_history_that_went_back_is_not_trusted_once_its_revision_has_caught_up() {
        let made = IdentityValue::new(1, 0);
        let mut history = known(at(1, 9), &made);
        // Another cluster for a while says nothing of this one.
        history.distrust(at(2, 3));
        assert_eq!(history.trust(Ok(()), at(1, 9), Some(&made)), Trust::Known);
        history.distrust(at(1, 8));
        let caught_up = History::allows(history.latest(), at(1, 20));
        assert_eq!(caught_up, Ok(()));
        assert!(matches!(
            history.trust(caught_up, at(1, 20), Some(&made)),
            Trust::Untrusted(_)
        ));
        history.begin_again(at(1, 21));
        assert_eq!(history.trust(Ok(()), at(1, 22), Some(&made)), Trust::Known);
    }

    #[test]
    fn an_answer_that_comes_late_lowers_nothing() {
        let mut history = History::default();
        history.note(at(1, 9));
        history.note(at(1, 7));
        assert_eq!(history.latest(), Some(at(1, 9)));
    }

    #[test]
    fn only_a_new_adoption_in_the_cluster_that_answers_is_an_operators_word() {
        let made = IdentityValue::new(1, 0);
        let history = known(at(1, 9), &made);
        let back = |answer| History::allows(history.latest(), answer);
        let trust = |answer, found: &IdentityValue| history.trust(back(answer), answer, Some(found));
        assert_eq!(trust(at(1, 9), &made), Trust::Known);
        assert!(matches!(trust(at(1, 5), &made), Trust::Untrusted(_)));
        assert!(matches!(trust(at(2, 10), &made), Trust::Untrusted(_)));
        assert_eq!(trust(at(1, 6), &made.clone().adopted(1, 1)), Trust::Adopted);
        assert_eq!(trust(at(2, 6), &made.clone().adopted(2, 1)), Trust::Adopted);
        assert!(matches!(
            trust(at(2, 6), &made.clone().adopted(1, 1)),
            Trust::Untrusted(_)
        ));
        assert!(matches!(
            history.trust(Ok(()), at(1, 10), None),
            Trust::Untrusted(_)
        ));
    }

    #[test]
    fn an_older_adoption_is_an_older_copy() {
        let made = IdentityValue::new(1, 0);
        let adopted = made.clone().adopted(1, 1);
        let history = known(at(1, 9), &adopted);
        assert!(matches!(
            history.trust(Ok(()), at(1, 10), Some(&made)),
            Trust::Untrusted(_)
        ));
    }

    #[test]
    fn a_prefix_that_was_made_elsewhere_is_refused_also_at_the_start() {
        let history = History::default();
        let made = IdentityValue::new(1, 0);
        assert!(matches!(
            history.trust(Ok(()), at(2, 10), Some(&made)),
            Trust::Untrusted(_)
        ));
        assert_eq!(history.trust(Ok(()), at(1, 10), None), Trust::Known);
    }
}
