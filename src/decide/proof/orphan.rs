//! Sessions whose writes may still take effect, and what was last seen of them.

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

/// What a look at the store has shown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeFinding {
    /// The server that had the session says that it is gone.
    Gone,
    /// The session is still there. Raises wait until there is another finding.
    Alive,
    /// Nothing can be said, for this reason. Raises wait for `settle_after`.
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
    /// The session's end was not seen. Another user of the store may see more.
    #[error("{0}")]
    Unseen(Arc<str>),
    /// The server that was asked is not the session's.
    #[error("{0}")]
    Elsewhere(&'static str),
}

impl<T: Into<Arc<str>>> From<T> for NoProofReason {
    fn from(why: T) -> NoProofReason {
        NoProofReason::Unseen(why.into())
    }
}

impl ProbeFinding {
    /// The values of the label `finding`.
    pub(crate) const LABELS: [&str; 3] = ["gone", "alive", "unprovable"];

    /// Whether another user or another server may know more.
    pub(crate) fn is_inconclusive(&self) -> bool {
        matches!(
            self,
            ProbeFinding::Unprovable(NoProofReason::Unseen(_) | NoProofReason::Elsewhere(_))
        )
    }

    /// Takes the finding from another server, if that says more.
    pub(crate) fn improve(&mut self, other: ProbeFinding) {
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
    /// Not at all.
    Over,
    /// The time is over, but a session was never seen to end.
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

/// One session in question.
#[derive(Debug)]
pub struct OrphanedSession {
    pub(crate) session: StoreSession,
    /// No other case of its registry has it.
    pub(super) number: u64,
    settle_after: Duration,
    state: Mutex<OrphanState>,
    /// Those of its registry. They are locked after `state`.
    upstreams: Arc<Mutex<ProofUpstreams>>,
}

// It was released with this trait. The upstreams are only ever replaced as a whole.
impl std::panic::UnwindSafe for OrphanedSession {}

#[derive(Debug)]
struct OrphanState {
    finding: Option<ProbeFinding>,
    /// See [`LocalProbeState::times_alive`].
    times_alive: u64,
    search: ServerSearch,
    /// Raises wait for one more look at these upstreams.
    probes_requested: BTreeSet<String>,
    /// See [`OrphanedSession::is_first_timeout`].
    has_timed_out: bool,
    /// The end of the wait without proof.
    until: Instant,
}

impl OrphanedSession {
    /// A case that no raise waits for.
    pub(crate) fn unregistered(session: StoreSession) -> Arc<OrphanedSession> {
        Arc::new(OrphanedSession {
            state: Mutex::new(OrphanState::new(&session, None, Instant::now())),
            session,
            number: 0,
            settle_after: Duration::ZERO,
            upstreams: Arc::default(),
        })
    }

    /// The latest finding. `None` if nobody has looked.
    pub(crate) fn finding(&self) -> Option<ProbeFinding> {
        self.state.lock().finding.clone()
    }

    /// The findings, as far as other gates hear of them.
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

    /// Takes a finding. False if it is no news.
    pub(crate) fn record(&self, finding: ProbeFinding, now: Instant) -> bool {
        self.state.lock().record(finding, now + self.settle_after)
    }

    /// True only once, if the time is over and the case has no finding. Nothing has told the operator of it then.
    pub(crate) fn is_first_timeout(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        state.finding.is_none() && state.until <= now && !std::mem::replace(&mut state.has_timed_out, true)
    }

    /// Whether the session is gone, or its time is over and it is not seen alive. A crash doesn't begin that time again.
    pub(crate) fn has_settled(&self, now: Instant) -> bool {
        let state = self.state.lock();
        match state.finding {
            Some(ProbeFinding::Gone) => true,
            Some(ProbeFinding::Alive) => false,
            Some(ProbeFinding::Unprovable(_)) | None => state.until <= now,
        }
    }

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
            _ if now > state.until + UNCHECKED_MAX => RaiseWait::Over,
            // Another login, or a later look, may still see the session.
            Some(ProbeFinding::Unprovable(_)) | None => timed.max(RaiseWait::Unchecked),
        }
    }

    /// Why a raise waits for this session, for people.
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

// ---- where to look; `search.rs` explains the words

impl OrphanedSession {
    pub(crate) fn is_at_home(&self, upstream: &str) -> bool {
        self.state.lock().search.is_home(upstream)
    }

    /// A connection to this upstream has led to the session's server.
    pub(crate) fn add_home(&self, upstream: &str) {
        self.state.lock().search.add_home(upstream);
    }

    /// Whether a server there that can't say who it is has to count as the session's.
    pub(crate) fn is_expected_at(&self, upstream: &str) -> bool {
        let search = &self.state.lock().search;
        search.is_home(upstream) || search.is_stray(&self.upstreams.lock()) && !search.is_ruled_out(upstream)
    }

