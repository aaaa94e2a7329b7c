//! The feature `watch`: follows the locks of one lock service, and tells the keeper (which admits the requests) which
//! holders are gone. The keeper then raises the *mark*, the highest token, of each resource that the lock guards. So an
//! old holder is refused even before a new one has written.
//!
//! Only a response of the service counts. An error or a timeout never means that a holder is gone.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::{MARKS_PER_PAGE, ServiceTask, WatchedService};
use crate::base::Token;
use crate::base::backoff::Backoff;
use crate::locks::{LockChanges, LockError, LockObserver, LockState};
use crate::marks::keeper::{CurrentKeeper, Keeper, LockUpdate};
use crate::observe::paced;

/// Watches the locks whenever this gate may admit writes, until the task is dropped.
pub(crate) async fn run(service: Arc<WatchedService>, current_keeper: Arc<CurrentKeeper>) {
    loop {
        let keeper = current_keeper.get();
        if keeper.is_owner() && read_marks(&service, &keeper).await {
            let mut watch = LockWatch {
                service: &service,
                keeper: &keeper,
                holders: HashMap::new(),
                is_first: true,
                are_lower_tokens_gone: false,
                has_ceilings: false,
                next_read: Instant::now(),
            };
            let mut observer = None;
            let mut retry = Backoff::new(PAUSE, RETRY_MAX);
            let watching = async {
                while Arc::ptr_eq(&keeper, &current_keeper.get()) {
                    let outcome = watch.step(&mut observer).await;
                    service.record_outcome(ServiceTask::Watch, &outcome);
                    match outcome {
                        Ok(()) => retry.reset(),
                        Err(_) => sleep(retry.next()).await,
                    }
                }
            };
            tokio::select! {
                () = service.restart.notified() => {}
                () = watching => {}
                () = read_marks_again(&service, &keeper), if keeper.fences.is_one_of_several => {}
            }
            // A standby doesn't watch, so nothing else would clear this error.
            service.errors.lock()[ServiceTask::Watch as usize] = None;
        }
        sleep(PAUSE).await;
    }
}

/// Rescans the marks from time to time, to find those of other gates whose events this gate has missed. Never returns.
async fn read_marks_again(service: &Arc<WatchedService>, keeper: &Arc<Keeper>) {
    let mut took = Duration::ZERO;
    loop {
        sleep(REREAD_PAUSE_MIN.max(100 * took)).await;
        let began = Instant::now();
        read_marks(service, keeper).await;
        took = began.elapsed();
    }
}

/// Finds the guarded resources that already have a mark. Returns false if the marks can't be read now.
async fn read_marks(service: &Arc<WatchedService>, keeper: &Arc<Keeper>) -> bool {
    let service = Arc::clone(service);
    let keeper = Arc::clone(keeper);
    let reading = tokio::task::spawn_blocking(move || {
        let mut after = None;
        let mut unseen: HashSet<Box<str>> = service
            .guarded
            .lock()
            .values()
            .flat_map(|resources| resources.keys().cloned())
            .collect();
        loop {
            let page = keeper.list(
                service.config.names.resource_prefix(),
                after.as_deref(),
                MARKS_PER_PAGE,
            );
            let page = page
                .inspect_err(
                    |error| paced!(warn, %error, "the marks can't be read, so locks are not watched yet"),
                )
                .ok()?;
            for fence in &page.fences {
                unseen.remove(&*fence.resource);
                service.remember(&fence.resource, fence.highest);
            }
            after = page.next;
            if after.is_none() {
                unseen
                    .iter()
                    .for_each(|resource| keeper.record_forgotten(resource));
                return Some(());
            }
        }
    });
    matches!(reading.await, Ok(Some(())))
}

/// The state of the watch, for one period in which this gate may admit writes.
struct LockWatch<'a> {
    service: &'a WatchedService,
    keeper: &'a Arc<Keeper>,
    /// The holder that was seen last, for each lock that was held.
    holders: HashMap<String, Token>,
    /// True until the first pass over the locks has finished.
    is_first: bool,
    /// Whether the service reports a lower bound, below which all holders are gone: [`LockObserver::reports_lower_bounds`].
    are_lower_tokens_gone: bool,
    /// Whether the service reports for each lock a token that no valid mark is above; see [`LockObserver::ceilings`].
    has_ceilings: bool,
    next_read: Instant,
}

