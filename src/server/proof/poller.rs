//! When each upstream is asked about its open cases: at once about a new one, and again after a growing pause about
//! the others. An upstream has one look at a time, and holds up no other upstream.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::{Id, JoinSet};

use crate::base::pause::Pause;
use crate::decide::proof::{Case, Finding, Wait};
use crate::gate::{AnyGate, PROOF_MAX};
use crate::marks::keeper::Keeper;

/// Each configured upstream, with those of its gates that can look without a client.
pub(super) type Provers = HashMap<String, Vec<Arc<dyn AnyGate>>>;

/// Dropping it ends the looks.
#[derive(Default)]
pub(super) struct Poller {
    rounds: HashMap<String, Round>,
    looks: JoinSet<Vec<Finding>>,
}

/// The looks at one upstream, for as long as it has open cases.
struct Round {
    look: Option<Look>,
    /// When the last look at all cases has ended.
    looked_at: Instant,
    pause: Duration,
    /// The pause with jitter, because all gates look at the same sessions.
    wait: Duration,
    /// Something has changed since the last look began, for example a client has brought a login.
    is_hurried: bool,
    /// The findings that the log has already.
    logged: Vec<Finding>,
}

struct Look {
    task: Id,
    keeper: Arc<Keeper>,
    cases: Vec<Arc<Case>>,
    is_of_all: bool,
}

impl Poller {
    /// Begins the looks that are due. Returns when the next one is.
    pub(super) fn begin_looks(&mut self, keeper: &Arc<Keeper>, provers: &Provers) -> Instant {
        let (registry, now) = (keeper.cases(), Instant::now());
        let mut open: HashMap<String, Vec<Arc<Case>>> = HashMap::new();
        for case in registry.unresolved() {
            if case.wait(registry, now) != Wait::Over {
                open.entry(case.session.upstream.to_string())
                    .or_default()
                    .push(case);
            }
        }
        self.rounds
            .retain(|upstream, round| round.look.is_some() || open.contains_key(upstream));
        let mut next = now + PAUSE_MAX;
        for (upstream, mut cases) in open {
            let Some(gates) = provers.get(&upstream).filter(|gates| !gates.is_empty()) else {
                // Without this, a session that was seen alive before a reload would be waited for without end.
                if !provers.contains_key(&upstream) || self.rounds.contains_key(&upstream) {
                    self.abandon(keeper, &upstream, cases);
                }
                continue;
            };
            let round = self.rounds.entry(upstream).or_insert_with(Round::new);
            if round.look.is_some() {
                continue;
            }
            let is_of_all = round.due() <= now;
            cases.retain(|case| is_of_all || case.finding().is_none());
            if cases.is_empty() {
                next = next.min(round.due());
                continue;
            }
            if cases.iter().any(|case| case.finding().is_none()) {
                (round.pause, round.wait) = (Duration::ZERO, Duration::ZERO);
            }
            round.is_hurried &= !is_of_all;
            round.look = Some(Look {
                task: self.looks.spawn(look(gates.clone(), cases.clone())).id(),
                keeper: Arc::clone(keeper),
                cases,
                is_of_all,
            });
        }
        next
    }

    fn abandon(&mut self, keeper: &Arc<Keeper>, upstream: &str, cases: Vec<Arc<Case>>) {
        if self
            .rounds
            .get(upstream)
            .is_some_and(|round| round.look.is_none())
        {
            self.rounds.remove(upstream);
        }
        let finding = Finding::Unprovable("no listener can ask it since the reload".into());
        let alive = cases
            .into_iter()
            .filter(|case| case.finding() == Some(Finding::Alive));
        keeper.report(alive.map(|case| (case, finding.clone())));
    }

    /// Shortens the pauses that run now.
    pub(super) fn hurry(&mut self) {
        self.rounds.values_mut().for_each(|round| round.is_hurried = true);
    }

    /// Waits for the end of a look, and reports its findings. If it is dropped before, nothing is lost.
    pub(super) async fn end_look(&mut self) {
        let (task, mut findings) = match self.looks.join_next_with_id().await {
            Some(Ok(ended)) => ended,
            Some(Err(error)) => (error.id(), Vec::new()),
            None => return std::future::pending().await,
        };
        for (upstream, round) in &mut self.rounds {
            if let Some(look) = round.look.take_if(|look| look.task == task) {
                let failed = Finding::Unprovable("the look at it has failed; this is a bug".into());
                findings.resize(look.cases.len(), failed);
                round.note(upstream, &findings, look.is_of_all);
                return look.keeper.report(look.cases.into_iter().zip(findings));
            }
        }
    }
}

impl Round {
    fn new() -> Round {
        Round {
            look: None,
            looked_at: Instant::now(),
            pause: Duration::ZERO,
            wait: Duration::ZERO,
            is_hurried: false,
            logged: Vec::new(),
        }
    }

    fn due(&self) -> Instant {
        match self.is_hurried {
            true => self.looked_at + self.wait.min(HURRIED_PAUSE),
            false => self.looked_at + self.wait,
        }
    }

    fn note(&mut self, backend: &str, findings: &[Finding], is_of_all: bool) {
        let has_alive = findings.contains(&Finding::Alive);
        self.pause = match has_alive {
            true => (self.pause * 2).clamp(PAUSE_MIN, ALIVE_PAUSE_MAX),
            false => (self.pause * 2).clamp(HURRIED_PAUSE, PAUSE_MAX),
        };
        self.wait = Pause::jittered(self.pause);
        if is_of_all {
            self.looked_at = Instant::now();
        }
        let sessions = findings
            .iter()
            .filter(|finding| **finding == Finding::Gone)
            .count();
        if sessions > 0 {
            tracing::info!(
                backend,
                sessions,
                "the backend confirms that old sessions are gone: no raise waits for them"
            );
        }
        for finding in findings {
            if self.logged.contains(finding) || self.logged.len() == LOGGED_MAX {
                continue;
            }
            match finding {
                // A session often needs a moment to end.
                Finding::Alive if self.pause == ALIVE_PAUSE_MAX => tracing::warn!(
                    backend,
                    "an old session is still alive at the backend: new holders wait until it has ended"
                ),
                Finding::Unprovable(why) => tracing::warn!(
                    backend,
                    why = why.to_string(),
                    "there is no proof that old sessions are gone: new holders wait for settle_after"
                ),
                Finding::Alive | Finding::Gone => continue,
            }
            self.logged.push(finding.clone());
        }
    }
}

/// Each gate gets the cases that those before it can't say anything about: listeners can have different users.
async fn look(gates: Vec<Arc<dyn AnyGate>>, cases: Vec<Arc<Case>>) -> Vec<Finding> {
    let mut findings = vec![Finding::Unprovable("it doesn't answer".into()); cases.len()];
    let asking = async {
        for gate in gates {
            let is_open = |at: &usize| matches!(findings[*at], Finding::Unprovable(_));
            let places: Vec<usize> = (0..cases.len()).filter(is_open).collect();
            if places.is_empty() {
                break;
            }
            let open: Vec<_> = places.iter().map(|at| Arc::clone(&cases[*at])).collect();
            for (at, finding) in places.into_iter().zip(gate.prove(&open).await) {
                findings[at] = finding;
            }
        }
    };
    let _late = tokio::time::timeout(PROOF_MAX, asking).await;
    findings
}

const PAUSE_MIN: Duration = Duration::from_millis(10);
const HURRIED_PAUSE: Duration = Duration::from_millis(100);
const ALIVE_PAUSE_MAX: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A round logs no more different findings.
const LOGGED_MAX: usize = 8;
