//! Explains to the user why a request of the job (the command that `hold` runs) has no response yet. A gate may hold a
//! request back, for example until the writes of an older lock holder have ended. Only the gate can tell that from a
//! slow store, so `hold` queries it on another connection.

use std::future::pending;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::sleep;

use super::{LocalPort, ReportQuery};
use crate::base::Moment;
use crate::hold::printable::printable;
use crate::hold::verdict::{JobRequestTarget, SentRequest};
use crate::hold::{RETRY_INTERVAL, WAIT_NOTICE_DELAY};
use crate::report::ReportedWait;

/// An unanswered request that the gate may be holding back.
#[derive(Clone)]
pub(super) struct DelayedRequest {
    what: String,
    target: JobRequestTarget,
    since: Moment,
}

impl DelayedRequest {
    pub(super) fn of(SentRequest { request, at }: &SentRequest) -> Option<DelayedRequest> {
        Some(DelayedRequest {
            target: request.target.clone()?,
            what: request.what.clone(),
            since: *at,
        })
    }
}

/// Runs `starting`, the start of a session, and explains the wait if it takes long.
pub(super) async fn run_and_explain_delay<T>(
    port: &LocalPort,
    what: &str,
    target: JobRequestTarget,
    starting: impl Future<Output = T>,
) -> T {
    let waiting = DelayedRequest {
        what: what.to_owned(),
        target,
        since: port.reporter.now(),
    };
    tokio::select! {
        started = starting => started,
        () = watch(port, || Some(waiting.clone())) => pending().await,
    }
}

/// Polls `oldest`, and queries the gate once for each request that waits too long. It never returns.
pub(super) async fn watch(port: &LocalPort, oldest: impl Fn() -> Option<DelayedRequest>) {
    let mut explained = None;
    loop {
        sleep(RETRY_INTERVAL).await;
        if let Some(waiting) = oldest()
            && port.reporter.now().since(waiting.since) >= WAIT_NOTICE_DELAY
            && explained != Some(waiting.since)
            && may_ask(port)
        {
            explained = Some(waiting.since);
            explain(port, waiting).await;
        }
    }
}

/// Limits the rate of queries, because many connections may wait at once. No query goes to an address that is known
/// not to fence the job's writes.
fn may_ask(port: &LocalPort) -> bool {
    let now = port.reporter.now();
    let mut asked_at = port.asked_at.lock();
    if port.warnings.is_silent()
        || port.reporter.judge().gate(port.id).has_gap()
        || asked_at.is_some_and(|at| now.since(at) < RETRY_INTERVAL)
    {
        return false;
    }
    *asked_at = Some(now);
    true
}

/// Queries the gates, and prints the reason. The future is boxed, because a query to a database uses a local port
/// itself.
fn explain(port: &LocalPort, waiting: DelayedRequest) -> BoxFuture<'_, ()> {
    async move {
        let what = printable(&waiting.what);
        let hosts = port.gate.for_each_host();
        let responses = join_all(
            hosts
                .iter()
                .map(|host| ReportQuery::of(&waiting.target).send(host)),
        )
        .await;
        if let Some(wait) = responses.iter().flatten().find_map(|report| report.wait) {
            port.warnings
                .once(&format!("waiting {}", cause(wait)), &format!(": {what}"));
        } else if port.reporter.now().since(waiting.since) > 5 * WAIT_NOTICE_DELAY
            && responses.iter().all(Result::is_err)
        {
            port.warnings.once(
                "waiting for the gate, which answers no question either",
                &format!(": {what}"),
            );
        }
    }
    .boxed()
}

fn cause(wait: ReportedWait) -> &'static str {
    match wait {
        ReportedWait::OlderWrites => "until older writes have settled",
        ReportedWait::OldSession => {
            "until an older holder's session has ended at the store, and its writes have settled"
        }
        ReportedWait::EarlierRun => {
            "until older writes have settled after the gate's crash, which can take its settle_after"
        }
        ReportedWait::OtherGates => "until older writes have settled at another gate",
        ReportedWait::Marks => "until the gate has saved the token",
        ReportedWait::Unknown => "until the gate admits the token",
    }
}
