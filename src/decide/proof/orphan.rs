//! Tracks *orphaned sessions*: connections to the store whose writes may still take effect, because a response was
//! lost or their gate has crashed. A *raise* (the change of a resource to a higher token) has to wait for these writes.
//!
//! A *probe* asks the store whether such a session still exists, and gives a [`ProbeFinding`]. If the session is gone,
//! that is *proof*, and the raise goes on at once. If it is alive, the raise keeps waiting. Otherwise the raise waits
//! for `settle_after`, the configured limit for a late write. [`OrphanedSession::wait`] makes this decision.
//!
//! A *prover* is an upstream at which the gate can probe by itself, without a client's login. A session's *homes* are
//! the upstreams that are known to lead to its server. The session is *stray* if this gate has none of them.

pub(super) mod client_prober;
pub(super) mod search;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use self::client_prober::ClientProbers;
use self::search::{ProofUpstreams, ServerSearch};
use super::{LocalProbeState, ProbeResult, StoreSession};

/// What a probe at the store has shown about an orphaned session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeFinding {
    /// The server that had the session says that it is gone.
    Gone,
    /// The session is still there. Raises wait until there is another finding.
    Alive,
    /// The probe has shown nothing, for this reason. Raises wait for `settle_after`.
    Unprovable(NoProofReason),
}

/// Why there is no proof.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NoProofReason {
    /// The session's work can outlive it, in parts of the server that `upstream.proof_covers` doesn't name.
    #[error("{0}")]
    Uncovered(Arc<str>),
    #[error("a gate before 0.7.0 has recorded the old session, and not whether work can outlive it")]
    OldRecord,
    /// The probe could not see whether the session has ended. Another user of the store may see more.
    #[error("{0}")]
    Unseen(Arc<str>),
    /// The probe has reached another server than the session's.
    #[error("{0}")]
    Elsewhere(&'static str),
}

impl<T: Into<Arc<str>>> From<T> for NoProofReason {
    fn from(why: T) -> NoProofReason {
        NoProofReason::Unseen(why.into())
    }
}

impl ProbeFinding {
    /// The values of the metrics' label `finding`.
    pub(crate) const LABELS: [&str; 3] = ["gone", "alive", "unprovable"];

    /// Whether a probe with another user, or at another server, may show more.
    pub(crate) fn is_inconclusive(&self) -> bool {
        matches!(
            self,
            ProbeFinding::Unprovable(NoProofReason::Unseen(_) | NoProofReason::Elsewhere(_))
        )
    }

    /// Replaces this finding with one from another server, if that says more.
    pub(crate) fn replace_if_more_informative(&mut self, other: ProbeFinding) {
        if matches!(self, ProbeFinding::Unprovable(NoProofReason::Elsewhere(_)))
            || self.is_inconclusive() && !other.is_inconclusive()
        {
            *self = other;
        }
    }

    pub(crate) fn label(&self) -> &'static str {
        let [gone, alive, unprovable] = ProbeFinding::LABELS;
        match self {
            ProbeFinding::Gone => gone,
            ProbeFinding::Alive => alive,
            ProbeFinding::Unprovable(_) => unprovable,
        }
    }
}

/// How long a raise has to wait. Of two waits, the larger one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum RaiseWait {
    /// The raise need not wait.
    Over,
    /// The raise need not wait, because `settle_after` has passed. But no probe has seen the session end.
    Unchecked,
    /// Until this moment, unless there is proof before.
    Until(Instant),
    /// Until the next finding.
    Proof,
}

impl RaiseWait {
    pub(crate) fn timed(until: Instant, now: Instant) -> RaiseWait {
        match now < until {
            true => RaiseWait::Until(until),
            false => RaiseWait::Over,
        }
    }
}

/// An orphaned session: a connection to the store whose writes may still take effect, with what probes have shown.
#[derive(Debug)]
pub struct OrphanedSession {
    pub(crate) session: StoreSession,
    /// A number that is unique in the orphan's registry.
    pub(super) number: u64,
    settle_after: Duration,
    state: Mutex<OrphanState>,
    /// The upstreams of the orphan's registry. Lock them after `state`.
    upstreams: Arc<Mutex<ProofUpstreams>>,
}

