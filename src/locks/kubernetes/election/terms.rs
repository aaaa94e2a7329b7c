//! Decides from the writes of a Kubernetes Lease whether the job of `fencegate hold --follow` waits, leads, or has
//! ended its term. The job is the user's process, which competes for the Lease itself. A term is one unbroken period as
//! the Lease's holder. Only the job's first term gets a fencing token: the `resourceVersion` of the term's first write.
//! This file does no I/O.

use crate::locks::kubernetes::record::LeaseRecord;
use crate::locks::kubernetes::term::rule::{ElectorStyle, has_term_ended};
use crate::locks::{Candidacy, IdentityPattern, LockToken};

/// Tracks the holders of a Lease since the followed process has started.
pub(super) struct TermTracker {
    identity: IdentityPattern,
    /// The identity of an earlier process that also matches `--identity`. That process may still be running.
    predecessor: Option<String>,
    /// The predecessor has written the Lease since the start, so it is still running.
    has_predecessor_written: bool,
    /// All writes up to this version of the cluster have been applied.
    version: u64,
    /// The Lease at `version`. `None` if it didn't exist.
    last: Option<LeaseRecord>,
    style: ElectorStyle,
    /// The process's token, which is the version of the first write of its term.
    token: Option<u64>,
    /// Why the process can no longer lead. Only the first reason is kept.
    end_reason: Option<String>,
}

impl TermTracker {
    pub(super) fn new(identity: IdentityPattern) -> TermTracker {
        TermTracker {
            identity,
            predecessor: None,
            has_predecessor_written: false,
            version: 0,
            last: None,
            style: ElectorStyle::Usual,
            token: None,
            end_reason: None,
        }
    }

    /// Records the state of the Lease before the process starts.
    pub(super) fn begin(&mut self, version: u64, state: Option<LeaseRecord>) {
        let holder = state.as_ref().and_then(LeaseRecord::holder);
        self.predecessor = holder
            .filter(|holder| self.identity.is_random_in(holder))
            .map(str::to_owned);
        self.version = version;
        self.last = state;
    }

