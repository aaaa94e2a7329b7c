//! The order of the checks, and those that are the same in every protocol.

use std::io;

use super::findings::{Check, Findings, Outcome};
use super::place::{Gate, Place};
use super::scratch::{Scratch, is_refusal};
use super::{direct, spellings, uploads};
use crate::endpoint::Protocol;
use crate::hold::{OwnPort, Token};
use crate::report::{Proof, Report};
use crate::setup::stores::in_time;
use crate::setup::stores::sql::Sql;
use crate::wire::report::PROOF;

/// Whether each address is a gate, and fences the place for these locks.
pub(super) fn gate(place: &Place, locks: &[String]) -> Outcome {
    let hint = match place.protocol() {
        Protocol::Redis => ". --prefix names the beginning of the job's keys",
        _ if place.path.is_empty() => ". Name the job's folder, bucket or database in the URL",
        _ => "",
    };
    for gate in &place.gates {
        let why = match &gate.reports {
            Err(why) => why.to_string(),
            Ok([write, _]) if let Some(why) = objection(write, locks) => why + hint,
            Ok([_, removal]) if let Some(why) = removal.fencing.gap() => {
                format!("a removal passes without a fence: {why}")
            }
            Ok(_)
                if place.path.is_empty()
                    && matches!(place.protocol(), Protocol::Postgres | Protocol::Mysql) =>
            {
                format!("the place is unknown{hint}")
            }
            Ok(_) => continue,
        };
        return Outcome::Fails(match place.gates.len() {
            1 => why,
            _ => format!("{}: {why}", gate.url.address()),
        });
    }
    let names: Vec<&str> = place.resources().iter().map(|resource| &*resource.name).collect();
    let gap = match place
        .resources()
        .iter()
        .any(|resource| resource.passes_without_token)
    {
        true => ". But writes without a token can pass; missing: deny stops them",
        false => "",
    };
    Outcome::Ok(format!("a rule enforces the fence of {}{gap}", names.join(", ")))
}

fn objection(report: &Report, locks: &[String]) -> Option<String> {
    let nearest = report
        .nearest
        .as_ref()
        .map(|rule| format!(". {rule}"))
        .unwrap_or_default();
    if let Some(why) = &report.refusal {
        return Some(format!(
            "the gate refuses each write here: {why}; correct the URL or the rule{nearest}"
        ));
    }
    if let Some(why) = report.fencing.gap() {
        return Some(format!("a write passes without a fence: {why}{nearest}"));
    }
    report.resources.iter().find_map(|resource| {
        let lock = resource.lock.as_ref().filter(|lock| !locks.is_empty() && !locks.contains(lock))?;
        Some(format!("{} belongs to the lock {lock:?}; take that lock, or give the gate's name for yours with --lock-name", resource.name))
    })
}

pub(super) async fn with_tokens(scratch: &mut Scratch<'_>, tokens: &[Token; 2], findings: &mut Findings<'_>) {
    let ([first, second], place) = (tokens, scratch.place);
    findings.note(Check::LateWrite, late_write(scratch, first, second).await);
    if !findings.is_ok(Check::LateWrite) {
        return;
    }
    findings.note(
        Check::Spellings,
        spellings::check(scratch, second)
            .await
            .unwrap_or_else(not_checked),
    );
    let mut worst = None;
    for gate in &place.gates[1..] {
        worst = worst.max(Some(other_gate(scratch, gate, first).await));
    }
    let alone =
        || Outcome::NotChecked("only one gate is named. Name any other with a --via of its own".into());
    findings.note(Check::OtherGates, worst.unwrap_or_else(alone));
    findings.note(
        Check::CutUpload,
        uploads::check(scratch, second).await.unwrap_or_else(not_checked),
    );
}

/// Also gives the reason for each check that has not run.
pub(super) async fn without_token(findings: &mut Findings<'_>, has_tokens: bool, anonymous: bool) {
    let scratch = &mut Scratch::new(findings.place);
    if findings.is_ok(Check::Gate) {
        let mut worst = Outcome::Ok(String::new());
        for gate in &findings.place.gates {
            worst = worst.max(
                in_time(proof(scratch, gate))
                    .await
                    .flatten()
                    .unwrap_or_else(not_checked),
            );
        }
        findings.note(Check::Proof, worst);
        if let Some(outcome) = spellings::lacks_s3(scratch).await {
            findings.note(Check::Spellings, outcome);
        }
    }
    let outcome = direct::check(findings.place, anonymous).await;
    findings.note(Check::DirectWrite, outcome);
    let why = match has_tokens || !findings.is_ok(Check::Gate) {
        true => "an earlier check must pass first",
        false => "it needs two tokens, and verify takes none with --follow, --barrier or exec:",
    };
    for check in [
        Check::LateWrite,
        Check::OtherGates,
        Check::CutUpload,
        Check::Spellings,
        Check::Proof,
        Check::Stranger,
    ] {
        findings.note(check, Outcome::NotChecked(why.into()));
    }
}