#[derive(Debug)]
struct OrphanState {
    finding: Option<ProbeFinding>,
    /// See [`LocalProbeState::times_alive`].
    times_alive: u64,
    search: ServerSearch,
    /// Raises wait for one more probe at these upstreams.
    probes_requested: BTreeSet<String>,
    /// See [`OrphanedSession::is_first_timeout`].
    has_timed_out: bool,
    /// The end of the wait without proof.
    until: Instant,
}

impl OrphanedSession {
    /// An orphan that is in no registry, so that no raise waits for it.
    pub(crate) fn unregistered(session: StoreSession) -> Arc<OrphanedSession> {
        Arc::new(OrphanedSession {
            state: Mutex::new(OrphanState::new(&session, None, Instant::now())),
            session,
            number: 0,
            settle_after: Duration::ZERO,
            upstreams: Arc::default(),
        })
    }

    /// The latest finding. `None` before the first probe.
    pub(crate) fn finding(&self) -> Option<ProbeFinding> {
        self.state.lock().finding.clone()
    }

    /// The part of the findings that is shared with other gates.
    pub(crate) fn probe_state(&self) -> LocalProbeState {
        let state = self.state.lock();
        let latest = state.finding.as_ref().map(|finding| match finding {
            ProbeFinding::Gone => ProbeResult::Gone,
            ProbeFinding::Alive => ProbeResult::Alive,
            ProbeFinding::Unprovable(_) => ProbeResult::OutOfSight,
        });
        let times_alive = state.times_alive;
        LocalProbeState { latest, times_alive }
    }

    /// Records a finding. Returns false if it changes nothing.
    pub(crate) fn record(&self, finding: ProbeFinding, now: Instant) -> bool {
        self.state.lock().record(finding, now + self.settle_after)
    }

    /// Whether the wait is over without any finding. It returns true only once, so that the caller can log a single
    /// message. Without a finding, the operator has had no message about this orphan so far.
    pub(crate) fn is_first_timeout(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        state.finding.is_none() && state.until <= now && !std::mem::replace(&mut state.has_timed_out, true)
    }

    /// Whether the session is gone, or its wait is over and no probe sees it alive. After a crash, the next run then
    /// need not wait the whole time for this session again.
    pub(crate) fn has_settled(&self, now: Instant) -> bool {
        let state = self.state.lock();
        match state.finding {
            Some(ProbeFinding::Gone) => true,
            Some(ProbeFinding::Alive) => false,
            Some(ProbeFinding::Unprovable(_)) | None => state.until <= now,
        }
    }

    /// How long a raise has to wait for this session.
    pub(crate) fn wait(&self, registry: &OrphanRegistry, now: Instant) -> RaiseWait {
        let state = self.state.lock();
        let timed = RaiseWait::timed(state.until, now);
        match state.finding {
            Some(ProbeFinding::Gone) => RaiseWait::Over,
            Some(ProbeFinding::Alive) => RaiseWait::Proof,
            Some(ProbeFinding::Unprovable(_)) if self.session.identity.is_none() => timed,
            _ if state.awaits_probe(&self.upstreams.lock()) => RaiseWait::Proof,
            _ if timed == RaiseWait::Over && registry.client_probers.have_yet_to_probe(self) => {
                RaiseWait::Proof
            }
            _ if now > state.until + UNPROVEN_RETENTION => RaiseWait::Over,
            // Another login, or a later probe, may still see the session.
            Some(ProbeFinding::Unprovable(_)) | None => timed.max(RaiseWait::Unchecked),
        }
    }

    /// Explains to operators why a raise waits for this session.
    pub(crate) fn why(&self) -> String {
        let upstream = &self.session.upstream;
        match self.finding() {
            Some(ProbeFinding::Alive) => format!("an old session is still alive at {upstream}"),
            Some(ProbeFinding::Unprovable(why)) => format!("there is no proof from {upstream}: {why}"),
            Some(ProbeFinding::Gone) | None => {
                format!("{upstream} has not confirmed yet that an old session is gone")
            }
        }
    }
}

// ---- where to probe

impl OrphanedSession {
    pub(crate) fn has_home_at(&self, upstream: &str) -> bool {
        self.state.lock().search.is_home(upstream)
    }

