//! The first lines of plain TCP that the gate answers: a session to a node, a claim and a question.

use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use super::one_way::BUF_BYTES;
use super::opening::Link;
use super::{Caught, Port};
use crate::base::Buf;
use crate::endpoint::Endpoint;
use crate::hold::presented::Presented;
use crate::report::Refusal;
use crate::wire::destination::{Answer, Destination};

pub(super) async fn open(
    port: &Port,
    presented: Option<&Presented>,
    caught: Caught,
) -> io::Result<(Link, Answer)> {
    let Some(address) = caught.fallback else {
        return ask(port, presented, caught.destination).await;
    };
    let strict = Destination {
        is_only: false,
        ..caught.destination
    };
    match ask(port, presented, strict).await? {
        (_, Answer::Refused(why)) if !Refusal::read(&why).is_for_token() => {
            ask(
                port,
                presented,
                Destination {
                    address,
                    ..caught.destination
                },
            )
            .await
        }
        opened => Ok(opened),
    }
}

async fn ask(port: &Port, presented: Option<&Presented>, to: Destination) -> io::Result<(Link, Answer)> {
    let mut greeting = pin!(greet(&port.gate, presented, to));
    if let Ok(greeted) = timeout(SILENT_MAX, &mut greeting).await {
        return greeted;
    }
    let why = "; it waits for older sessions, or the URL names no gate. With --claim URL, hold waits before the command starts";
    port.warnings.once("the gate has not answered yet", why);
    greeting.await
}

/// The gate answers when the older sessions have settled.
pub(in crate::hold) async fn claim(url: &Endpoint, presented: &Presented) -> io::Result<Answer> {
    Ok(greet(url, Some(presented), Destination::CLAIM).await?.1)
}

/// The first line of the answer to a question. It is empty if the connection ends without one.
pub(super) async fn question(url: &Endpoint) -> io::Result<String> {
    let mut stream = url.places[0].connect().await?;
    let mut inbox = Buf::default();
    stream
        .write_all(format!("FENCE {} - {}\n", url.resource(), Destination::QUESTION).as_bytes())
        .await?;
    // Else a store would wait for more.
    let _has_ended_already = stream.end_writes();
    while inbox.len() < BUF_BYTES
        && !inbox.filled().contains(&b'\n')
        && matches!(stream.read(&mut inbox).await, Ok(1..))
    {}
    Ok(String::from_utf8_lossy(inbox.filled().trim_ascii_end()).into_owned())
}

/// The refusal in the answer to a question, if the gate doesn't take this host.
pub(super) fn refusal_of_host(line: &str) -> Option<Refusal> {
    match Answer::read(format!("{line}\n").as_bytes())? {
        Answer::Refused(why) => Some(Refusal::read(&why)).filter(Refusal::is_for_host),
        Answer::Connected | Answer::Elsewhere | Answer::Observed => None,
    }
}

/// Sends the first line, and reads the answer.
async fn greet(url: &Endpoint, presented: Option<&Presented>, to: Destination) -> io::Result<(Link, Answer)> {
    let mut gate = Link::new(url.places[0].connect().await?);
    let token = presented.map(|own| format!("{} {} ", own.token(), own.labels()));
    let line = format!("FENCE {} {}{to}\n", url.resource(), token.unwrap_or_default());
    gate.send(line.as_bytes()).await?;
    let wrong =
        "it has not answered as a gate of version 0.7 or newer does at a tcp listener with preface: true";
    if let Err(error) = gate.peek(1).await {
        return Err(io::Error::new(error.kind(), wrong));
    }
    let answer = read_answer(&mut gate).await;
    Ok((gate, answer.ok_or_else(|| io::Error::other(wrong))?))
}

async fn read_answer(gate: &mut Link) -> Option<Answer> {
    for len in 1..=Answer::BYTES_MAX {
        let line = gate.peek(len).await.ok()?;
        if line.ends_with(b"\n")
            || line
                .iter()
                .zip(Answer::START.bytes())
                .any(|(came, wanted)| *came != wanted)
        {
            return Answer::read(&gate.take(len).await.ok()?);
        }
    }
    None
}

const SILENT_MAX: Duration = Duration::from_secs(5);
