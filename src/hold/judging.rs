//! After the job: gets the answers that the verdict needs from the gates, and turns it into an exit code.

use std::time::Duration;

use futures_util::future::select_ok;
use tokio::time::timeout;

use super::say::say;
use super::verdict::{Review, Target, Verdict};
use super::via::{Absence, Ports, Question};
use super::{LOST, Plan, Stop, strict};
use crate::endpoint::Endpoint;

/// `outcome` has the command's own exit code, if it has run to its end.
pub(super) async fn judge(outcome: Result<u8, Stop>, ports: &Ports, plan: &Plan<'_>) -> Result<u8, Stop> {
    let code = outcome?;
    let mut review = ports.review();
    for way in &plan.skippable {
        review.allow_unused(*way);
    }
    for warning in review.warnings(code == 0) {
        say!("{warning}");
    }
    if let Some(why) = plan
        .catcher
        .as_ref()
        .and_then(|catcher| catcher.refused_connection())
    {
        review.note_refused_connection(why);
    }
    // A write stays missing if no gate can tell in time.
    let _late = timeout(SEARCH_MAX, answer_questions(&mut review, plan)).await;
    if code != 0 {
        // A job that has failed for its own reasons has said so itself.
        return match review.cause_of_failure() {
            Some(cause) => Err(Stop::new(
                code,
                format!("the command has exited with {code}, and {cause}"),
            )),
            None => Ok(code),
        };
    }
    if review.verdict() == Verdict::Shown {
        strict::after_job(&mut review, plan).await;
    }
    match review.verdict().objection(plan.options.strict) {
        Some(cause) => Err(Stop::new(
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

async fn answer_questions(review: &mut Review, plan: &Plan<'_>) {
    let gates: Vec<_> = plan.gates().map(|(_, gate)| gate.for_each_host()).collect();
    let absence = Absence::default();
    while let Some((way, target)) = review.question() {
        let resources = resources_of(target, &gates[way], &absence).await;
        review.note_resources(way, resources);
    }
}

/// Empty if no gate answers.
async fn resources_of(target: &Target, gates: &[Endpoint], absence: &Absence) -> Vec<String> {
    loop {
        let questions = gates.iter().map(|gate| Box::pin(Question::of(target).ask(gate)));
        match select_ok(questions).await {
            Ok((report, _)) => {
                return report
                    .resources
                    .into_iter()
                    .map(|resource| resource.name)
                    .collect();
            }
            Err(why) if why.is_worth_a_wait() && absence.wait().await => {}
            Err(_) => return Vec::new(),
        }
    }
}

const SEARCH_MAX: Duration = Duration::from_secs(10);