    /// Records that a connection to this upstream has led to the session's server.
    pub(crate) fn add_home(&self, upstream: &str) {
        self.state.lock().search.add_home(upstream);
    }

    /// Whether to assume that a server at this upstream is the session's server, if that server can't identify itself.
    pub(crate) fn is_expected_at(&self, upstream: &str) -> bool {
        let search = &self.state.lock().search;
        search.is_home(upstream) || search.is_stray(&self.upstreams.lock()) && !search.is_ruled_out(upstream)
    }

    /// Whether this prover should probe for the session. Other upstreams are only tried after the session's homes.
    pub(crate) fn should_probe_at(&self, prover: &str) -> bool {
        let state = self.state.lock();
        let upstreams = self.upstreams.lock();
        let search = &state.search;
        let is_missing = !search.has_home_among(&upstreams.provers)
            || state.finding.as_ref().is_some_and(ProbeFinding::is_inconclusive);
        search.is_home(prover)
            || state.probes_requested.contains(prover)
            || is_missing && !search.is_ruled_out(prover)
    }

    /// Whether this prover has not probed for the session yet.
    pub(crate) fn is_unprobed_at(&self, prover: &str) -> bool {
        let state = self.state.lock();
        state.search.is_unprobed(prover) || state.search.is_home(prover) && state.finding.is_none()
    }

    /// Whether the gate can probe without a client at an upstream where the session may be.
    pub(crate) fn has_prover(&self) -> bool {
        let state = self.state.lock();
        let upstreams = self.upstreams.lock();
        state.search.has_home_among(&upstreams.provers) || state.search.awaits_first_probes(&upstreams)
    }

    /// Why the session was not found, if it is stray and each prover has probed for it.
    pub(crate) fn why_not_found(&self) -> Option<String> {
        let state = self.state.lock();
        let upstreams = self.upstreams.lock();
        let is_given_up = state.search.is_stray(&upstreams) && !state.search.awaits_first_probes(&upstreams);
        is_given_up.then(|| state.search.why_not_found(&upstreams))
    }

    /// Records the result of a probe at this upstream. `on_change` is called if it becomes the orphan's finding. Returns
    /// false if no wait can have changed.
    pub(crate) fn record_probe(
        &self,
        upstream: &str,
        finding: ProbeFinding,
        now: Instant,
        on_change: impl FnOnce(&ProbeFinding),
    ) -> bool {
        // Hold the lock throughout, so that no raise sees the probe as done before its finding is recorded.
        let mut state = self.state.lock();
        let upstreams = self.upstreams.lock();
        let was_awaited = state.probes_requested.remove(upstream) || state.search.is_unprobed(upstream);
        let has_changed = state.search.record(upstream, &finding, &upstreams)
            && state.record(finding, now + self.settle_after);
        if let Some(finding) = state.finding.as_ref().filter(|_| has_changed) {
            on_change(finding);
        }
        was_awaited || has_changed
    }
}

impl OrphanState {
    fn new(session: &StoreSession, finding: Option<ProbeFinding>, until: Instant) -> OrphanState {
        OrphanState {
            finding,
            times_alive: 0,
            search: ServerSearch::new(&session.upstream),
            probes_requested: BTreeSet::new(),
            has_timed_out: false,
            until,
        }
    }

    /// Records a finding, and returns false if it changes nothing. `settles_at` is `settle_after` from now.
    fn record(&mut self, finding: ProbeFinding, settles_at: Instant) -> bool {
        if self.finding == Some(ProbeFinding::Gone) {
            return false;
        }
        if self.finding == Some(ProbeFinding::Alive) {
            // If no later probe can see the session, it counts like one whose response was lost at this moment.
            self.until = self.until.max(settles_at);
        } else if finding == ProbeFinding::Alive {
            self.times_alive += 1;
        }
        self.finding.replace(finding) != self.finding
    }

    /// Whether raises wait for a prover's probe. If the session has a home, they don't wait for other upstreams, which
    /// may never answer.
    fn awaits_probe(&self, upstreams: &ProofUpstreams) -> bool {
        self.finding.is_none() && self.search.has_home_among(&upstreams.provers)
            || !self.probes_requested.is_disjoint(&upstreams.provers)
            || self.search.awaits_first_probes(upstreams)
    }
}