    /// Whether this prover is to look for the session. The homes have the first look.
    pub(crate) fn is_sought_at(&self, prover: &str) -> bool {
        let (state, upstreams) = (self.state.lock(), self.upstreams.lock());
        let search = &state.search;
        let is_missing = !search.has_home_among(&upstreams.provers)
            || state.finding.as_ref().is_some_and(ProbeFinding::is_inconclusive);
        search.is_home(prover)
            || state.probes_requested.contains(prover)
            || is_missing && !search.is_ruled_out(prover)
    }

    /// Whether this prover's look would be its first.
    pub(crate) fn is_new_at(&self, prover: &str) -> bool {
        let state = self.state.lock();
        state.search.is_unprobed(prover) || state.search.is_home(prover) && state.finding.is_none()
    }

    /// Whether the gate looks for the session where it may be, without a client.
    pub(crate) fn has_prover(&self) -> bool {
        let (state, upstreams) = (self.state.lock(), self.upstreams.lock());
        state.search.has_home_among(&upstreams.provers) || state.search.is_pending(&upstreams)
    }

    /// The reason, if the session is stray and each prover has looked for it.
    pub(crate) fn why_not_found(&self) -> Option<String> {
        let (state, upstreams) = (self.state.lock(), self.upstreams.lock());
        let is_given_up = state.search.is_stray(&upstreams) && !state.search.is_pending(&upstreams);
        is_given_up.then(|| state.search.why_not_found(&upstreams))
    }

    /// Takes the result of a look at this upstream. `on_change` is called if it becomes the case's finding. False if no wait
    /// can have changed.
    pub(crate) fn record_probe(
        &self,
        upstream: &str,
        finding: ProbeFinding,
        now: Instant,
        on_change: impl FnOnce(&ProbeFinding),
    ) -> bool {
        // One lock for all, so that no raise sees the look without its finding.
        let (mut state, upstreams) = (self.state.lock(), self.upstreams.lock());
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

    /// `settles_at` is `settle_after` from now. False if the finding is no news.
    fn record(&mut self, finding: ProbeFinding, settles_at: Instant) -> bool {
        if self.finding == Some(ProbeFinding::Gone) {
            return false;
        }
        if self.finding == Some(ProbeFinding::Alive) {
            // If the session gets out of sight, it is like one whose answer was lost at that moment.
            self.until = self.until.max(settles_at);
        } else if finding == ProbeFinding::Alive {
            self.times_alive += 1;
        }
        self.finding.replace(finding) != self.finding
    }

    /// Whether raises wait for a prover's look. A session with a home doesn't wait for other upstreams, which may be silent.
    fn awaits_probe(&self, upstreams: &ProofUpstreams) -> bool {
        self.finding.is_none() && self.search.has_home_among(&upstreams.provers)
            || !self.probes_requested.is_disjoint(&upstreams.provers)
            || self.search.is_pending(upstreams)
    }
}

/// All cases of one keeper. A case ends when nothing waits for it any more.
#[derive(Debug, Default)]
pub(crate) struct OrphanRegistry {
    orphans: Mutex<Vec<Weak<OrphanedSession>>>,
    upstreams: Arc<Mutex<ProofUpstreams>>,
    pub(crate) client_probers: ClientProbers,
    /// Told of each new case.
    pub(crate) opened: Notify,
    count: AtomicU64,
}

impl OrphanRegistry {
    /// Opens a case. Without proof, its writes count as settled at `until`.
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

    /// How many cases have opened so far. A later call of [`OrphanRegistry::unresolved`] has those of them that are still open.
    #[inline]
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// The cases that a look at the store could still change.
    pub(crate) fn unresolved(&self) -> Vec<Arc<OrphanedSession>> {
        let mut all = self.orphans.lock();
        all.retain(|orphan| orphan.strong_count() > 0);
        let is_open = |orphan: &Arc<OrphanedSession>| {
            orphan.session.identity.is_some() && orphan.finding() != Some(ProbeFinding::Gone)
        };
        all.iter().filter_map(Weak::upgrade).filter(is_open).collect()
    }

    /// A new holder has come. Its raise waits for one more look at this upstream, for its sessions and the stray ones
    /// whose time is over, or could end before that look. The caller tells [`OrphanRegistry::opened`].
    pub(crate) fn request_probe(&self, upstream: &str) {
        let soon = Instant::now() + PROBE_DELAY_USUAL;
        for orphan in self.unresolved() {
            let is_open = orphan.wait(self, soon) != RaiseWait::Over;
            let mut state = orphan.state.lock();
            let is_due = is_open && state.until <= soon && state.finding != Some(ProbeFinding::Alive);
            if is_due && (state.search.is_home(upstream) || state.search.is_stray(&self.upstreams.lock())) {
                state.probes_requested.insert(upstream.to_owned());
                // No regular look comes there. But its name or its primary may have moved.
                if state.search.is_ruled_out(upstream) {
                    self.opened.notify_waiters();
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

/// Within this time, a look follows the arrival of a new holder.
const PROBE_DELAY_USUAL: Duration = Duration::from_millis(500);
/// How long after its time a case stays open.
const UNCHECKED_MAX: Duration = Duration::from_secs(3600);
