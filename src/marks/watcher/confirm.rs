//! The feature `confirm`: before a new token becomes a resource's highest, this task asks the lock service whether the
//! lock's current holder has that token. Queries that wait at the same time share one request.
//!
//! No response is cached, because a new holder must never be refused on the basis of an old response.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::{ServiceTask, WatchedService};
use crate::base::Token;
use crate::base::backoff::Backoff;
use crate::locks::{LockError, LockObserver, LockState};

/// A query whether the holder of this lock has this token. If it is dropped, the token stays unconfirmed.
#[derive(Debug)]
pub(crate) struct ConfirmQuery {
    pub(crate) lock: String,
    pub(crate) token: Token,
    pub(crate) response: oneshot::Sender<bool>,
}

/// Answers queries until the task is dropped.
pub(crate) async fn run(service: Arc<WatchedService>, mut queries: mpsc::Receiver<ConfirmQuery>) {
    let mut observer = None;
    let mut open = Vec::new();
    let mut retry = Backoff::new(RETRY_FIRST, RETRY_MAX);
    loop {
        // With no queries, this reads an empty list of locks. That keeps the connection and the health metric fresh.
        let began = Instant::now();
        let mut outcome = answer_queries(&service, &mut observer, &mut open).await;
        // An immediate failure usually means that the service has closed the idle connection, so retry once.
        if outcome.is_err() && began.elapsed() < IMMEDIATE_FAILURE_MAX {
            outcome = answer_queries(&service, &mut observer, &mut open).await;
        }
        service.record_outcome(ServiceTask::Confirm, &outcome);
        open.clear();
        match outcome {
            Ok(()) => retry.reset(),
            // The queries that arrive meanwhile share the next attempt.
            Err(_) => sleep(retry.next()).await,
        }
        let _is_quiet = timeout(
            KEEP_ALIVE_INTERVAL,
            queries.recv_many(&mut open, super::QUERIES_MAX),
        )
        .await;
        open.retain(|query| !query.response.is_closed());
        open.sort_by(|a, b| a.lock.cmp(&b.lock));
    }
}

/// Answers the queries, which must be sorted by their locks. After an error, the remaining ones stay in `open`.
async fn answer_queries(
    service: &WatchedService,
    observer: &mut Option<Box<dyn LockObserver>>,
    open: &mut Vec<ConfirmQuery>,
) -> Result<(), LockError> {
    let observer = service.observer(observer)?;
    loop {
        if judge(observer, open).await? {
            match open.is_empty() {
                true => return Ok(()),
                false => continue,
            }
        }
        let by_lock = open.chunk_by(|a, b| a.lock == b.lock).take(observer.batch_max());
        let (locks, counts): (Vec<String>, Vec<usize>) =
            by_lock.map(|same| (same[0].lock.clone(), same.len())).unzip();
        let mut states = observer.read(&locks).await?.into_iter();
        for count in counts {
            let state = states.next().unwrap_or(LockState::Unclear);
            for query in open.drain(..count) {
                let is_holder = match state {
                    LockState::Held(lock_token) => {
                        lock_token.as_token(service.config.format) == Some(query.token)
                    }
                    LockState::Free(_) => false,
                    LockState::Unclear => continue,
                };
                if is_holder {
                    service.evidence.lock().record_issued(query.token);
                }
                if is_holder && service.config.watch {
                    service.confirmed.lock().insert(query.lock, query.token);
                }
                let _client_has_left = query.response.send(is_holder);
            }
        }
        if open.is_empty() {
            return Ok(());
        }
    }
}

/// Answers the queries about the first lock, if the service can verify tokens itself. Returns false if it can't.
/// These holders are not added to `WatchedService::confirmed`, because the watch of such a service doesn't need it.
async fn judge(observer: &mut dyn LockObserver, open: &mut Vec<ConfirmQuery>) -> Result<bool, LockError> {
    let Some(same) = open.chunk_by(|a, b| a.lock == b.lock).next() else {
        return Ok(false);
    };
    let (count, mut tokens): (_, Vec<Token>) = (same.len(), same.iter().map(|query| query.token).collect());
    tokens.sort_unstable();
    tokens.dedup();
    let Some(judging) = observer.judge(&same[0].lock, &tokens) else {
        return Ok(false);
    };
    let verdicts = judging.await?;
    for query in open.drain(..count) {
        let verdict = tokens
            .binary_search(&query.token)
            .ok()
            .and_then(|at| verdicts.get(at));
        if let Some(is_holder) = verdict {
            let _client_has_left = query.response.send(*is_holder);
        }
    }
    Ok(true)
}

/// A failure within this time counts as immediate.
const IMMEDIATE_FAILURE_MAX: Duration = Duration::from_millis(500);
const RETRY_FIRST: Duration = Duration::from_millis(25);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// Without any query for this long, the service gets an empty request.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
