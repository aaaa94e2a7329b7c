//! When each upstream is asked about its open cases: at once about a new one, and again after a growing pause about
//! the others. An upstream has one look at a time for its own sessions, and one for those of other URLs. No look holds up another.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::{Id, JoinSet};

use crate::base::pause::Pause;
use crate::decide::proof::{Case, Finding, Wait};
use crate::gate::{AnyGate, PROOF_MAX};
use crate::marks::keeper::Keeper;

/// The gates that can look without a client, by their upstreams.
pub(super) type Provers = HashMap<String, Vec<Arc<dyn AnyGate>>>;

/// Dropping it ends the looks.
#[derive(Default)]
pub(super) struct Poller {
    rounds: HashMap<Subject, Round>,
    looks: JoinSet<Vec<Finding>>,
    /// The URLs of stray sessions that the log has named since the cases have opened.
    logged_strays: HashSet<Arc<str>>,
}

/// What a round is about.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Subject {
    upstream: String,
    /// See [`Case::is_at_home`].
    is_home: bool,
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
        let mut open = registry.unresolved();
        open.retain(|case| case.wait(registry, now) != Wait::Over);
        self.abandon(keeper, provers, &open);
        self.report_strays(keeper, &open);
        let subjects = subjects(&open, provers);
        self.rounds
            .retain(|subject, round| round.look.is_some() || subjects.contains_key(subject));
        let mut next = now + PAUSE_MAX;
        for (subject, mut cases) in subjects {
            let gates = &provers[&subject.upstream];
            let is_new = |case: &Arc<Case>| case.is_new_at(&subject.upstream);
            let round = self.rounds.entry(subject.clone()).or_insert_with(Round::new);
            if round.look.is_some() {
                continue;
            }
            let is_of_all = round.due() <= now;
            cases.retain(|case| is_of_all || is_new(case));
            if cases.is_empty() {
                next = next.min(round.due());
                continue;
            }
            if cases.iter().any(is_new) {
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

    /// Without this, a session that was seen alive before a reload would be waited for without end.
    fn abandon(&self, keeper: &Arc<Keeper>, provers: &Provers, open: &[Arc<Case>]) {
        let upstreams = self.rounds.keys().map(|subject| &subject.upstream);
        for upstream in upstreams.filter(|upstream| !provers.contains_key(*upstream)) {
            let finding = Finding::Unprovable("no listener can ask it since the reload".into());
            let is_abandoned =
                |case: &&Arc<Case>| case.is_at_home(upstream) && case.finding() == Some(Finding::Alive);
            let abandoned = open.iter().filter(is_abandoned);
            keeper.report_look(
                upstream,
                abandoned.map(|case| (Arc::clone(case), finding.clone())),
            );
        }
    }

    /// Leaves the sessions to the time whose server no upstream has turned out to be.
    fn report_strays(&mut self, keeper: &Arc<Keeper>, open: &[Arc<Case>]) {
        let (mut findings, mut strays) = (Vec::new(), HashSet::new());
        for case in open {
            let Some(why) = case.why_not_found() else { continue };
            let url = &case.session.upstream;
            let is_new = case.finding().is_none() || !self.logged_strays.contains(url);
            if is_new && strays.insert(Arc::clone(url)) {
                warn_of_no_proof(url, &why);
            }
            if matches!(case.finding(), None | Some(Finding::Alive)) {
                findings.push((Arc::clone(case), Finding::Unprovable(why.into())));
            }
        }
        self.logged_strays
            .retain(|url| open.iter().any(|case| case.session.upstream == *url));
        self.logged_strays.extend(strays);
        keeper.report(findings);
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
        for (subject, round) in &mut self.rounds {
            if let Some(look) = round.look.take_if(|look| look.task == task) {
                let failed = Finding::Unprovable("the look at it has failed; this is a bug".into());
                findings.resize(look.cases.len(), failed);
                round.note(subject, &findings, look.is_of_all);
                return look
                    .keeper
                    .report_look(&subject.upstream, look.cases.into_iter().zip(findings));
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

    fn note(&mut self, subject: &Subject, findings: &[Finding], is_of_all: bool) {
        let backend = &*subject.upstream;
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
                "the store confirms that old sessions are gone: no raise waits for them"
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
                    "an old session is still alive at the store: new holders wait until it has ended"
                ),
                Finding::Unprovable(why) if subject.is_home || !finding.is_unseen() => {
                    warn_of_no_proof(backend, &why.to_string())
                }
                Finding::Alive | Finding::Gone | Finding::Unprovable(_) => continue,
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

/// The cases that each prover is to look for.
fn subjects(open: &[Arc<Case>], provers: &Provers) -> HashMap<Subject, Vec<Arc<Case>>> {
    let mut subjects = HashMap::new();
    for upstream in provers.keys() {
        let sought = open.iter().filter(|case| case.is_sought_at(upstream)).cloned();
        let (own, others): (Vec<_>, _) = sought.partition(|case| case.is_at_home(upstream));
        for (is_home, cases) in [(true, own), (false, others)] {
            if !cases.is_empty() {
                let upstream = upstream.clone();
                subjects.insert(Subject { upstream, is_home }, cases);
            }
        }
    }
    subjects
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
