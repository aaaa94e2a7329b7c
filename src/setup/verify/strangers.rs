//! The check `stranger` of `fencegate verify`: the gate should refuse an anonymous client. Otherwise such a client can
//! send a high token, which raises the resource's mark (its highest token) and shuts out the real lock holder. If the
//! gate lets the client in, the check tries the same client at the store.

use crate::clients::{ClientError, with_step_timeout};
use crate::endpoint::Endpoint;
use crate::hold::{ReportQuery, ReportQueryError};
use crate::setup::outcome::CheckOutcome;
use crate::setup::stores::{self, AnonymousAccess, AnonymousClient};
use crate::setup::target::{TargetGate, VerifyTarget};

/// Runs the check. It fails only under `--strict`, and only if the gate admits a client that the store refuses.
pub(super) async fn check(target: &VerifyTarget, is_strict: bool) -> CheckOutcome {
    let mut tries = Vec::new();
    for gate in &target.gates {
        tries.push(check_gate(target, gate).await.into());
    }
    match CheckOutcome::worst(tries) {
        CheckOutcome::Refuted(_, hint) if !is_strict => CheckOutcome::warning(hint),
        other => other,
    }
}

async fn check_gate(target: &VerifyTarget, gate: &TargetGate) -> Result<CheckOutcome, ClientError> {
    let client = AnonymousClient {
        user: "",
        name: &target.subject,
        host: gate.host.as_deref(),
    };
    if gate.url.has_certificate() {
        let url = gate.url.without_certificate()?;
        match ReportQuery::about(client.name).send(&url).await {
            Ok(_) => {}
            Err(ReportQueryError::Unreachable { cause, .. }) if matches!(*cause, ClientError::Tls(_)) => {
                return Ok(CheckOutcome::Shown(
                    "the gate refuses a client without a certificate".into(),
                ));
            }
            Err(why) => return Ok(CheckOutcome::Unknown(format!("without a certificate: {why}"))),
        }
    }
    if let Some(users) = stores::driver_for(&gate.url).accounts_to_try(&gate.url.login()) {
        return check_accounts(target, &gate.url, client, &users).await;
    }
    Ok(match connect_anonymously(client, &gate.url).await? {
        AnonymousAccess::Admitted => compare(target, client, "a client without a login", ADD_CLIENTS).await,
        AnonymousAccess::Refused if gate.report().is_some_and(|report| !report.logins.is_empty()) => {
            CheckOutcome::Shown("the gate refuses a client without a login".into())
        }
        AnonymousAccess::Refused => CheckOutcome::warning(format!(
            "the gate checks no login, so a client that may not write can still raise marks; {ADD_CLIENTS}"
        )),
    })
}

async fn check_accounts(
    target: &VerifyTarget,
    gate: &Endpoint,
    client: AnonymousClient<'_>,
    users: &[String],
) -> Result<CheckOutcome, ClientError> {
    let takes = async |user| {
        let report = ReportQuery::about(client.name)
            .send(&gate.with_login(user, None))
            .await;
        report.map(|report| report.refusal.is_none())
    };
    let mut tries = Vec::new();
    for user in users {
        let client = AnonymousClient { user, ..client };
        match takes(user).await {
            Ok(true) if connect_anonymously(client, gate).await? == AnonymousAccess::Admitted => {
                let who = format!("{user} without a password");
                tries.push(compare(target, client, &who, ASK_FOR_PASSWORDS).await);
            }
            Ok(_) => {}
            Err(why) => tries.push(CheckOutcome::Unknown(why.to_string())),
        }
    }
    if !tries.is_empty() {
        return Ok(CheckOutcome::worst(tries));
    }
    Ok(match takes("fencegate_stranger").await {
        Ok(true) => CheckOutcome::warning(TAKES_EACH_ACCOUNT.into()),
        Ok(false) => CheckOutcome::Shown("the gate refuses another account".into()),
        Err(why) => CheckOutcome::Unknown(why.to_string()),
    })
}

/// The outcome for a client that the gate has admitted: a failure if the store refuses it, and otherwise a warning.
async fn compare(target: &VerifyTarget, client: AnonymousClient<'_>, who: &str, hint: &str) -> CheckOutcome {
    let client = AnonymousClient { host: None, ..client };
    for server in target.store.iter().flat_map(|store| &store.each) {
        if let Ok(AnonymousAccess::Refused) = connect_anonymously(client, server).await {
            return CheckOutcome::failure(format!("the gate lets in {who}, whom the store refuses; {hint}"));
        }
    }
    CheckOutcome::warning(format!("the gate lets in {who}, who can raise marks; {hint}"))
}

async fn connect_anonymously(
    client: AnonymousClient<'_>,
    url: &Endpoint,
) -> Result<AnonymousAccess, ClientError> {
    with_step_timeout(stores::driver_for(url).try_anonymous(client, &url.without_certificate()?)).await
}

const ADD_CLIENTS: &str =
    "put a permanent login for the job into the listener's clients, as docs/access.md shows";
const ASK_FOR_PASSWORDS: &str =
    "let the server ask the gate's host for passwords, and name only the job's user in the rule";
const TAKES_EACH_ACCOUNT: &str =
    "the gate takes each account, so one without grants can raise marks; add user: NAME to the rule's match";
