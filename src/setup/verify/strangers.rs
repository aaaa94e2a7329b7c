//! Checks that the gate refuses a client without the job's login, and compares that with the store.

use crate::clients::{ClientError, in_time};
use crate::endpoint::Endpoint;
use crate::hold::{NoReport, Question};
use crate::setup::outcome::Outcome;
use crate::setup::place::{Gate, Place};
use crate::setup::stores::{self, Reception, Stranger};

/// Only a stranger who gets in where the store refuses is a failure, and only under `--strict`.
pub(super) async fn check(place: &Place, is_strict: bool) -> Outcome {
    let mut tries = Vec::new();
    for gate in &place.gates {
        tries.push(at_gate(place, gate).await.into());
    }
    match Outcome::worst(tries) {
        Outcome::Refuted(_, cure) if !is_strict => Outcome::warning(cure),
        other => other,
    }
}

async fn at_gate(place: &Place, gate: &Gate) -> Result<Outcome, ClientError> {
    let stranger = Stranger {
        user: "",
        name: &place.subject,
        host: gate.host.as_deref(),
    };
    if gate.url.has_certificate() {
        let url = gate.url.without_certificate()?;
        match Question::about(stranger.name).ask(&url).await {
            Ok(_) => {}
            Err(NoReport::Unreachable { cause, .. }) if matches!(*cause, ClientError::Tls(_)) => {
                return Ok(Outcome::Shown(
                    "the gate refuses a client without a certificate".into(),
                ));
            }
            Err(why) => return Ok(Outcome::Unknown(format!("without a certificate: {why}"))),
        }
    }
    if let Some(users) = stores::of(&gate.url).accounts_to_try(&gate.url.login()) {
        return with_accounts(place, &gate.url, stranger, &users).await;
    }
    Ok(match visit(stranger, &gate.url).await? {
        Reception::Admitted => compare(place, stranger, "a client without a login", ADD_CLIENTS).await,
        Reception::Refused if gate.report().is_some_and(|report| !report.logins.is_empty()) => {
            Outcome::Shown("the gate refuses a client without a login".into())
        }
        Reception::Refused => Outcome::warning(format!(
            "the gate checks no login, so a client that may not write can still raise marks; {ADD_CLIENTS}"
        )),
    })
}

async fn with_accounts(
    place: &Place,
    gate: &Endpoint,
    stranger: Stranger<'_>,
    users: &[String],
) -> Result<Outcome, ClientError> {
    let takes = async |user| {
        let report = Question::about(stranger.name)
            .ask(&gate.with_login(user, None))
            .await;
        report.map(|report| report.refusal.is_none())
    };
    let mut tries = Vec::new();
    for user in users {
        let stranger = Stranger { user, ..stranger };
        match takes(user).await {
            Ok(true) if visit(stranger, gate).await? == Reception::Admitted => {
                let who = format!("{user} without a password");
                tries.push(compare(place, stranger, &who, ASK_FOR_PASSWORDS).await);
            }
            Ok(_) => {}
            Err(why) => tries.push(Outcome::Unknown(why.to_string())),
        }
    }
    if !tries.is_empty() {
        return Ok(Outcome::worst(tries));
    }
    Ok(match takes("fencegate_stranger").await {
        Ok(true) => Outcome::warning(TAKES_EACH_ACCOUNT.into()),
        Ok(false) => Outcome::Shown("the gate refuses another account".into()),
        Err(why) => Outcome::Unknown(why.to_string()),
    })
}

/// The gate has admitted this stranger.
async fn compare(place: &Place, stranger: Stranger<'_>, who: &str, cure: &str) -> Outcome {
    let stranger = Stranger {
        host: None,
        ..stranger
    };
    for server in place.store.iter().flat_map(|store| &store.each) {
        if let Ok(Reception::Refused) = visit(stranger, server).await {
            return Outcome::failure(format!("the gate lets in {who}, whom the store refuses; {cure}"));
        }
    }
    Outcome::warning(format!("the gate lets in {who}, who can raise marks; {cure}"))
}

async fn visit(stranger: Stranger<'_>, url: &Endpoint) -> Result<Reception, ClientError> {
    in_time(stores::of(url).receive(stranger, &url.without_certificate()?)).await
}

const ADD_CLIENTS: &str =
    "put a permanent login for the job into the listener's clients, as docs/access.md shows";
const ASK_FOR_PASSWORDS: &str =
    "let the server ask the gate's host for passwords, and name only the job's user in the rule";
const TAKES_EACH_ACCOUNT: &str =
    "the gate takes each account, so one without grants can raise marks; add user: NAME to the rule's match";
