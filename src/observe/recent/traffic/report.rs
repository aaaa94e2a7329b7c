//! The JSON format of the traffic report: the kinds of requests that listeners have observed, refused or left
//! unmatched. The admin address sends it, and `fencegate traffic` reads it and merges the reports of several gates.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::shape::IdForm;
use super::{KINDS_MAX, RequestSubject};
use crate::base::Reason;
use crate::observe::events::{BoundedText, TEXT_BYTES_MAX};

/// The traffic of one or several gates.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct TrafficReport {
    /// An identifier for each gate's process, so that none counts twice.
    pub(crate) gates: BTreeSet<String>,
    pub(crate) listeners: Vec<ListenerTraffic>,
}

/// The traffic of the listeners with one name.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListenerTraffic {
    pub(crate) name: String,
    pub(crate) protocol: String,
    /// The listener or one of its rules has `mode: observe`.
    pub(crate) observes: bool,
    /// The names of its rules.
    pub(crate) rules: BTreeSet<String>,
    /// The time that the report covers. With several gates, it is the shortest of their times.
    pub(crate) seconds: u64,
    pub(crate) settle_after_ms: u64,
    pub(crate) slowest_write_ms: Option<u64>,
    /// The number of requests whose kinds didn't fit into the report.
    pub(crate) left_out: u64,
    /// The number of open sessions that began before the report did, so that the report lacks them.
    pub(crate) older_sessions: usize,
    /// The kinds that are obstacles to enforcing come first.
    pub(crate) kinds: Vec<KindOfRequest>,
    pub(super) resources: Vec<SimilarNames>,
}

/// Requests that differ only in their ids, and that have the same outcome.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KindOfRequest {
    pub(crate) request: RequestSubject<String>,
    pub(crate) rule: Option<String>,
    pub(crate) write: bool,
    /// A rule has read a token in these requests.
    pub(crate) token: bool,
    pub(crate) enforcing: EnforcedOutcome,
    /// The word for the reason of a refusal.
    pub(crate) reason: Option<String>,
    /// Whether the requests have reached the store. Under `mode: observe`, they do even if enforcing refuses them.
    pub(crate) forwarded: bool,
    pub(crate) count: u64,
    pub(crate) last_client: IpAddr,
    pub(crate) last_at: String,
}

/// What the gate would do with a request under `mode: enforce`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EnforcedOutcome {
    Refuse,
    /// It goes through without a comparison.
    Pass,
    /// Its token is compared, and is not stale.
    Admit,
}

/// Resource names whose ids have the same forms, such as `order/7` and `order/8`. All come from one *fence* of a rule,
/// which is one of its pairs of a resource pattern and a token.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SimilarNames {
    pub(super) rule: String,
    /// The index of the rule's fence.
    pub(super) fence: usize,
    pub(super) ids: Vec<IdForm>,
    pub(super) names: BTreeSet<String>,
    /// There are more names than these.
    pub(super) has_more: bool,
}

impl TrafficReport {
    /// Adds what other gates have seen. Listeners with the same name and protocol count as one.
    pub(crate) fn join(&mut self, other: TrafficReport) {
        if other.gates.is_subset(&self.gates) {
            return;
        }
        self.gates.extend(other.gates);
        for new in other.listeners {
            let is_same = |old: &&mut ListenerTraffic| old.name == new.name && old.protocol == new.protocol;
            match self.listeners.iter_mut().find(is_same) {
                Some(old) => old.join(new),
                None => self.listeners.push(new),
            }
        }
    }
}

impl ListenerTraffic {
    /// The report of a listener that has seen nothing.
    pub(crate) fn new(name: &str, protocol: &str, observes: bool, settle_after: Duration) -> ListenerTraffic {
        ListenerTraffic {
            name: name.into(),
            protocol: protocol.into(),
            observes,
            rules: BTreeSet::new(),
            seconds: 0,
            settle_after_ms: u64::try_from(settle_after.as_millis()).unwrap_or(u64::MAX),
            slowest_write_ms: None,
            left_out: 0,
            older_sessions: 0,
            kinds: Vec::new(),
            resources: Vec::new(),
        }
    }

