//! Checks that the gate refuses a client without the job's login, and compares that with the store.

use std::io;

use super::findings::Outcome;
use super::place::{Gate, Place};
use crate::endpoint::{Endpoint, Protocol};
use crate::hold::Question;
use crate::setup::stores::{Reception, Stranger};

/// Only a stranger who gets in where the store refuses is a failure, and only under `--strict`.
pub(super) async fn check(place: &Place, is_strict: bool) -> Outcome {
    let mut worst = Outcome::Ok(String::new());
    for gate in &place.gates {
        let outcome = at_gate(place, gate).await;
        worst = worst.max(outcome.unwrap_or_else(|error| Outcome::NotChecked(error.to_string())));
    }
    match worst {
        Outcome::Fails(why) if !is_strict => Outcome::Warning(why),
        other => other,
    }
}

async fn at_gate(place: &Place, gate: &Gate) -> io::Result<Outcome> {
    let stranger = Stranger {
        user: "",
        name: &place.subject(place.protocol()),
        host: gate.host.as_deref(),
    };
    if gate.url.has_certificate() {
        let url = gate.url.without_certificate().map_err(io::Error::other)?;
        if Question::about(stranger.name).ask(&url).await.is_err() {
            return Ok(Outcome::Ok(
                "the gate answers no client without a certificate".into(),
            ));
        }
    }
    let job = gate.url.login();
    let user = job.user.as_deref().unwrap_or_default();
    match place.protocol() {
        Protocol::Postgres => at_database(place, &gate.url, stranger, &[user, "postgres"]).await,
        // A failed login could lock the job's account.
        Protocol::Mysql => {
            let mut users = vec![user, "root"];
            users.retain(|other| job.password.is_none() || *other != user);
            at_database(place, &gate.url, stranger, &users).await
        }
        Protocol::Http | Protocol::Redis | Protocol::Tcp => Ok(match stranger.visit(&gate.url).await? {
            Reception::Admitted => compare(place, stranger, "a client without a login", ADD_CLIENTS).await,
            Reception::Refused if gate.report().is_some_and(|report| !report.logins.is_empty()) => {
                Outcome::Ok("the gate refuses a client without a login".into())
            }
            Reception::Refused => Outcome::Warning(format!(
                "the gate checks no login, so a client that may not write can still raise marks; {ADD_CLIENTS}"
            )),
        }),
    }
}

async fn at_database(
    place: &Place,
    gate: &Endpoint,
    stranger: Stranger<'_>,
    users: &[&str],
) -> io::Result<Outcome> {
    let takes = async |user| {
        let report = Question::about(stranger.name)
            .ask(&gate.with_login(user, None))
            .await;
        report
            .map(|report| report.refusal.is_none())
            .map_err(io::Error::other)
    };
    let mut worst = Outcome::Ok("the gate refuses another account".into());
    for user in users {
        let stranger = Stranger { user, ..stranger };
        if takes(user).await? && stranger.visit(gate).await? == Reception::Admitted {
            let cure =
                "let the server ask the gate's host for passwords, and name only the job's user in the rule";
            worst = worst.max(compare(place, stranger, &format!("{user} without a password"), cure).await);
        }
    }
    Ok(match worst {
        Outcome::Ok(_) if takes("fencegate_stranger").await? => Outcome::Warning(
            "the gate takes each account, so one without grants can raise marks; add user: NAME to the rule's match".into(),
        ),
        other => other,
    })
}

/// The gate has admitted this stranger.
async fn compare(place: &Place, stranger: Stranger<'_>, who: &str, cure: &str) -> Outcome {
    let stranger = Stranger {
        host: None,
        ..stranger
    };
    for server in place.store.iter().flat_map(|store| &store.servers) {
        if let Ok(Reception::Refused) = stranger.visit(server).await {
            return Outcome::Fails(format!("the gate lets in {who}, whom the store refuses; {cure}"));
        }
    }
    Outcome::Warning(format!("the gate lets in {who}, who can raise marks; {cure}"))
}

const ADD_CLIENTS: &str =
    "put a permanent login for the job into the listener's clients, as docs/access.md shows";
