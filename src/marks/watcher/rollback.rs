//! Detects that a lock service's tokens went back, as after a restore from a backup. New holders are then refused as
//! stale, until an operator resets the marks (each resource's highest token). Nothing here changes a mark.
//!
//! The symptom is a mark above the service's *ceiling* (the bound of all tokens that it has issued), or above the token
//! of its lock's latest holder. A refused request, or an event in the watch of the locks, only makes a mark a
//! *suspect*. A new request to the service decides whether it is too high.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::WatchedService;
use super::reset_plan::lowest_mark_refusing;
use crate::base::Token;
use crate::base::backoff::Backoff;
use crate::locks::{LockObserver, LockState};
use crate::marks::keeper::{CurrentKeeper, Keeper};
use crate::observe::events::RaiseSource;

/// What is known so far about a possible rollback of one service.
#[derive(Debug, Default)]
pub(super) struct RollbackEvidence {
    suspects: BTreeMap<String, SuspectMark>,
    /// The highest token that the service was seen to reach. `None` until all marks were compared.
    peak: Option<Token>,
    /// The service's ceiling, while its tokens are known to have gone back.
    ceiling: Option<Token>,
}

#[derive(Clone, Copy, Debug, Default)]
struct SuspectMark {
    /// A token that was below the mark.
    token: Option<Token>,
    /// The mark that was too high in the latest checks, and the number of these checks.
    found: Option<(Token, u8)>,
}

impl SuspectMark {
    /// How many checks in a row have found this mark too high. Once `CHECKS_NEEDED` checks have done so, the result
    /// also holds for a higher mark. That matters because the mark can still rise: through an old holder's request, or
    /// because the watch sees that holder's end late.
    fn checks_too_high(self, mark: Token) -> u8 {
        match self.found {
            Some((found, CHECKS_NEEDED)) if found <= mark => CHECKS_NEEDED,
            Some((found, checks)) if found == mark => checks,
            _ => 0,
        }
    }
}

impl RollbackEvidence {
    /// Records that the service has issued this token.
    pub(super) fn record_issued(&mut self, token: Token) {
        self.peak = self.peak.map(|peak| peak.max(token));
    }

    /// Records a token below `highest`, which is a mark, or a floor that has replaced deleted marks. Returns whether
    /// `highest` is known to be too high.
    pub(super) fn record_stale(&mut self, resource: &str, token: Token, highest: Token) -> bool {
        if self.suspects.len() < SUSPECTS_MAX && !self.suspects.contains_key(resource) {
            self.suspects.insert(resource.to_owned(), SuspectMark::default());
        }
        let checks = self.suspects.get_mut(resource).map(|suspect| {
            suspect.token = Some(token);
            suspect.checks_too_high(highest)
        });
        checks == Some(CHECKS_NEEDED) || self.ceiling.is_some_and(|ceiling| ceiling < highest)
    }
}

/// Checks once a second while this gate may admit writes, until the task is dropped.
pub(super) async fn run(service: Arc<WatchedService>, current_keeper: Arc<CurrentKeeper>) {
    let mut observer = None;
    let mut went_back = false;
    let mut retry = Backoff::new(PAUSE, RETRY_MAX);
    loop {
        let keeper = current_keeper.get();
        let mut outcome = Ok(None);
        if keeper.is_owner() {
            outcome = check(&service, &keeper, &mut observer).await;
            if went_back && matches!(outcome, Ok(None)) {
                // An operator may have lowered only some of the marks, so scan all before the alarm is cleared.
                service.evidence.lock().peak = None;
                outcome = check(&service, &keeper, &mut observer).await;
            }
        } else {
            *service.evidence.lock() = RollbackEvidence::default();
        }
        match outcome {
            Ok(symptom) => {
                went_back = symptom.is_some();
                service
                    .metrics
                    .locks
                    .record_went_back(&service.config.name, symptom);
                retry.reset();
                sleep(PAUSE).await;
            }
            Err(error) => {
                tracing::debug!(%error, "the marks can't be compared with their lock service now");
                sleep(retry.next()).await;
            }
        }
    }
}