/// All orphaned sessions that this gate knows of. The references are weak, so an orphan ends when nothing waits for it.
#[derive(Debug, Default)]
pub(crate) struct OrphanRegistry {
    orphans: Mutex<Vec<Weak<OrphanedSession>>>,
    upstreams: Arc<Mutex<ProofUpstreams>>,
    pub(crate) client_probers: ClientProbers,
    /// Wakes the tasks that probe when there is a new orphan.
    pub(crate) orphan_added: Notify,
    count: AtomicU64,
}

impl OrphanRegistry {
    /// Registers an orphaned session. Without proof, its writes count as settled at `until`.
    pub(crate) fn open(
        &self,
        session: StoreSession,
        until: Instant,
        settle_after: Duration,
    ) -> Arc<OrphanedSession> {
        let is_unknown = session.identity.is_none();
        let finding = is_unknown.then(|| {
            ProbeFinding::Unprovable(
                "it has not said who a session is, for example because of a pooler".into(),
            )
        });
        #[cfg(fence_mistakes)]
        let finding = crate::mistakes::instead("proof-without-looking", Some(ProbeFinding::Gone), finding);
        let mut orphans = self.orphans.lock();
        let orphan = Arc::new(OrphanedSession {
            state: Mutex::new(OrphanState::new(&session, finding, until)),
            session,
            number: self.count(),
            settle_after,
            upstreams: Arc::clone(&self.upstreams),
        });
        if orphans.len() == orphans.capacity() {
            orphans.retain(|orphan| orphan.strong_count() > 0);
        }
        orphans.push(Arc::downgrade(&orphan));
        self.count.fetch_add(1, Ordering::Relaxed);
        orphan
    }

    /// How many orphans were registered so far. A later call of [`OrphanRegistry::unresolved`] includes all of them that
    /// are still unresolved.
    #[inline]
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// The orphans whose finding a probe could still change.
    pub(crate) fn unresolved(&self) -> Vec<Arc<OrphanedSession>> {
        let mut all = self.orphans.lock();
        all.retain(|orphan| orphan.strong_count() > 0);
        let is_open = |orphan: &Arc<OrphanedSession>| {
            orphan.session.identity.is_some() && orphan.finding() != Some(ProbeFinding::Gone)
        };
        all.iter().filter_map(Weak::upgrade).filter(is_open).collect()
    }

    /// Makes raises wait for one more probe at this upstream, because a new lock holder has come. It applies to stray
    /// orphans and to those with a home there, but only if their timed wait is over or could end before that probe. The
    /// caller has to notify [`OrphanRegistry::orphan_added`].
    pub(crate) fn request_probe(&self, upstream: &str) {
        let soon = Instant::now() + PROBE_DELAY_USUAL;
        for orphan in self.unresolved() {
            let is_open = orphan.wait(self, soon) != RaiseWait::Over;
            let mut state = orphan.state.lock();
            let is_due = is_open && state.until <= soon && state.finding != Some(ProbeFinding::Alive);
            if is_due && (state.search.is_home(upstream) || state.search.is_stray(&self.upstreams.lock())) {
                state.probes_requested.insert(upstream.to_owned());
                // Regular probes skip an upstream that has led to another server. But its DNS name or its primary may
                // have changed since, so wake the probing tasks.
                if state.search.is_ruled_out(upstream) {
                    self.orphan_added.notify_waiters();
                }
            }
        }
    }

    pub(crate) fn has_prover(&self, upstream: &str) -> bool {
        self.upstreams.lock().provers.contains(upstream)
    }

    pub(crate) fn upstreams(&self) -> ProofUpstreams {
        self.upstreams.lock().clone()
    }

    pub(crate) fn set_upstreams(&self, upstreams: ProofUpstreams) {
        *self.upstreams.lock() = upstreams;
    }
}

/// A probe usually follows the arrival of a new holder within this time.
const PROBE_DELAY_USUAL: Duration = Duration::from_millis(500);
/// How long an orphan without proof is kept after its wait is over.
const UNPROVEN_RETENTION: Duration = Duration::from_secs(3600);
