//! A plain TCP connection from `hold` to a gate begins with a line `FENCE …`. This file sends the three kinds of that
//! line which the gate answers:
//!
//! - the start of a session to a given node of the store (`hold --catch`),
//! - a claim, which presents the token and sends no data, so that older holders are shut out (`--claim`),
//! - a query whether the gate fences the resource.

use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use super::direction::BUF_BYTES;
use super::opening::RelaySocket;
use super::{CaughtAddress, LocalPort};
use crate::base::ByteBuf;
use crate::endpoint::Endpoint;
use crate::hold::presented::PresentedTokens;
use crate::report::GateRefusal;
use crate::wire::destination::{PrefaceDestination, PrefaceResponse};

/// Starts a session to the caught node. If the gate refuses the address, the node's other address is tried.
pub(super) async fn open(
    port: &LocalPort,
    presented: Option<&PresentedTokens>,
    caught: CaughtAddress,
) -> io::Result<(RelaySocket, PrefaceResponse)> {
    let Some(address) = caught.fallback else {
        return greet_and_warn(port, presented, caught.destination).await;
    };
    let strict = PrefaceDestination {
        is_only: false,
        ..caught.destination
    };
    match greet_and_warn(port, presented, strict).await? {
        (_, PrefaceResponse::Refused(why)) if !GateRefusal::read(&why).is_for_token() => {
            greet_and_warn(
                port,
                presented,
                PrefaceDestination {
                    address,
                    ..caught.destination
                },
            )
            .await
        }
        opened => Ok(opened),
    }
}

async fn greet_and_warn(
    port: &LocalPort,
    presented: Option<&PresentedTokens>,
    to: PrefaceDestination,
) -> io::Result<(RelaySocket, PrefaceResponse)> {
    let mut greeting = pin!(greet(&port.gate, presented, to));
    if let Ok(greeted) = timeout(WARN_AFTER, &mut greeting).await {
        return greeted;
    }
    let why = "; it waits for older sessions, or the URL names no gate. With --claim URL, hold waits before the command starts";
    port.warnings.once("the gate has not answered yet", why);
    greeting.await
}

/// Claims the URL's resource. The gate answers when the writes of older sessions can no longer take effect.
pub(in crate::hold) async fn claim(
    url: &Endpoint,
    presented: &PresentedTokens,
) -> io::Result<PrefaceResponse> {
    Ok(greet(url, Some(presented), PrefaceDestination::CLAIM).await?.1)
}

/// Sends the query, and returns the first line of the response. That is empty if the connection ends without one.
pub(super) async fn query(url: &Endpoint) -> io::Result<String> {
    let mut stream = url.hosts[0].connect().await?;
    let mut inbox = ByteBuf::default();
    stream
        .write_all(
            format!(
                "FENCE {} - {}\n",
                url.resource(),
                PrefaceDestination::REPORT_QUERY
            )
            .as_bytes(),
        )
        .await?;
    // Close our side, or a real store at this address would wait for more.
    let _has_ended_already = stream.end_writes();
    while inbox.len() < BUF_BYTES
        && !inbox.filled().contains(&b'\n')
        && matches!(stream.read(&mut inbox).await, Ok(1..))
    {}
    Ok(String::from_utf8_lossy(inbox.filled().trim_ascii_end()).into_owned())
}

/// The refusal in the response to a query, if the gate doesn't allow this host.
pub(super) fn refusal_of_host(line: &str) -> Option<GateRefusal> {
    match PrefaceResponse::read(format!("{line}\n").as_bytes())? {
        PrefaceResponse::Refused(why) => {
            Some(GateRefusal::read(&why)).filter(GateRefusal::is_host_not_allowed)
        }
        PrefaceResponse::Connected | PrefaceResponse::Elsewhere | PrefaceResponse::Observed => None,
    }
}

/// Sends the first line, and reads the response.
async fn greet(
    url: &Endpoint,
    presented: Option<&PresentedTokens>,
    to: PrefaceDestination,
) -> io::Result<(RelaySocket, PrefaceResponse)> {
    let mut gate = RelaySocket::new(url.hosts[0].connect().await?);
    let token = presented.map(|own| format!("{} {} ", own.token(), own.labels()));
    let line = format!("FENCE {} {}{to}\n", url.resource(), token.unwrap_or_default());
    gate.send(line.as_bytes()).await?;
    let wrong = "it has not answered as a gate does at a tcp listener with preface: true";
    if let Err(error) = gate.peek(1).await {
        return Err(io::Error::new(error.kind(), wrong));
    }
    let response = read_response(&mut gate).await;
    Ok((gate, response.ok_or_else(|| io::Error::other(wrong))?))
}

async fn read_response(gate: &mut RelaySocket) -> Option<PrefaceResponse> {
    for len in 1..=PrefaceResponse::BYTES_MAX {
        let line = gate.peek(len).await.ok()?;
        if line.ends_with(b"\n")
            || line
                .iter()
                .zip(PrefaceResponse::START.bytes())
                .any(|(came, wanted)| *came != wanted)
        {
            return PrefaceResponse::read(&gate.take(len).await.ok()?);
        }
    }
    None
}

/// How long `hold` waits for the gate's answer before it prints a warning.
const WARN_AFTER: Duration = Duration::from_secs(5);
