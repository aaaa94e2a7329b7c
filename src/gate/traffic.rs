//! Connects a gate to its record for `fencegate traffic`. That record counts the requests that the listener has
//! observed, refused or left unmatched, so that an operator can see what enforcing would do. Each refusal is counted
//! here before it is logged.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Gate, Protocol};
use crate::config::ListenerConfig;
use crate::decide::rules::{RuleList, RuleMode};
use crate::observe::RequestDecision;
use crate::observe::events::RefusalDetails;
use crate::observe::recent::traffic::{ListenerTraffic, RequestSubject, ShapedText, TrafficRecorder};

/// Returns the record for a new gate. The record of the replaced gate is kept, unless the reload has changed the
/// listener or the locks. After such a change, the old counts no longer say what enforcing would do.
pub(super) fn record_for<P: Protocol>(
    listener: &ListenerConfig,
    rules: &P::Rules,
    replaced: Option<&Gate<P>>,
) -> Arc<TrafficRecorder> {
    let digest = |listener: &ListenerConfig| listener.reload_keys.get().map(|keys| keys.digest);
    let unchanged = replaced.filter(|old| {
        digest(listener).is_some_and(|new| Some(new) == digest(&old.listener))
            && rules.guards() == P::rules(&old.settings).guards()
    });
    if let Some(old) = unchanged {
        return Arc::clone(&old.traffic);
    }
    replaced.inspect(|old| old.record_start_of_report());
    let names = rules.terms().map(|rule| Arc::clone(&rule.name));
    Arc::new(TrafficRecorder::new(listener.mode, names.collect()))
}

impl<P: Protocol> Gate<P> {
    /// Counts a refusal of the rule with this index. A failure of the store is no refusal.
    pub(crate) fn count_refusal_in_traffic(
        &self,
        subject: RequestSubject<ShapedText<'_>>,
        rule: Option<usize>,
        write: bool,
        refusal: &RefusalDetails<'_>,
    ) {
        if RequestDecision::of(refusal.reason).is_some() {
            self.traffic.count_refusal(subject, rule, write, refusal);
        }
    }

    pub(super) fn begin_new_report(&self) {
        self.traffic.reset();
        self.record_start_of_report();
    }

    /// Flags the open sessions as older than the report of `fencegate traffic`. If the rules see a session only when it
    /// begins, the new report doesn't cover these sessions.
    fn record_start_of_report(&self) {
        if P::JUDGES_SESSIONS_ONCE {
            for session in self.phase.sessions.open() {
                session.predates_traffic_report.store(true, Ordering::Relaxed);
            }
        }
    }

    pub(super) fn traffic_report(&self) -> ListenerTraffic {
        let listener = &self.listener;
        let modes = P::rules(&self.settings).terms().map(|rule| rule.mode);
        let observes = modes.chain([listener.mode]).any(|mode| mode == RuleMode::Observe);
        let mut report = ListenerTraffic::new(
            &listener.name,
            listener.protocol,
            observes,
            listener.upstream.settle_after,
        );
        self.traffic.fill(&mut report);
        let sessions = self.phase.sessions.open();
        let older = sessions
            .iter()
            .filter(|session| session.predates_traffic_report.load(Ordering::Relaxed));
        report.older_sessions = older.count();
        report
    }
}
