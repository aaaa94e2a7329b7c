//! Records this gate's sessions (connections to the store) in the ledger, its durable storage, before their first
//! fenced write.
//!
//! After a lost response or a crash, such a session is an *orphan* ([`OrphanedSession`]). Its writes are *in doubt*:
//! they may still take effect, so a higher token has to wait. With the record, this gate or another one can end the
//! session at the store, and *probe* whether it is gone. That is *proof* that the wait may end. The results of the
//! probes come back through [`Keeper::report_probe`].

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::Keeper;
use super::doubts::LostSession;
use crate::base::Moment;
use crate::decide::fence::ResourceKey;
use crate::decide::proof::{OrphanRegistry, OrphanedSession, ProbeFinding, StoreSession, UpstreamReach};
use crate::decide::resource::ResourceEvent;
use crate::marks::ledger::{LedgerError, UsageTracking};

/// A session that is recorded in the ledger, and so may carry the fenced writes that one [`Keeper`] admits.
///
/// Drop it only after the connection is closed. Unless [`RecordedSession::ended`] was called, the session is an orphan from
/// then on.
#[derive(Debug)]
pub(crate) struct RecordedSession {
    keeper: Arc<Keeper>,
    number: u64,
    /// `None` once all writes of the session are known to have settled.
    session: Option<StoreSession>,
    /// How long a write of this session is in doubt, if no proof comes.
    settle_after: Duration,
    /// The resources of the writes in doubt, each with the time at which the write stops being in doubt.
    doubts: Vec<(ResourceKey, Instant)>,
    /// The same times, but once for each write instead of once for each of its resources.
    ends: Vec<Instant>,
}

/// A session's record that is on its way to the ledger. Dropping this value erases the record.
#[derive(Debug)]
pub(crate) struct PendingSessionRecord {
    /// Its field `session` stays `None` until the ledger has answered.
    recorded: RecordedSession,
    session: StoreSession,
    response: Option<oneshot::Receiver<Result<(), LedgerError>>>,
}

impl Keeper {
    /// Records the backends of a configuration, before its listeners serve. It may wait for the ledger.
    ///
    /// # Errors
    /// The ledger has failed, so the configuration must not be used.
    pub(crate) fn record_upstreams(&self, reaches: &[UpstreamReach]) -> Result<(), LedgerError> {
        let sessions = self.ledger.recovery_record().sessions;
        sessions.map_or(Ok(()), |sessions| sessions.record_reaches(reaches))
    }

    /// Records a session. No fenced write may go out on its connection before this has returned. `begun` is a record
    /// from [`Keeper::begin_record`]. It is used if it has the same content, and has not failed.
    ///
    /// # Errors
    /// The ledger has failed, so the session must not write.
    pub(crate) async fn record(
        self: &Arc<Self>,
        session: StoreSession,
        settle_after: Duration,
        begun: Option<Box<PendingSessionRecord>>,
    ) -> Result<RecordedSession, LedgerError> {
        if let Some(begun) = begun
            && begun.recorded.is_for(self)
            && (&begun.session, begun.recorded.settle_after) == (&session, settle_after)
            && let Ok(recorded) = begun.finish().await
        {
            return Ok(recorded);
        }
        self.begin_record(session, settle_after).finish().await
    }

