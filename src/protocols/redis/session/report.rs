//! `FENCE REPORT`, by which `hold` and `verify` learn about their protection: see `wire/report.rs`.

use std::iter::once;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;

use super::access::{is_stranger, no_login};
use super::backend::reach;
use super::decision::{Decided, Decision, NotSent};
use super::login::{check_login, share_login};
use super::record::Record;
use super::relay::Relay;
use crate::config::{Target, Url};
use crate::decide::rules::redis::{Identity, Key, Notes};
use crate::decide::rules::verdict::Claims;
use crate::gate::report::{PROOF_IS_OFF, fencing, proof_of};
use crate::protocols::redis::classify::Kind;
use crate::protocols::redis::proof::try_rights;
use crate::report::{Proof, Report, server_id};
use crate::wire::report::{FENCING_PUSH, Fencing, PROOF};

/// `arguments` are the words behind `FENCE REPORT`.
pub(super) async fn decide<'a>(
    relay: &mut Relay<'a>,
    record: &mut Record,
    arguments: &[&[u8]],
) -> Decided<'a> {
    let answer = match arguments {
        [b"ON"] => {
            push_fencing(relay, Fencing::Ok);
            "OK".into()
        }
        [b"OUTAGES"] => {
            relay.profile.wants_outages = true;
            "OK".into()
        }
        [b"WRITE", command, key] => {
            let mut report = report_on(relay, &String::from_utf8_lossy(command), key);
            report.servers.extend(
                relay
                    .meanwhile(resolved(&relay.env.gate.listener.upstream.url))
                    .await?,
            );
            report.text()
        }
        [question] if question.eq_ignore_ascii_case(PROOF.as_bytes()) => {
            let mut report = report_on(relay, "set", b"");
            report.proof = Some(try_proof(relay, record).await?);
            report.text()
        }
        _ => {
            return Err(NotSent::Error(
                "ERR syntax error; FENCE REPORT is for fencegate hold and verify".into(),
            ));
        }
    };
    Ok(Decision::Answer(format!("+{answer}\r\n").into()))
}

/// A write or an exempt command with these claims passes. A client that has asked learns of the first write without a
/// fence, and until then of each exempt command.
pub(super) fn report_write(relay: &mut Relay<'_>, claims: &Claims) {
    match fencing(claims) {
        Fencing::Ok => {}
        other => push_fencing(relay, other),
    }
}

fn push_fencing(relay: &mut Relay<'_>, fencing: Fencing) {
    relay.profile.wants_fencing = fencing.gap().is_none();
    let push = format!("{FENCING_PUSH}{}\r\n", fencing.word());
    relay.pending.push_own(push.into(), false);
    relay.give_own_answers();
}

fn report_on(relay: &Relay<'_>, command: &str, name: &[u8]) -> Report {
    let (rules, mut notes) = (relay.env.rules(), Notes::default());
    let nobody = Identity::default();
    let act = relay.env.act(command, Kind::with_keys(true), &nobody);
    let key = Key { name, write: true };
    rules.extract(&act, once(key), &mut notes);
    let miss = || rules.miss(&act, once(key), &notes.claims);
    let mut report = relay.env.gate.report_on(&notes.claims, miss);
    if is_stranger(relay) {
        report.hide_marks();
    }
    report
}

/// The ids of the server's addresses. `hold` may know the server of its lock by another name.
async fn resolved(url: &Url) -> Vec<String> {
    let Target::Tcp { host, port } = &url.target else {
        return Vec::new();
    };
    match timeout(Duration::from_secs(1), lookup_host((&**host, *port))).await {
        Ok(Ok(addresses)) => addresses.map(|address| server_id(&address.to_string())).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

async fn try_proof(relay: &mut Relay<'_>, record: &mut Record) -> Result<Proof, NotSent> {
    let gate = relay.env.gate;
    if is_stranger(relay) {
        return Err(no_login(relay));
    }
    if !gate.settings.keys.upstream.proof {
        return Ok(Proof::Unused(PROOF_IS_OFF.into()));
    }
    reach(relay, record, false).await?;
    record.identify(relay).await?;
    check_login(relay)?;
    let own = match record.identity() {
        Ok(own) => own.clone(),
        Err(why) => return Ok(Proof::Fails(why.into())),
    };
    let _shared = share_login(relay);
    let trying = try_rights(&gate.listener, gate.route(), &gate.settings, own);
    let works = "the gate knows who the job's connection is, and may send CLIENT KILL";
    Ok(proof_of(relay.meanwhile(trying).await?, works, ""))
}
