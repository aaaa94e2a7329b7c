//! Decides whether a response of etcd continues the *history* that this gate knows: the same cluster, a revision that
//! only grows, and the same identity of the key prefix. This file does no I/O.
//!
//! An etcd that was restored from an older copy lacks marks (the highest tokens of resources), and so does another
//! cluster at the same address. No program can tell which marks are missing. So this gate ignores such an etcd until an
//! operator has *adopted* it with `fencegate store adopt`.
//!
//! A restore that keeps the cluster id shows only in a lower revision, or in the [stamps](super::stamps): keys that
//! each important write also updates. So only a gate that was already running notices it.

use super::stamps::{RollbackError, Stamp};
use super::values::{IdentityValue, format_cluster_id};

/// The id of the cluster that has sent a response, and its revision at that time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ResponseOrigin {
    pub(super) cluster: u64,
    pub(super) revision: i64,
}

impl ResponseOrigin {
    /// Whether this is the known cluster at a lower revision.
    pub(super) fn is_behind(self, known: Option<ResponseOrigin>) -> bool {
        known.is_some_and(|known| known.cluster == self.cluster && known.revision > self.revision)
    }
}

/// What this gate has seen of etcd so far.
#[derive(Clone, Default, Debug)]
pub(super) struct KnownHistory {
    latest: Option<ResponseOrigin>,
    identity: Option<IdentityValue>,
    /// The newest known stamp. It is never newer than `latest`, so etcd must have it at any accepted revision.
    stamp: Option<Stamp>,
    /// Whether the known cluster has answered with a lower revision than before. This stays set if the revision
    /// grows past the known one again, because marks are still missing.
    has_rolled_back: bool,
}

/// Whether the prefix can be trusted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum HistoryTrust {
    /// The prefix is the known one, or the first that this gate sees.
    Known,
    /// An operator has adopted the prefix in the cluster that answered.
    Adopted,
    /// The prefix can't be trusted, for this reason.
    Untrusted(HistoryError),
}

/// Why a response of etcd doesn't continue the known history.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum HistoryError {
    #[error(
        "the answer came from cluster {}, but cluster {} was expected",
        format_cluster_id(*.found),
        format_cluster_id(*.known)
    )]
    OtherCluster { found: u64, known: u64 },
    #[error("it has revision {found}, but revision {known} was seen before: an older copy was restored")]
    LowerRevision { found: i64, known: i64 },
    #[error(
        "it had answered with an older revision than the known one, and only an operator can say that nothing is missing"
    )]
    WentBackEarlier,
    #[error(transparent)]
    MissingWrite(#[from] RollbackError),
    #[error(
        "the keys of the prefix are gone; stop all gates and holders, and begin anew with `fencegate store create`"
    )]
    PrefixGone,
    #[error("the keys of the prefix were gone, and another gate has begun it again")]
    PrefixRecreated,
    #[error("a gate has found that writes are missing: an older copy was restored, or keys were deleted")]
    Disowned,
    #[error(
        "the prefix belongs to cluster {recorded}, and cluster {} answers: a copy was restored",
        format_cluster_id(*.found)
    )]
    PrefixOfOtherCluster { recorded: String, found: u64 },
    #[error("the prefix is an older copy of the known one")]
    OlderAdoption,
    #[error("the prefix's identity can't be read")]
    UnreadableIdentity,
    /// One of the other errors, with the member whose response has caused it.
    #[error("{endpoint}: {error}")]
    AtMember {
        endpoint: String,
        error: Box<HistoryError>,
    },
}

impl KnownHistory {
    /// The origin of the newest accepted response. Get it before a request is sent, for [`KnownHistory::allows`].
    pub(super) fn latest(&self) -> Option<ResponseOrigin> {
        self.latest
    }

