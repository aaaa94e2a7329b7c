//! Tells the user what a request waits for. Only the gate can tell its own wait from a slow store, so `hold` asks it.

use std::future::pending;
use std::time::Instant;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::Port;
use super::refusals::printable;
use super::request::{Request, Target};
use crate::hold::{RETRY, SILENT_MAX};
use crate::report::Wait;
use futures_util::future::join_all;

/// A request that the gate may let wait.
#[derive(Clone)]
pub(super) struct Waiting {
    what: String,
    target: Target,
    since: Instant,
}

impl Waiting {
    pub(super) fn of<N>(request: &Request<N>) -> Option<Waiting> {
        Some(Waiting {
            target: request.target.clone()?,
            what: request.what.clone(),
            since: request.sent_at,
        })
    }
}

/// Runs the start of a session, and explains its wait.
pub(super) async fn during<T>(port: &Port, start: &Request<()>, starting: impl Future<Output = T>) -> T {
    tokio::select! {
        started = starting => started,
        () = watch(port, || Waiting::of(start)) => pending().await,
    }
}

/// Asks once about each request that `oldest` shows for too long. It never returns.
pub(super) async fn watch(port: &Port, oldest: impl Fn() -> Option<Waiting>) {
    let mut explained = None;
    loop {
        sleep(RETRY).await;
        if let Some(waiting) = oldest()
            && waiting.since.elapsed() >= SILENT_MAX
            && explained != Some(waiting.since)
            && may_ask(port)
        {
            explained = Some(waiting.since);
            explain(port, waiting).await;
        }
    }
}

/// Many connections may wait at once, and a store in the gate's place should get no questions.
fn may_ask(port: &Port) -> bool {
    let mut asked_at = port.asked_at.lock();
    if port.refusals.is_silent()
        || port.protection.has_gap()
        || asked_at.is_some_and(|at| at.elapsed() < RETRY)
    {
        return false;
    }
    *asked_at = Some(Instant::now());
    true
}

/// Boxed, because a question to a database goes through a local port itself.
fn explain(port: &Port, waiting: Waiting) -> BoxFuture<'_, ()> {
    async move {
        let what = printable(&waiting.what);
        let hosts = port.gate.for_each_host();
        let answers = join_all(hosts.iter().map(|host| waiting.target.question().ask(host))).await;
        if let Some(wait) = answers.iter().flatten().find_map(|report| report.wait) {
            port.refusals
                .warn_once(&format!("waiting {}", cause(wait)), &format!(": {what}"));
        } else if waiting.since.elapsed() > 5 * SILENT_MAX && answers.iter().all(Result::is_err) {
            port.refusals.warn_once(
                "waiting for the gate, which answers no question either",
                &format!(": {what}"),
            );
        }
    }
    .boxed()
}

fn cause(wait: Wait) -> &'static str {
    match wait {
        Wait::OlderWrites => "until older writes have settled",
        Wait::OldSession => {
            "until an older holder's session has ended at the store, and its writes have settled"
        }
        Wait::EarlierRun => {
            "until older writes have settled after the gate's crash, which can take its settle_after"
        }
        Wait::OtherGates => "until older writes have settled at another gate",
        Wait::Marks => "until the gate has saved the token",
        Wait::Unknown => "until the gate admits the token",
    }
}
