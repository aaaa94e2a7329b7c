//! Schedules the probes for *orphans*: old sessions at a store whose writes may still take effect. A new lock holder
//! waits until a probe finds them gone, or else for `settle_after`. A *prover* is a listener's gate that can make such
//! probes. A new orphan is probed at once, and the others again after a growing pause.
//!
//! Each backend has at most two probes running. One is for the sessions that were recorded under its own URL. The
//! other is for those of other URLs, which may lead to the same server. No probe delays another.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::{Id, JoinSet};

use crate::base::backoff::Backoff;
use crate::decide::proof::{OrphanedSession, ProbeFinding, RaiseWait};
use crate::gate::{AnyGate, PROOF_MAX};
use crate::marks::keeper::Keeper;

/// The gates that can probe without a client's login, by the URLs of their backends.
pub(super) type ProversByUpstream = HashMap<String, Vec<Arc<dyn AnyGate>>>;

/// The schedules and the running probes. Dropping it ends the probes.
#[derive(Default)]
pub(super) struct OrphanPoller {
    schedules: HashMap<ProbeScope, ProbeSchedule>,
    probes: JoinSet<Vec<ProbeFinding>>,
    /// The URLs that the log has warned of, because they have orphans but belong to no configured backend. A URL stays
    /// here while it has orphans.
    logged_unknown_urls: HashSet<Arc<str>>,
}

/// The scope of a schedule: one backend, and either its own sessions or those of other URLs.
#[derive(Clone, PartialEq, Eq, Hash)]
struct ProbeScope {
    upstream: String,
    /// True for the backend's own sessions: see [`OrphanedSession::has_home_at`].
    is_own_url: bool,
}

/// The timing of the probes in one scope. It exists as long as the scope has orphans.
struct ProbeSchedule {
    probe: Option<RunningProbe>,
    /// When the last probe for all orphans has ended.
    probed_at: Instant,
    pause: Duration,
    /// `pause` with jitter added, because all gates probe for the same sessions.
    wait: Duration,
    /// Something has changed since the last probe began, for example a client has brought a login.
    is_hurried: bool,
    /// The findings that have been logged already.
    logged: Vec<ProbeFinding>,
}

struct RunningProbe {
    task: Id,
    keeper: Arc<Keeper>,
    orphans: Vec<Arc<OrphanedSession>>,
    /// False if the probe is only for the scope's new orphans.
    covers_all: bool,
}

impl OrphanPoller {
    /// Begins the probes that are due. Returns when the next one is due.
    pub(super) fn begin_probes(&mut self, keeper: &Arc<Keeper>, provers: &ProversByUpstream) -> Instant {
        let registry = keeper.orphans();
        let now = Instant::now();
        let mut open = registry.unresolved();
        open.retain(|orphan| orphan.wait(registry, now) != RaiseWait::Over);
        self.report_orphans_without_prover(keeper, provers, &open);
        self.report_orphans_without_backend(keeper, &open);
        let scopes = scopes(&open, provers);
        self.schedules
            .retain(|scope, schedule| schedule.probe.is_some() || scopes.contains_key(scope));
        let mut next = now + PAUSE_MAX;
        for (scope, mut orphans) in scopes {
            let gates = &provers[&scope.upstream];
            let is_new = |orphan: &Arc<OrphanedSession>| orphan.is_unprobed_at(&scope.upstream);
            let schedule = self
                .schedules
                .entry(scope.clone())
                .or_insert_with(ProbeSchedule::new);
            if schedule.probe.is_some() {
                continue;
            }
            let covers_all = schedule.due() <= now;
            orphans.retain(|orphan| covers_all || is_new(orphan));
            if orphans.is_empty() {
                next = next.min(schedule.due());
                continue;
            }
            if orphans.iter().any(is_new) {
                schedule.pause = Duration::ZERO;
                schedule.wait = Duration::ZERO;
            }
            schedule.is_hurried &= !covers_all;
            schedule.probe = Some(RunningProbe {
                task: self.probes.spawn(probe(gates.clone(), orphans.clone())).id(),
                keeper: Arc::clone(keeper),
                orphans,
                covers_all,
            });
        }
        next
    }