    /// Checks that a response can belong to this history. `before` is the newest origin that was known when the
    /// request was sent. A linearizable response never has a lower revision than that.
    pub(super) fn allows(
        before: Option<ResponseOrigin>,
        response: ResponseOrigin,
    ) -> Result<(), HistoryError> {
        match before {
            Some(known) if known.cluster != response.cluster => Err(HistoryError::OtherCluster {
                found: response.cluster,
                known: known.cluster,
            }),
            Some(known) if known.revision > response.revision => Err(HistoryError::LowerRevision {
                found: response.revision,
                known: known.revision,
            }),
            Some(_) | None => Ok(()),
        }
    }

    /// Records a response that [`KnownHistory::allows`] has accepted.
    pub(super) fn record_response(&mut self, response: ResponseOrigin) {
        let revision = self.latest.map_or(0, |known| known.revision);
        self.latest = Some(ResponseOrigin {
            revision: revision.max(response.revision),
            ..response
        });
    }

    /// The newest known stamp. Get it before a request is sent.
    pub(super) fn stamp(&self) -> Option<&Stamp> {
        self.stamp.as_ref()
    }

    /// Records a stamp of this history. Call [`KnownHistory::record_response`] for its response first.
    pub(super) fn record_stamp(&mut self, stamp: Option<Stamp>) {
        let both = self.stamp.take().into_iter().chain(stamp);
        self.stamp = both.max_by_key(|stamp| stamp.revision);
    }

    /// Whether this is the known prefix in the known cluster, as it is now or as it was before an adoption.
    pub(super) fn is_known_identity(&self, found: &IdentityValue) -> bool {
        self.identity.as_ref().is_some_and(|known| {
            known.cluster == found.cluster
                && (known.adoption == found.adoption || known.earlier.contains(&found.adoption))
        })
    }

    /// Decides whether the prefix can be trusted. `found` is the identity that came with the response `response`.
    /// `allowed` says whether that response's revision and stamps fit this history.
    pub(super) fn trust(
        &self,
        allowed: Result<(), HistoryError>,
        response: ResponseOrigin,
        found: Option<&IdentityValue>,
    ) -> HistoryTrust {
        match (&self.identity, found) {
            (Some(_), None) => return HistoryTrust::Untrusted(HistoryError::PrefixGone),
            (_, Some(found)) if found.is_disowned() => {
                return HistoryTrust::Untrusted(HistoryError::Disowned);
            }
            (_, Some(found)) if found.cluster != format_cluster_id(response.cluster) => {
                return HistoryTrust::Untrusted(HistoryError::PrefixOfOtherCluster {
                    recorded: found.cluster.clone(),
                    found: response.cluster,
                });
            }
            (Some(known), Some(found)) if known.earlier.contains(&found.adoption) => {
                return HistoryTrust::Untrusted(HistoryError::OlderAdoption);
            }
            (Some(known), Some(found)) if known.adoption != found.adoption && found.earlier.is_empty() => {
                return HistoryTrust::Untrusted(HistoryError::PrefixRecreated);
            }
            (Some(known), Some(found)) if known.adoption != found.adoption => return HistoryTrust::Adopted,
            (Some(_) | None, Some(_)) | (None, None) => {}
        }
        match allowed {
            Err(why) => HistoryTrust::Untrusted(why),
            Ok(()) if self.has_rolled_back => HistoryTrust::Untrusted(HistoryError::WentBackEarlier),
            Ok(()) => HistoryTrust::Known,
        }
    }

    /// Call this when no member answers from the known history. `response` is the origin of the last response.
    pub(super) fn distrust(&mut self, response: ResponseOrigin) {
        self.has_rolled_back |= response.is_behind(self.latest);
    }

    /// Records that an accepted response has shown a key at a lower revision than before.
    pub(super) fn record_rollback(&mut self) {
        self.has_rolled_back = true;
    }

    /// Starts a new history at this response, because an operator has adopted the prefix.
    pub(super) fn restart_at(&mut self, response: ResponseOrigin) {
        *self = KnownHistory {
            latest: Some(response),
            ..KnownHistory::default()
        };
    }