    fn join(&mut self, other: ListenerTraffic) {
        self.observes |= other.observes;
        self.rules.extend(other.rules);
        self.seconds = self.seconds.min(other.seconds);
        self.settle_after_ms = self.settle_after_ms.min(other.settle_after_ms);
        self.slowest_write_ms = self.slowest_write_ms.max(other.slowest_write_ms);
        self.left_out = self.left_out.saturating_add(other.left_out);
        self.older_sessions = self.older_sessions.saturating_add(other.older_sessions);
        self.kinds.extend(other.kinds);
        self.resources.extend(other.resources);
        self.merge_equal_entries();
    }

    /// Merges equal entries, sorts the kinds, and leaves out those beyond the limit.
    pub(super) fn merge_equal_entries(&mut self) {
        self.kinds.sort_by(|a, b| a.identity().cmp(&b.identity()));
        self.kinds.dedup_by(|later, first| first.merge_if_same(later));
        self.kinds.sort_by_key(|kind| {
            (
                !kind.blocks_enforcing(),
                !kind.write,
                kind.enforcing,
                Reverse(kind.count),
            )
        });
        for lost in self.kinds.drain(KINDS_MAX.min(self.kinds.len())..) {
            self.left_out = self.left_out.saturating_add(lost.count);
        }
        self.resources.sort_by(|a, b| a.identity().cmp(&b.identity()));
        self.resources.dedup_by(|later, first| first.merge_if_same(later));
    }
}

impl KindOfRequest {
    /// Whether `mode: enforce` would refuse these requests for another reason than a stale token.
    pub(crate) fn blocks_enforcing(&self) -> bool {
        self.enforcing == EnforcedOutcome::Refuse && !self.is_refused_for(Reason::StaleToken)
    }

    pub(super) fn is_refused_for(&self, reason: Reason) -> bool {
        self.reason.as_deref() == Some(reason.as_str())
    }

    /// Whether it is a write that no rule matches.
    pub(crate) fn is_unmatched_write(&self) -> bool {
        self.write
            && self.rule.is_none()
            && (self.reason.is_none() || self.is_refused_for(Reason::UnmatchedWrite))
    }

    fn identity(&self) -> impl Ord {
        (
            &self.request,
            &self.rule,
            self.write,
            self.token,
            &self.reason,
            self.forwarded,
        )
    }

    /// Adds the count of `other`, if that is the same kind.
    fn merge_if_same(&mut self, other: &KindOfRequest) -> bool {
        if self.identity() != other.identity() {
            return false;
        }
        self.count = self.count.saturating_add(other.count);
        if other.last_at > self.last_at {
            self.last_client = other.last_client;
            self.last_at.clone_from(&other.last_at);
        }
        true
    }
}

impl SimilarNames {
    pub(super) fn new(rule: &str, fence: usize, ids: &[IdForm]) -> SimilarNames {
        SimilarNames {
            rule: rule.into(),
            fence,
            ids: ids.into(),
            names: BTreeSet::new(),
            has_more: false,
        }
    }

    pub(super) fn add(&mut self, name: &str) {
        if self.has_more {
            return;
        }
        let cut = (name.len() > TEXT_BYTES_MAX).then(|| BoundedText::of(name));
        let name = cut.as_deref().unwrap_or(name);
        if self.names.contains(name) {
            return;
        }
        self.has_more = self.names.len() >= NAMES_MAX;
        if !self.has_more {
            self.names.insert(name.into());
        }
    }

    fn identity(&self) -> impl Ord {
        (&self.rule, self.fence, &self.ids)
    }

    /// Adds the names of `other`, if they have the same form.
    fn merge_if_same(&mut self, other: &SimilarNames) -> bool {
        if self.identity() != other.identity() {
            return false;
        }
        other.names.iter().for_each(|name| self.add(name));
        self.has_more |= other.has_more;
        true
    }
}

/// The most names of one form that are kept. A form with more names counts as usual, and gets no warning.
const NAMES_MAX: usize = 8;