    /// Reports live orphans as unprovable if a reload has removed their backend's last prover. Otherwise a new lock
    /// holder would wait forever for a session that was seen alive before the reload.
    fn report_orphans_without_prover(
        &self,
        keeper: &Arc<Keeper>,
        provers: &ProversByUpstream,
        open: &[Arc<OrphanedSession>],
    ) {
        let upstreams = self.schedules.keys().map(|scope| &scope.upstream);
        for upstream in upstreams.filter(|upstream| !provers.contains_key(*upstream)) {
            let finding = ProbeFinding::Unprovable("no listener can ask it since the reload".into());
            let is_abandoned = |orphan: &&Arc<OrphanedSession>| {
                orphan.has_home_at(upstream) && orphan.finding() == Some(ProbeFinding::Alive)
            };
            let abandoned = open.iter().filter(is_abandoned);
            keeper.report_probe(
                upstream,
                abandoned.map(|orphan| (Arc::clone(orphan), finding.clone())),
            );
        }
    }

    /// Reports orphans as unprovable if their server is none of the configured backends. New lock holders then wait
    /// for `settle_after`.
    fn report_orphans_without_backend(&mut self, keeper: &Arc<Keeper>, open: &[Arc<OrphanedSession>]) {
        let mut findings = Vec::new();
        let mut strays = HashSet::new();
        for orphan in open {
            let Some(why) = orphan.why_not_found() else {
                continue;
            };
            let url = &orphan.session.upstream;
            let is_new = orphan.finding().is_none() || !self.logged_unknown_urls.contains(url);
            if is_new && strays.insert(Arc::clone(url)) {
                warn_of_no_proof(url, &why);
            }
            if matches!(orphan.finding(), None | Some(ProbeFinding::Alive)) {
                findings.push((Arc::clone(orphan), ProbeFinding::Unprovable(why.into())));
            }
        }
        self.logged_unknown_urls
            .retain(|url| open.iter().any(|orphan| orphan.session.upstream == *url));
        self.logged_unknown_urls.extend(strays);
        keeper.report(findings);
    }

    /// Shortens the pauses before the next probes.
    pub(super) fn hurry(&mut self) {
        self.schedules
            .values_mut()
            .for_each(|schedule| schedule.is_hurried = true);
    }

    /// Waits for the end of a probe, and reports its findings. Cancelling this future loses nothing.
    pub(super) async fn finish_next_probe(&mut self) {
        let (task, mut findings) = match self.probes.join_next_with_id().await {
            Some(Ok(ended)) => ended,
            Some(Err(error)) => (error.id(), Vec::new()),
            None => return std::future::pending().await,
        };
        for (scope, schedule) in &mut self.schedules {
            if let Some(probe) = schedule.probe.take_if(|probe| probe.task == task) {
                let failed = ProbeFinding::Unprovable("the look at it has failed; this is a bug".into());
                findings.resize(probe.orphans.len(), failed);
                schedule.record_findings(scope, &findings, probe.covers_all);
                return probe
                    .keeper
                    .report_probe(&scope.upstream, probe.orphans.into_iter().zip(findings));
            }
        }
    }
}

impl ProbeSchedule {
    fn new() -> ProbeSchedule {
        ProbeSchedule {
            probe: None,
            probed_at: Instant::now(),
            pause: Duration::ZERO,
            wait: Duration::ZERO,
            is_hurried: false,
            logged: Vec::new(),
        }
    }

    fn due(&self) -> Instant {
        match self.is_hurried {
            true => self.probed_at + self.wait.min(HURRIED_PAUSE),
            false => self.probed_at + self.wait,
        }
    }

