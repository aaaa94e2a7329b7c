//! The check `direct-write` of `fencegate verify`: the store must refuse a write that doesn't pass the gate. It
//! runs the probe of `fencegate bypass` at the same folder or database, with the login that was used at the gate.

use super::findings::{TargetFindings, VerifyCheck};
use crate::endpoint::Endpoint;
use crate::setup::bypass;
use crate::setup::outcome::CheckOutcome;
use crate::setup::probe::{BypassVerdict, JobHints};

pub(super) async fn check(
    findings: &mut TargetFindings<'_>,
    is_strict: bool,
    is_anonymous: bool,
    warnings: &mut Vec<String>,
) {
    let target = findings.target;
    let Some(servers) = &target.store else {
        let why = "name the store's own address with --store";
        return findings.record(VerifyCheck::DirectWrite, CheckOutcome::Unknown(why.into()));
    };
    let job = JobHints {
        prefix: &target.prefix,
        is_anonymous,
    };
    let mut tries = Vec::new();
    for server in &servers.each {
        let server = &with_login(server, target.url()).with_path(&target.path);
        let verdict = match target.is_exact() {
            true => Ok(bypass::try_connect_only(server, job).await),
            false => bypass::try_direct_write(server, job, warnings).await,
        };
        let mut verdict = verdict.unwrap_or_else(|error| BypassVerdict::Unknown(error.to_string()));
        // A mistyped login in `--store` is refused too. So retry with the login of the gate's URL, which is known
        // to work.
        if is_strict
            && matches!(verdict, BypassVerdict::Closed(_))
            && findings.has_passed(VerifyCheck::LateWrite)
            && let Some(as_job) = with_other_login(server, target.url())
            && let Ok(open @ BypassVerdict::Open(_)) =
                bypass::try_direct_write(&as_job, job, &mut Vec::new()).await
        {
            verdict = open;
        }
        let is_upstream = target.leads_to(server).await;
        findings.is_upstream_confirmed |= is_upstream;
        tries.push(judge(verdict, &server.address(), is_upstream));
    }
    let outcome = match CheckOutcome::worst(tries) {
        CheckOutcome::Shown(why) if !findings.is_upstream_confirmed && is_strict => {
            CheckOutcome::Unknown(format!(
                "{why}. But this may not be the gate's store; give --store the host and port of its upstream.url"
            ))
        }
        CheckOutcome::Shown(why) if !findings.is_upstream_confirmed => CheckOutcome::Shown(format!(
            "{why}. Make sure that this is the gate's store: upstream.url has another address"
        )),
        other => other,
    };
    findings.record(VerifyCheck::DirectWrite, outcome);
}

fn judge(verdict: BypassVerdict, address: &str, is_upstream: bool) -> CheckOutcome {
    match verdict {
        BypassVerdict::Gate => CheckOutcome::failure(format!(
            "{address} is a gate; give --store the address in its upstream.url"
        )),
        BypassVerdict::Open(why) => CheckOutcome::failure(format!(
            "{address} is open: {why}. Lock it down, as `fencegate lock-down` on the gate's host says. \
             A lock-down by address can't stop a job on the gate's host"
        )),
        BypassVerdict::Unknown(why) => CheckOutcome::Unknown(format!("{address}: {why}")),
        BypassVerdict::Unreachable(why) if is_upstream => {
            CheckOutcome::Shown(format!("{why}, and that is the gate's upstream"))
        }
        BypassVerdict::Unreachable(why) => {
            CheckOutcome::Unknown(format!("{why}, and the gate's upstream.url is another address"))
        }
        BypassVerdict::Closed(why) => CheckOutcome::Shown(why),
    }
}

/// Completes the store's URL with the user and the password of the gate's URL, unless it names another user.
fn with_login(server: &Endpoint, gate: &Endpoint) -> Endpoint {
    let own = server.login();
    let of_job = gate.login();
    if server.has_login() && own.user != of_job.user {
        return server.clone();
    }
    let password = of_job.password.or(own.password);
    server.with_login(&of_job.user.unwrap_or_default(), password.as_deref())
}

/// The store's URL with the login of the gate's URL. `None` if it has that login already.
fn with_other_login(server: &Endpoint, gate: &Endpoint) -> Option<Endpoint> {
    let own = server.login();
    let of_job = gate.login();
    let differs = own.user != of_job.user || own.password != of_job.password;
    differs.then(|| server.with_login(&of_job.user.unwrap_or_default(), of_job.password.as_deref()))
}