    /// Polls an admission once. If the admission has to wait, `beside` starts other work for the ledger, such as a
    /// session's record, and both share a round trip. The result is then `None`. This poll registers a no-op waker, so
    /// the caller has to poll the admission again.
    pub(crate) fn admit_beside<T>(
        &self,
        mut admission: Pin<&mut impl Future<Output = T>>,
        mut beside: impl FnMut(),
    ) -> Option<T> {
        let mut outcome = None;
        self.raise_together(
            || match admission.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(ready) => outcome = Some(ready),
                Poll::Pending => beside(),
            },
        );
        outcome
    }

    /// Submits a session's record to the ledger, and doesn't wait. The caller has to pass the result to [`Keeper::record`].
    pub(crate) fn begin_record(
        self: &Arc<Self>,
        session: StoreSession,
        settle_after: Duration,
    ) -> PendingSessionRecord {
        let number = self.doubts.next_session.fetch_add(1, Ordering::Relaxed);
        // `session` stays `None` for now, so that a drop only erases the record and creates no orphan.
        let recorded = RecordedSession {
            keeper: Arc::clone(self),
            number,
            session: None,
            settle_after,
            doubts: Vec::new(),
            ends: Vec::new(),
        };
        let response = self.ledger.recovery_record().sessions.map(|sessions| {
            let (sender, response) = oneshot::channel();
            sessions.record(
                number,
                session.clone(),
                Box::new(move |result| drop(sender.send(result))),
            );
            response
        });
        PendingSessionRecord {
            recorded,
            session,
            response,
        }
    }

    /// The orphaned sessions. Code that probes for one at its store passes the result to [`Keeper::report_probe`].
    pub(crate) fn orphans(&self) -> &OrphanRegistry {
        &self.doubts.orphans
    }

    /// Records what a probe at this upstream has shown, and continues the raises that have waited for it.
    pub(crate) fn report_probe(
        self: &Arc<Self>,
        upstream: &str,
        findings: impl IntoIterator<Item = (Arc<OrphanedSession>, ProbeFinding)>,
    ) {
        let now = Instant::now();
        let mut has_changed = false;
        for (orphan, finding) in findings {
            has_changed |= orphan.record_probe(upstream, finding, now, |new| self.metrics.count_finding(new));
        }
        if has_changed {
            self.close_orphans();
        }
    }

    /// Like [`Keeper::report_probe`], for findings that don't come from a single probe of this gate.
    pub(crate) fn report(
        self: &Arc<Self>,
        findings: impl IntoIterator<Item = (Arc<OrphanedSession>, ProbeFinding)>,
    ) {
        let now = Instant::now();
        let mut has_changed = false;
        for (orphan, finding) in findings {
            if orphan.record(finding.clone(), now) {
                self.metrics.count_finding(&finding);
                has_changed = true;
            }
        }
        if has_changed {
            self.close_orphans();
        }
    }

    /// Ends the doubts whose sessions are confirmed gone, and continues the token changes that orphans have blocked.
    pub(crate) fn close_orphans(self: &Arc<Self>) {
        let blocked = self.doubts.close_orphans(|key, until| {
            if let Some(fence) = self.fences.at(key) {
                let until = self.clock.moment(until);
                self.transition(&fence, ResourceEvent::DoubtProven { until });
            }
        });
        for fence in blocked.into_iter().filter_map(|key| self.fences.at(key)) {
            self.advance(&fence);
        }
        if let UsageTracking::Shared(group) = self.ledger.recovery_record().usage_tracking {
            group.reconsider();
        }
    }
}

impl PendingSessionRecord {
    async fn finish(mut self) -> Result<RecordedSession, LedgerError> {
        if let Some(response) = self.response {
            response.await.unwrap_or(Err(LedgerError::Closed))?;
        }
        self.recorded.session = Some(self.session);
        Ok(self.recorded)
    }
}

impl RecordedSession {
    /// Whether the session may carry the writes that `keeper` admits. For another keeper it must be recorded again.
    #[inline]
    pub(crate) fn is_for(&self, keeper: &Arc<Keeper>) -> bool {
        Arc::ptr_eq(&self.keeper, keeper)
    }

    /// Marks an orderly end. No more writes may go out on the connection. Each earlier write must have been answered, or
    /// given to [`super::Flight::lose_in_session`].
    pub(crate) fn ended(mut self) {
        if self.doubts.is_empty() {
            self.session = None;
        }
    }

    /// Extends the session's `settle_after`, because a reload may have raised it since the record was made.
    pub(super) fn extend_settle_after(&mut self, settle_after: Duration) {
        self.settle_after = self.settle_after.max(settle_after);
    }

    pub(super) fn add_doubts(
        &mut self,
        keeper: &Arc<Keeper>,
        fences: impl Iterator<Item = ResourceKey>,
        until: Moment,
    ) {
        if self.is_for(keeper) {
            let until = keeper.clock.instant(until);
            self.doubts.extend(fences.map(|key| (key, until)));
            self.ends.push(until);
        }
    }
}

impl Drop for RecordedSession {
    fn drop(&mut self) {
        let keeper = &self.keeper;
        let number = self.number;
        let Some(session) = self.session.take() else {
            keeper
                .ledger
                .recovery_record()
                .sessions
                .inspect(|sessions| sessions.erase(number));
            return;
        };
        let until = Instant::now() + self.settle_after;
        keeper.doubts.add_lost(LostSession {
            number,
            orphan: keeper.orphans().open(session, until, self.settle_after),
            doubts: std::mem::take(&mut self.doubts),
            ends: std::mem::take(&mut self.ends),
            is_shared: false,
            has_settled: false,
        });
    }
}
