//! Decides the exit code of `fencegate hold` after the job (the user's command) has ended.
//!
//! The job's writes went through local proxy ports of `hold`, which have recorded what became of them. From that
//! record, `verdict/` judges whether the writes have reached the store. This file sends the gates any queries that
//! `verdict/` still needs, and prints its warnings. Exit code 0 becomes 76 if a write was refused, or under `--strict`
//! if success can't be shown.

use std::time::Duration;

use futures_util::future::select_ok;
use tokio::time::timeout;

use super::say::say;
use super::verdict::{JobRequestTarget, JobReview, JobVerdict};
use super::via::{GateOutage, LocalPorts, ReportQuery};
use super::{HoldError, HoldPlan, LOST, strict};
use crate::endpoint::Endpoint;

/// Returns the final exit code. `outcome` has the command's own exit code, if it has run to its end.
pub(super) async fn judge(
    outcome: Result<u8, HoldError>,
    ports: &LocalPorts,
    plan: &HoldPlan<'_>,
) -> Result<u8, HoldError> {
    let code = outcome?;
    let mut review = ports.review();
    for route in &plan.skippable {
        review.allow_unused(*route);
    }
    for warning in review.warnings(code == 0) {
        say!("{warning}");
    }
    if let Some(why) = plan
        .catcher
        .as_ref()
        .and_then(|catcher| catcher.refused_connection())
    {
        review.record_refused_connection(why);
    }
    // The queries can show that the job has retried a failed write. Without a timely answer, the write stays failed.
    let _late = timeout(QUERIES_TIMEOUT, run_queries(&mut review, plan)).await;
    if code != 0 {
        // Add a message only if `hold` has seen a cause. A job that has failed for its own reasons has reported
        // them itself.
        return match review.cause_of_failure() {
            Some(cause) => Err(HoldError::new(
                code,
                format!("the command has exited with {code}, and {cause}"),
            )),
            None => Ok(code),
        };
    }
    if review.verdict() == JobVerdict::Shown {
        strict::after_job(&mut review, plan).await;
    }
    match review.verdict().objection(plan.options.strict) {
        Some(cause) => Err(HoldError::new(
            LOST,
            format!("the command has reported success, but {cause}"),
        )),
        None => {
            for write in review.unrepeated() {
                say!("warning: a write may be missing, and only --exact makes that an error: {write}");
            }
            for write in review.assumptions() {
                say!("warning: a write may be missing: {write}");
            }
            Ok(0)
        }
    }
}

/// Answers each query of the review. A route is one `--via` or `--catch`.
async fn run_queries(review: &mut JobReview, plan: &HoldPlan<'_>) {
    let gates: Vec<_> = plan.gates().map(|(_, gate)| gate.for_each_host()).collect();
    let outage = GateOutage::default();
    while let Some((route, target)) = review.query() {
        let resources = resources_of(target, &gates[route], &outage).await;
        review.record_resources(route, resources);
    }
}

/// Asks the gates which resources a path or key belongs to. The list is empty if no gate answers.
async fn resources_of(target: &JobRequestTarget, gates: &[Endpoint], outage: &GateOutage) -> Vec<String> {
    loop {
        let queries = gates
            .iter()
            .map(|gate| Box::pin(ReportQuery::of(target).send(gate)));
        match select_ok(queries).await {
            Ok((report, _)) => {
                return report
                    .resources
                    .into_iter()
                    .map(|resource| resource.name)
                    .collect();
            }
            Err(why) if why.is_retryable() && outage.wait().await => {}
            Err(_) => return Vec::new(),
        }
    }
}

const QUERIES_TIMEOUT: Duration = Duration::from_secs(10);