    fn record_findings(&mut self, scope: &ProbeScope, findings: &[ProbeFinding], covers_all: bool) {
        let backend = &*scope.upstream;
        let has_alive = findings.contains(&ProbeFinding::Alive);
        self.pause = match has_alive {
            true => (self.pause * 2).clamp(PAUSE_MIN, ALIVE_PAUSE_MAX),
            false => (self.pause * 2).clamp(HURRIED_PAUSE, PAUSE_MAX),
        };
        self.wait = Backoff::jittered(self.pause);
        if covers_all {
            self.probed_at = Instant::now();
        }
        let sessions = findings
            .iter()
            .filter(|finding| **finding == ProbeFinding::Gone)
            .count();
        if sessions > 0 {
            tracing::info!(
                backend,
                sessions,
                "the store confirms that old sessions are gone: no raise waits for them"
            );
        }
        for finding in findings {
            if self.logged.contains(finding) || self.logged.len() == LOGGED_MAX {
                continue;
            }
            match finding {
                // Warn only once the pause has reached its maximum, because a session often needs a moment to end.
                ProbeFinding::Alive if self.pause == ALIVE_PAUSE_MAX => tracing::warn!(
                    backend,
                    "an old session is still alive at the store: new holders wait until it has ended"
                ),
                ProbeFinding::Unprovable(why) if scope.is_own_url || !finding.is_inconclusive() => {
                    warn_of_no_proof(backend, &why.to_string())
                }
                ProbeFinding::Alive | ProbeFinding::Gone | ProbeFinding::Unprovable(_) => continue,
            }
            self.logged.push(finding.clone());
        }
    }
}

fn warn_of_no_proof(backend: &str, why: &str) {
    tracing::warn!(
        backend,
        why,
        "there is no proof that old sessions are gone: new holders wait for settle_after"
    );
}

/// Groups the orphans by the scopes in which they have to be probed.
fn scopes(
    open: &[Arc<OrphanedSession>],
    provers: &ProversByUpstream,
) -> HashMap<ProbeScope, Vec<Arc<OrphanedSession>>> {
    let mut scopes = HashMap::new();
    for upstream in provers.keys() {
        let sought = open
            .iter()
            .filter(|orphan| orphan.should_probe_at(upstream))
            .cloned();
        let (own, others): (Vec<_>, _) = sought.partition(|orphan| orphan.has_home_at(upstream));
        for (is_own_url, orphans) in [(true, own), (false, others)] {
            if !orphans.is_empty() {
                let upstream = upstream.clone();
                scopes.insert(ProbeScope { upstream, is_own_url }, orphans);
            }
        }
    }
    scopes
}

/// Probes through the gates one after the other. Each gate gets the orphans that the earlier ones could not decide,
/// because listeners can have different users.
async fn probe(gates: Vec<Arc<dyn AnyGate>>, orphans: Vec<Arc<OrphanedSession>>) -> Vec<ProbeFinding> {
    let mut findings = vec![ProbeFinding::Unprovable("it doesn't answer".into()); orphans.len()];
    let probing = async {
        for gate in gates {
            let is_open = |at: &usize| matches!(findings[*at], ProbeFinding::Unprovable(_));
            let indexes: Vec<usize> = (0..orphans.len()).filter(is_open).collect();
            if indexes.is_empty() {
                break;
            }
            let open: Vec<_> = indexes.iter().map(|at| Arc::clone(&orphans[*at])).collect();
            for (at, finding) in indexes.into_iter().zip(gate.prove(&open).await) {
                findings[at] = finding;
            }
        }
    };
    let _late = tokio::time::timeout(PROOF_MAX, probing).await;
    findings
}

const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The longest pause after [`OrphanPoller::hurry`]. It is also the shortest pause if no orphan was found alive.
const HURRIED_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause while an orphan is found alive.
const ALIVE_PAUSE_MAX: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How many different findings one schedule logs at most.
const LOGGED_MAX: usize = 8;