async fn late_write(scratch: &mut Scratch<'_>, first: &Token, second: &Token) -> Outcome {
    let (old, new) = (first.shown(), second.shown());
    if let Err(error) = scratch.create(second).await {
        let cure = match &error {
            error if is_refusal(error, &["draining", "overloaded", "not-owner"]) => {
                return Outcome::NotChecked(format!("{error}. Try again later"));
            }
            error if is_refusal(error, &["stale-token"]) => {
                ". Is this the job's own lock? If its numbers have begun anew, see `fencegate fences --help`"
            }
            error if is_refusal(error, &["missing-token", "malformed-token"]) => {
                ". Correct the rule's token and its format, or give --header"
            }
            _ => "",
        };
        return Outcome::Fails(format!("the second token, {new}, can't write: {error}{cure}"));
    }
    let seen = format!("token {new} passed, then token {old} was refused");
    let mut late = Ok(());
    for _ in 0..LATE_WRITES {
        late = scratch.write(&scratch.place.gates[0], first, true).await;
        if !late
            .as_ref()
            .is_err_and(|error| is_refusal(error, &["stale-token"]))
        {
            break;
        }
    }
    match late {
        Ok(()) => Outcome::Fails(format!(
            "token {old} passed after token {new}. The rule reads the token in another place: correct its token, or give \
             --header. Or the address leads to several gates with a folder each: {SHARE}"
        )),
        Err(error) if !is_refusal(&error, &["stale-token"]) => {
            Outcome::NotChecked(format!("token {old} has failed for another reason: {error}"))
        }
        Err(_) if scratch.place.protocol() == Protocol::Tcp => {
            Outcome::Ok(format!("{seen}. No payload was sent"))
        }
        Err(_) if !scratch.may_exist => Outcome::Ok(format!(
            "{seen} at its login. The user may create no table, so nothing was written"
        )),
        Err(_) => match scratch.is_unchanged(second).await {
            Ok(true) => Outcome::Ok(format!("{seen}, and the data is unchanged")),
            Ok(false) => Outcome::Fails(format!(
                "{seen}, but a read doesn't give the data of token {new}; let upstream.url name the store itself, and no cache or replica"
            )),
            Err(error) => Outcome::NotChecked(format!("{seen}, but the data can't be read: {error}")),
        },
    }
}

async fn other_gate(scratch: &mut Scratch<'_>, gate: &Gate, first: &Token) -> Outcome {
    let (address, old) = (gate.url.address(), first.shown());
    match scratch.write(gate, first, true).await {
        Err(error) if is_refusal(&error, &["stale-token", "not-owner"]) => {
            Outcome::Ok(format!("each refuses token {old} too, or is a standby"))
        }
        Err(error) => Outcome::Fails(format!(
            "{address} doesn't refuse token {old} as stale: {error}. Mend that, and {SHARE}"
        )),
        Ok(()) => Outcome::Fails(format!(
            "{address} lets token {old} pass, so the gates don't share their marks; {SHARE}"
        )),
    }
}

async fn proof(scratch: &Scratch<'_>, gate: &Gate) -> io::Result<Outcome> {
    let answer = match gate.url.protocol {
        Protocol::Http | Protocol::Tcp => {
            return Ok(Outcome::NotChecked(
                "this protocol has no proof; settle_after must cover the longest write".into(),
            ));
        }
        Protocol::Redis => scratch
            .command(gate, None, &["FENCE", "REPORT", PROOF])
            .await?
            .as_str()
            .unwrap_or_default()
            .to_owned(),
        Protocol::Postgres | Protocol::Mysql => {
            let port = OwnPort::without_token(&gate.url)?;
            let opened = Sql::open(&port, &gate.url, &scratch.place.path, Some(PROOF)).await;
            opened.err().map(|error| error.to_string()).unwrap_or_default()
        }
    };
    Ok(match Report::read(&answer).and_then(|report| report.proof) {
        Some(Proof::Works(how)) => Outcome::Ok(how),
        Some(Proof::Fails(why)) => Outcome::Fails(why),
        Some(Proof::Unused(why)) => {
            Outcome::NotChecked(format!("the gate waits for settle_after here: {why}"))
        }
        None => Outcome::NotChecked(answer),
    })
}

fn not_checked(error: io::Error) -> Outcome {
    Outcome::NotChecked(error.to_string())
}

/// Each has a connection of its own, which a load balancer may give to another gate.
const LATE_WRITES: usize = 8;
const SHARE: &str = "give all gates the same rules and the same store: { kind: etcd }, or run only one";
