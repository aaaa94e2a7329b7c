//! Tells the user what a request waits for. Only the gate can tell its own wait from a slow store, so `hold` asks it.

use std::future::pending;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::sleep;

use super::{Port, Question};
use crate::base::Moment;
use crate::hold::printable::printable;
use crate::hold::verdict::{Sent, Target};
use crate::hold::{RETRY, SILENT_MAX};
use crate::report::Wait;

/// A request that the gate may let wait.
#[derive(Clone)]
pub(super) struct Waiting {
    what: String,
    target: Target,
    since: Moment,
}

impl Waiting {
    pub(super) fn of(Sent { request, at }: &Sent) -> Option<Waiting> {
        Some(Waiting {
            target: request.target.clone()?,
            what: request.what.clone(),
            since: *at,
        })
    }
}

/// Runs the start of a session, and explains its wait.
pub(super) async fn during<T>(
    port: &Port,
    what: &str,
    target: Target,
    starting: impl Future<Output = T>,
) -> T {
    let waiting = Waiting {
        what: what.to_owned(),
        target,
        since: port.reporter.now(),
    };
    tokio::select! {
        started = starting => started,
        () = watch(port, || Some(waiting.clone())) => pending().await,
    }
}

/// Asks once about each request that `oldest` shows for too long. It never returns.
pub(super) async fn watch(port: &Port, oldest: impl Fn() -> Option<Waiting>) {
    let mut explained = None;
    loop {
        sleep(RETRY).await;
        if let Some(waiting) = oldest()
            && port.reporter.now().since(waiting.since) >= SILENT_MAX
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
    let now = port.reporter.now();
    let mut asked_at = port.asked_at.lock();
    if port.warnings.is_silent()
        || port.reporter.judge().contact(port.id).has_gap()
        || asked_at.is_some_and(|at| now.since(at) < RETRY)
    {
        return false;
    }
    *asked_at = Some(now);
    true
}

/// Boxed, because a question to a database goes through a local port itself.
fn explain(port: &Port, waiting: Waiting) -> BoxFuture<'_, ()> {
    async move {
        let what = printable(&waiting.what);
        let hosts = port.gate.for_each_host();
        let answers = join_all(hosts.iter().map(|host| Question::of(&waiting.target).ask(host))).await;
        if let Some(wait) = answers.iter().flatten().find_map(|report| report.wait) {
            port.warnings
                .once(&format!("waiting {}", cause(wait)), &format!(": {what}"));
        } else if port.reporter.now().since(waiting.since) > 5 * SILENT_MAX
            && answers.iter().all(Result::is_err)
        {
            port.warnings.once(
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