    /// The predecessor's identity, if the predecessor has written the Lease since the start.
    pub(super) fn living_predecessor(&self) -> Option<&str> {
        self.predecessor
            .as_deref()
            .filter(|_| self.has_predecessor_written)
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Whether `state` is the last state that was applied.
    pub(super) fn is_at(&self, state: Option<&LeaseRecord>) -> bool {
        let key = |record: &LeaseRecord| (record.version, record.uid.clone());
        self.last.as_ref().map(key) == state.map(key)
    }

    /// Records that the Lease had no further write up to this version.
    pub(super) fn advance_to(&mut self, version: u64) {
        self.version = self.version.max(version);
    }

    /// Applies the next write. `state` is the Lease after it, or `None` after a deletion.
    pub(super) fn apply_write(&mut self, version: u64, state: Option<LeaseRecord>) {
        let holder = state.as_ref().and_then(LeaseRecord::holder);
        let both = self.last.as_ref().zip(state.as_ref());
        if self.token.is_none() {
            // An edit, such as a new label, begins no term. A matching identity may be left from a predecessor.
            let is_edit = both.is_some_and(|(last, new)| last.has_same_uid_and_spec(new));
            if !is_edit && holder.is_some_and(|holder| self.identity.matches(holder)) {
                match holder == self.predecessor.as_deref() {
                    true => self.has_predecessor_written = true,
                    false => self.token = state.as_ref().map(|record| record.version),
                }
            }
        } else if both.is_none_or(|(last, new)| has_term_ended(last, new)) {
            let last_holder = self.last.as_ref().and_then(LeaseRecord::holder);
            let how = match (&state, holder) {
                (None, _) => "the Lease was deleted".into(),
                (_, None) => "the Lease was given up".into(),
                _ if holder == last_holder => "the Lease was taken anew under the same identity".into(),
                (_, Some(holder)) => format!("{holder:?} has the Lease now"),
            };
            self.end_reason
                .get_or_insert(format!("its term has ended: {how}"));
        }
        self.style = both.map_or(ElectorStyle::Usual, |(last, new)| self.style.after(last, new));
        self.version = version;
        self.last = state;
    }

    /// Jumps to a later state when the writes in between are unknown. If a term may have begun or ended in the gap, the
    /// process counts as ended.
    pub(super) fn skip_to(&mut self, version: u64, state: Option<LeaseRecord>) {
        let both = self.last.as_ref().zip(state.as_ref());
        let is_one_term = both.is_some_and(|(last, new)| self.style.proves_one_term(last, new));
        if version < self.version {
            let why = "the versions of the cluster have gone back, as after a restore of its etcd";
            self.end_reason.get_or_insert(why.into());
        } else if !is_one_term && self.token.is_none() {
            let why = "it may have had a term that hold has missed: the Lease may have changed hands, and the API \
                       server no longer has its history";
            self.end_reason.get_or_insert(why.into());
        } else if !is_one_term && both.is_some_and(|(last, new)| !has_term_ended(last, new)) {
            let why = "its term may have ended: the Lease doesn't show whether it had another holder meanwhile, and \
                       the API server no longer has its history";
            self.end_reason.get_or_insert(why.into());
        }
        self.apply_write(version, state);
    }

    pub(super) fn has_end_reason(&self) -> bool {
        self.end_reason.is_some()
    }

    pub(super) fn candidacy(&self) -> Candidacy {
        let holder = self
            .last
            .as_ref()
            .and_then(LeaseRecord::holder)
            .map(str::to_owned);
        match (&self.end_reason, self.token) {
            (Some(why), _) => Candidacy::Ended(why.clone()),
            (None, Some(token)) => Candidacy::Leading {
                token: LockToken::of(token),
                identity: holder.unwrap_or_default(),
            },
            (None, None) => Candidacy::Waiting { leader: holder },
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Candidacy, IdentityPattern, LeaseRecord, LockToken, TermTracker};

    /// Electors acquire, renew, release and delete a Lease, and some of their writes are missed. `B` is followed.
    #[test]
    fn the_only_number_is_from_the_first_term_and_ends_with_it() {
        let mut random = 31_u64;
        let mut below = |end: u64| {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            random % end
        };
        let mut terms_with_number = 0;
        for round in 0..3_000 {
            let mut terms = TermTracker::new(IdentityPattern::read("B").unwrap());
            let mut uid = Some(0);
            let mut holder = ["A", "B"][round % 2];
            let mut acquired = 1;
            let record = |version: u64, uid: Option<u64>, holder: &str, acquired: u64| {
                let metadata =
                    json!({ "name": "l", "uid": uid?.to_string(), "resourceVersion": version.to_string() });
                // In `leaseTransitions`, the electors count nothing, their acquisitions, or their renewals.
                let count = [0, acquired, version - acquired][round / 6 % 3];
                let spec = json!({ "holderIdentity": holder, "acquireTime": acquired.to_string(), "renewTime": format!("after {version}"), "leaseTransitions": count });
                LeaseRecord::read(json!({ "metadata": metadata, "spec": spec }))
                    .ok()?
                    .ok()
            };
            terms.begin(1, record(1, uid, holder, acquired));
            let mut first_term = Vec::new();
            let mut has_ended = false;
            let mut has_gap = false;
            let mut had_gap = false;
            for version in 2..14 {
                match below(12) {
                    0 => (uid, holder) = (None, ""),
                    1 => holder = "",
                    which @ 2..5 => {
                        uid = uid.or(Some(version));
                        acquired = version;
                        holder = ["A", "B", "C"][usize::try_from(which).unwrap() - 2];
                    }
                    _ => {}
                }
                has_ended |= !first_term.is_empty() && (holder != "B" || acquired == version);
                if holder == "B" && !has_ended {
                    first_term.push(LockToken::of(version));
                }
                if round % 3 == 0 && below(3) == 0 {
                    has_gap = true;
                    had_gap = true;
                    continue;
                }
                match std::mem::take(&mut has_gap) {
                    true => terms.skip_to(version, record(version, uid, holder, acquired)),
                    false => terms.apply_write(version, record(version, uid, holder, acquired)),
                }
                match terms.candidacy() {
                    Candidacy::Waiting { .. } => assert!(first_term.is_empty(), "round {round}"),
                    Candidacy::Leading { token, .. } => {
                        terms_with_number += 1;
                        assert!(!has_ended && first_term.contains(&token), "round {round}");
                        assert!(had_gap || token == first_term[0], "round {round}");
                    }
                    Candidacy::Ended(_) => assert!(has_ended || had_gap, "round {round}"),
                }
            }
        }
        assert!(terms_with_number > 1_000);
    }
}