    /// Records the prefix's identity.
    pub(super) fn set_identity(&mut self, identity: &IdentityValue) {
        self.identity = Some(identity.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::{HistoryTrust, KnownHistory, ResponseOrigin};
    use crate::marks::ledger::etcd::values::IdentityValue;

    fn at(cluster: u64, revision: i64) -> ResponseOrigin {
        ResponseOrigin { cluster, revision }
    }

    fn known(origin: ResponseOrigin, identity: &IdentityValue) -> KnownHistory {
        let mut history = KnownHistory::default();
        history.record_response(origin);
        history.set_identity(identity);
        history
    }

    #[test]
    fn a_step_back_and_another_cluster_are_not_allowed() {
        assert_eq!(KnownHistory::allows(None, at(1, 5)), Ok(()));
        assert_eq!(KnownHistory::allows(Some(at(1, 5)), at(1, 5)), Ok(()));
        assert!(KnownHistory::allows(Some(at(1, 5)), at(1, 4)).is_err());
        assert!(KnownHistory::allows(Some(at(1, 5)), at(2, 9)).is_err());
    }

    #[test]
    fn a_history_that_went_back_is_not_trusted_once_its_revision_has_caught_up() {
        let made = IdentityValue::new(1, 0);
        let mut history = known(at(1, 9), &made);
        // Responses from another cluster for a while don't make the known cluster untrusted.
        history.distrust(at(2, 3));
        assert_eq!(history.trust(Ok(()), at(1, 9), Some(&made)), HistoryTrust::Known);
        history.distrust(at(1, 8));
        let caught_up = KnownHistory::allows(history.latest(), at(1, 20));
        assert_eq!(caught_up, Ok(()));
        assert!(matches!(
            history.trust(caught_up, at(1, 20), Some(&made)),
            HistoryTrust::Untrusted(_)
        ));
        history.restart_at(at(1, 21));
        assert_eq!(history.trust(Ok(()), at(1, 22), Some(&made)), HistoryTrust::Known);
    }

    #[test]
    fn a_response_that_comes_late_lowers_nothing() {
        let mut history = KnownHistory::default();
        history.record_response(at(1, 9));
        history.record_response(at(1, 7));
        assert_eq!(history.latest(), Some(at(1, 9)));
    }

    #[test]
    fn only_a_new_adoption_in_the_cluster_that_answers_is_an_operators_word() {
        let made = IdentityValue::new(1, 0);
        let history = known(at(1, 9), &made);
        let back = |response| KnownHistory::allows(history.latest(), response);
        let trust = |response, found: &IdentityValue| history.trust(back(response), response, Some(found));
        assert_eq!(trust(at(1, 9), &made), HistoryTrust::Known);
        assert!(matches!(trust(at(1, 5), &made), HistoryTrust::Untrusted(_)));
        assert!(matches!(trust(at(2, 10), &made), HistoryTrust::Untrusted(_)));
        assert_eq!(
            trust(at(1, 6), &made.clone().adopted(1, 1)),
            HistoryTrust::Adopted
        );
        assert_eq!(
            trust(at(2, 6), &made.clone().adopted(2, 1)),
            HistoryTrust::Adopted
        );
        assert!(matches!(
            trust(at(2, 6), &made.clone().adopted(1, 1)),
            HistoryTrust::Untrusted(_)
        ));
        assert!(matches!(
            history.trust(Ok(()), at(1, 10), None),
            HistoryTrust::Untrusted(_)
        ));
    }

    #[test]
    fn an_older_adoption_is_an_older_copy() {
        let made = IdentityValue::new(1, 0);
        let adopted = made.clone().adopted(1, 1);
        let history = known(at(1, 9), &adopted);
        assert!(matches!(
            history.trust(Ok(()), at(1, 10), Some(&made)),
            HistoryTrust::Untrusted(_)
        ));
    }

    #[test]
    fn a_prefix_that_was_made_elsewhere_is_refused_also_at_the_start() {
        let history = KnownHistory::default();
        let made = IdentityValue::new(1, 0);
        assert!(matches!(
            history.trust(Ok(()), at(2, 10), Some(&made)),
            HistoryTrust::Untrusted(_)
        ));
        assert_eq!(history.trust(Ok(()), at(1, 10), None), HistoryTrust::Known);
    }
}
