//! Checks that the store refuses a direct write: `bypass` at the gate's place, with the login that the gate got.

use super::findings::{Check, Findings};
use crate::endpoint::Endpoint;
use crate::setup::bypass;
use crate::setup::outcome::Outcome;
use crate::setup::probe::{Job, Verdict};

pub(super) async fn check(
    findings: &mut Findings<'_>,
    is_strict: bool,
    is_anonymous: bool,
    warnings: &mut Vec<String>,
) {
    let place = findings.place;
    let Some(servers) = &place.store else {
        let why = "name the store's own address with --store";
        return findings.note(Check::DirectWrite, Outcome::Unknown(why.into()));
    };
    let job = Job {
        prefix: &place.prefix,
        is_anonymous,
    };
    let mut tries = Vec::new();
    for server in &servers.each {
        let server = &with_login(server, place.url()).with_place(&place.path);
        let verdict = match place.is_exact() {
            true => Ok(bypass::without_write(server, job).await),
            false => bypass::attempt(server, job, warnings).await,
        };
        let mut verdict = verdict.unwrap_or_else(|error| Verdict::Unknown(error.to_string()));
        // A mistyped login in `--store` is refused too. That of the gate's URL is known to work.
        if is_strict
            && matches!(verdict, Verdict::Closed(_))
            && findings.is_shown(Check::LateWrite)
            && let Some(as_job) = with_other_login(server, place.url())
            && let Ok(open @ Verdict::Open(_)) = bypass::attempt(&as_job, job, &mut Vec::new()).await
        {
            verdict = open;
        }
        let is_upstream = place.leads_to(server).await;
        findings.has_upstream |= is_upstream;
        tries.push(judge(verdict, &server.address(), is_upstream));
    }
    let outcome = match Outcome::worst(tries) {
        Outcome::Shown(why) if !findings.has_upstream && is_strict => Outcome::Unknown(format!(
            "{why}. But this may not be the gate's store; give --store the host and port of its upstream.url"
        )),
        Outcome::Shown(why) if !findings.has_upstream => Outcome::Shown(format!(
            "{why}. Make sure that this is the gate's store: upstream.url has another address"
        )),
        other => other,
    };
    findings.note(Check::DirectWrite, outcome);
}

fn judge(verdict: Verdict, address: &str, is_upstream: bool) -> Outcome {
    match verdict {
        Verdict::Gate => Outcome::failure(format!(
            "{address} is a gate; give --store the address in its upstream.url"
        )),
        Verdict::Open(why) => Outcome::failure(format!(
            "{address} is open: {why}. Lock it down, as `fencegate lock-down` on the gate's host says. \
             A lock-down by address can't stop a job on the gate's host"
        )),
        Verdict::Unknown(why) => Outcome::Unknown(format!("{address}: {why}")),
        Verdict::Unreachable(why) if is_upstream => {
            Outcome::Shown(format!("{why}, and that is the gate's upstream"))
        }
        Verdict::Unreachable(why) => {
            Outcome::Unknown(format!("{why}, and the gate's upstream.url is another address"))
        }
        Verdict::Closed(why) => Outcome::Shown(why),
    }
}

/// What the store's URL lacks comes from the gate's.
fn with_login(server: &Endpoint, gate: &Endpoint) -> Endpoint {
    let own = server.login();
    let of_job = gate.login();
    if server.has_login() && own.user != of_job.user {
        return server.clone();
    }
    let password = of_job.password.or(own.password);
    server.with_login(&of_job.user.unwrap_or_default(), password.as_deref())
}

/// The server with the gate's login, unless it has that already.
fn with_other_login(server: &Endpoint, gate: &Endpoint) -> Option<Endpoint> {
    let own = server.login();
    let of_job = gate.login();
    let differs = own.user != of_job.user || own.password != of_job.password;
    differs.then(|| server.with_login(&of_job.user.unwrap_or_default(), of_job.password.as_deref()))
}