/// Checks once whether the tokens went back. If so, returns a description of the symptom.
async fn check(
    service: &Arc<WatchedService>,
    keeper: &Arc<Keeper>,
    observer: &mut Option<Box<dyn LockObserver>>,
) -> Result<Option<String>, Box<dyn std::error::Error>> {
    let observer = service.observer(observer)?;
    let format = service.config.format;
    let peak = service.evidence.lock().peak;
    let floors = service.floors(keeper);
    let prefix = &service.prefix();
    let mut ceiling = observer.ceiling(prefix).await?;
    let scans = ceiling.is_some() && (peak.is_none() || ceiling < peak);
    let names: Vec<_> = service.evidence.lock().suspects.keys().cloned().collect();
    let mut marks = Vec::new();
    if scans || !names.is_empty() {
        let service = Arc::clone(service);
        let keeper = Arc::clone(keeper);
        let mut names = names.clone();
        let reading = spawn_blocking(move || {
            let mut top = None;
            if scans {
                service.each_mark(&keeper, |name, mark| top = top.take().max(Some((mark, name))))?;
            }
            names.extend(top.map(|(_, name)| name).filter(|name| !names.contains(name)));
            service.marks_of(&keeper, names)
        });
        marks = reading.await??;
        ceiling = observer.ceiling(prefix).await?;
    }
    let has_fallen = ceiling < peak || service.evidence.lock().ceiling.is_some();
    marks.retain(|(resource, _)| has_fallen || !has_other_cause(keeper, resource));
    let states = service.states(observer, &marks).await?;

    let is_above_all = |mark: Token| ceiling.is_some_and(|ceiling| ceiling < mark);
    let floor = floors
        .iter()
        .find(|(floor, is_own)| *is_own && is_above_all(floor.mark.token));
    let mut symptom = floor.map(|(floor, _)| {
        format!(
            "the floor of {} is {}",
            floor.pattern,
            format.show(floor.mark.token)
        )
    });
    let mut evidence = service.evidence.lock();
    let before: BTreeMap<_, _> = names
        .iter()
        .filter_map(|name| evidence.suspects.remove_entry(name))
        .collect();
    for ((resource, mark), (state, own)) in marks.into_iter().zip(states) {
        let ceiling = ceiling.or(own);
        let suspect = before.get(&resource).copied().unwrap_or_default();
        let token = suspect.token;
        let checks = suspect.checks_too_high(mark);
        let is_high = match state {
            // The watch raises the mark past the holder of an expired Kubernetes Lease, but a read still names
            // that holder.
            LockState::Held(holder) if observer.reports_lower_bounds() => holder
                .as_token(format)
                .is_some_and(|holder| lowest_mark_refusing(holder) < mark),
            LockState::Held(holder) => holder.as_token(format).is_some_and(|holder| holder < mark),
            _ if ceiling.is_some() => false,
            // If tokens come from a clock, a free lock's old token doesn't mean that new holders are refused. So it
            // counts only if this gate has seen it as a stale token, or the mark is already under suspicion.
            LockState::Free(Some(last)) => last
                .as_token(format)
                .is_some_and(|last| lowest_mark_refusing(last) < mark && (checks > 0 || token == Some(last))),
            // This response can't show whether a current holder has raised the mark since, so only earlier proof counts.
            LockState::Free(None) | LockState::Unclear => suspect.found == Some((mark, CHECKS_NEEDED)),
        };
        let checks = match (ceiling.is_some_and(|ceiling| ceiling < mark), is_high) {
            (true, _) => CHECKS_NEEDED,
            (false, true) => CHECKS_NEEDED.min(checks + 1),
            (false, false) => continue,
        };
        if checks == CHECKS_NEEDED {
            symptom.get_or_insert_with(|| format!("the mark of {resource} is {}", format.show(mark)));
        }
        let found = Some((mark, checks));
        evidence.suspects.insert(resource, SuspectMark { token, found });
    }
    evidence.peak = ceiling.max(evidence.peak.filter(|_| !scans));
    evidence.ceiling = ceiling.filter(|_| symptom.is_some());
    Ok(symptom.map(|symptom| format!("{symptom}, which is above the service's tokens")))
}

/// Whether the mark was raised by an operator, or by a read from a client that may hold another lock.
fn has_other_cause(keeper: &Keeper, resource: &str) -> bool {
    let (raise, remarks) = keeper.explain_stale(resource, None, None, true);
    remarks.by_read || raise.is_some_and(|raise| raise.by == RaiseSource::Operator)
}

const PAUSE: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(4);
/// How many checks in a row prove a rollback. One is too few: a lock service may name an earlier holder for a moment,
/// if it is queried by a command, or during a failover.
const CHECKS_NEEDED: u8 = 3;
const SUSPECTS_MAX: usize = 32;