impl LockWatch<'_> {
    async fn step(&mut self, observer: &mut Option<Box<dyn LockObserver>>) -> Result<(), LockError> {
        let observer = self.service.observer(observer)?;
        self.are_lower_tokens_gone = observer.reports_lower_bounds();
        self.has_ceilings = observer.ceilings(&[]).is_some();
        let service = self.service;
        let guards_mark = |lock: &str| service.guarded.lock().contains_key(lock);
        match observer.changes(&service.prefix(), &guards_mark).await? {
            LockChanges::Some(changes) => changes
                .into_iter()
                .for_each(|(lock, state)| self.apply_state(lock, state)),
            LockChanges::All(locks) => {
                let mut all: HashMap<_, _> = locks.into_iter().collect();
                for lock in self
                    .locks_with_marks()
                    .into_iter()
                    .chain(self.holders.keys().cloned())
                {
                    all.entry(lock).or_insert(LockState::Free(None));
                }
                all.into_iter()
                    .for_each(|(lock, state)| self.apply_state(lock, state));
            }
            LockChanges::Unknown => self.read_all(observer).await?,
        }
        self.is_first = false;
        self.check_confirmed(observer).await
    }

    /// Finds holders that the feature `confirm` has seen, but that acquired and lost their lock between two polls of
    /// the watch. This needs a new request, because the watch's own events can be older than the confirmation.
    async fn check_confirmed(&self, observer: &mut dyn LockObserver) -> Result<(), LockError> {
        let confirmed = &self.service.confirmed;
        confirmed
            .lock()
            .retain(|lock, token| self.holders.get(lock).is_none_or(|seen| seen < token));
        let (locks, tokens): (Vec<String>, Vec<Token>) = confirmed
            .lock()
            .iter()
            .take(observer.batch_max())
            .map(|(lock, token)| (lock.clone(), *token))
            .unzip();
        if locks.is_empty() {
            return Ok(());
        }
        for ((lock, token), state) in locks.iter().zip(tokens).zip(observer.read(&locks).await?) {
            if let LockState::Free(_) = state {
                let event = LockUpdate {
                    holder: None,
                    gone: Some(token),
                    is_first: false,
                };
                self.notify_keeper(lock, event);
            }
            // A holder with a lower token means that the service was restored. Drop the confirmed token then too.
            // Otherwise the lock's next release would again raise the mark above the confirmed token.
            let is_settled = match state {
                LockState::Held(holder) => holder.as_token(self.service.config.format) < Some(token),
                LockState::Free(_) => true,
                LockState::Unclear => false,
            };
            if is_settled {
                confirmed
                    .lock()
                    .retain(|other, newer| (other, *newer) != (lock, token));
            }
        }
        Ok(())
    }

    fn notify_keeper(&self, lock: &str, event: LockUpdate) {
        let above_gone = event.gone.map(|gone| Token(gone.0.saturating_add(1)));
        let reach = above_gone.max(event.holder);
        let mut resources = Vec::new();
        for (resource, known) in self.service.guarded.lock().get_mut(lock).into_iter().flatten() {
            resources.push((resource.clone(), reach > known.known_token));
            known.known_token = known.known_token.max(reach);
            known.is_unheld = event.holder.is_none() && (event.is_first || known.is_unheld);
        }
        let evidence = &self.service.evidence;
        reach.inspect(|reach| evidence.lock().record_issued(*reach));
        // With a ceiling (a token that no valid mark is above), the marks of a free lock can be checked too.
        let latest = match self.has_ceilings {
            true => reach.or(Some(Token(0))),
            false => event.holder.filter(|_| !self.are_lower_tokens_gone),
        };
        for (resource, may_raise) in resources {
            if let Some(latest) = latest
                && let Some(highest) = self.keeper.fences.highest_seen(&resource)
                && latest < highest
            {
                evidence.lock().record_stale(&resource, latest, highest);
            }
            self.keeper.shut_out(&resource, self.service.config.format, event);
            if may_raise {
                self.keeper.shut_out_unjoined(&resource, event);
            }
        }
    }

    /// Reads all locks that guard a mark. The pause before the next pass is four times as long as this pass, within
    /// limits, so that the service is idle most of the time.
    async fn read_all(&mut self, observer: &mut dyn LockObserver) -> Result<(), LockError> {
        sleep_until(self.next_read).await;
        let began = Instant::now();
        let locks = self.locks_with_marks();
        if locks.is_empty() {
            observer.read(&[]).await?;
        }
        for batch in locks.chunks(observer.batch_max()) {
            let states = observer.read(batch).await?;
            for (lock, state) in batch.iter().zip(states) {
                self.apply_state(lock.clone(), state);
            }
        }
        self.next_read = Instant::now() + (began.elapsed() * 4).clamp(PAUSE, PAUSE_MAX);
        Ok(())
    }

    fn locks_with_marks(&self) -> Vec<String> {
        self.service.guarded.lock().keys().cloned().collect()
    }

    fn apply_state(&mut self, lock: String, state: LockState) {
        let format = self.service.config.format;
        let before = self.holders.get(&lock).copied();
        let (holder, gone) = match state {
            LockState::Held(lock_token) => {
                let Some(holder) = lock_token.as_token(format) else {
                    return;
                };
                match self.are_lower_tokens_gone {
                    true => (Some(holder), holder.0.checked_sub(1).map(Token)),
                    false => (Some(holder), before.filter(|before| *before < holder)),
                }
            }
            LockState::Free(last) => (None, before.max(last.and_then(|last| last.as_token(format)))),
            LockState::Unclear => return,
        };
        let event = LockUpdate {
            holder,
            gone,
            is_first: self.is_first && self.service.config.confirm,
        };
        self.notify_keeper(&lock, event);
        match holder {
            Some(holder) => self.holders.insert(lock, holder),
            None => self.holders.remove(&lock),
        };
    }
}

const PAUSE: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(5);
const REREAD_PAUSE_MIN: Duration = Duration::from_secs(30);
