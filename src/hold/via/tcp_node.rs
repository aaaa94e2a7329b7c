//! Plain TCP under `--catch`: the first line names the node, and the gate answers it. So a refusal has a reason, and
//! a node that has failed is not taken for a stale token.

use std::io;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::timeout;

use super::one_way::{Broken, OneWay};
use super::opening::{Endpoint, NotOpened, connect};
use super::refusals::is_for_token;
use super::relay::{Dialect, Session, relay};
use super::{Caught, Port};
use crate::base::Reason;
use crate::hold::presented::Presented;
use crate::wire::destination::{Answer, Destination};

struct Node {
    has_token: bool,
    was_reset: AtomicBool,
}

pub(super) async fn serve(client: Endpoint, port: &Port, caught: Caught) {
    let what = format!("the session to {}", caught.destination.address);
    let presented = match port.term.settle().await {
        Ok(presented) => presented,
        Err(silence) => return port.refusals.note_unopened(&what, &silence.to_string()),
    };
    let gate = match open(port, presented, caught).await {
        // Where the resource is fixed, the gate takes a single word for the token.
        Ok((_, Answer::Refused(why))) if is_for_token(&why) && presented.is_none() => {
            return port.refusals.note(Some(&what), Reason::MissingToken.as_str());
        }
        Ok((_, Answer::Refused(why))) if is_for_token(&why) => return port.refusals.note(Some(&what), &why),
        Ok((_, Answer::Refused(why))) => return port.refusals.note_unopened(&what, &why),
        Err(error) => return port.refusals.note_unopened(&what, &port.gate.unreachable(error)),
        Ok((gate, Answer::Connected)) => gate,
        Ok((gate, Answer::Elsewhere)) => {
            let warning = "the gate leads this address to its upstream.url, which is another one";
            port.refusals.warn_once(warning, "; both must be the same store");
            gate
        }
    };
    port.refusals.note_opened();
    let node = Node {
        has_token: presented.is_some(),
        was_reset: AtomicBool::new(false),
    };
    let session = Session::new(port);
    session.become_opaque();
    relay(&node, session, client, gate).await;
    // A reset has no reason. A new session shows whether the token is still good.
    if node.was_reset.into_inner()
        && let Ok((_, Answer::Refused(why))) = open(port, presented, caught).await
        && is_for_token(&why)
    {
        port.refusals.note(Some(&what), &why);
    }
}

async fn open(
    port: &Port,
    presented: Option<&Presented>,
    caught: Caught,
) -> Result<(Endpoint, Answer), NotOpened> {
    let Some(address) = caught.fallback else {
        return ask(port, presented, caught.destination).await;
    };
    let strict = Destination {
        is_only: false,
        ..caught.destination
    };
    match ask(port, presented, strict).await? {
        (_, Answer::Refused(why)) if !is_for_token(&why) => {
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

/// Sends the first line, and reads the answer.
async fn ask(
    port: &Port,
    presented: Option<&Presented>,
    to: Destination,
) -> Result<(Endpoint, Answer), NotOpened> {
    let mut gate = connect(port).await?;
    let token = presented.map(|own| format!("{} {} ", own.token(), own.labels()));
    let line = format!(
        "FENCE {} {}{to}\n",
        port.gate.resource(),
        token.unwrap_or_default()
    );
    gate.send(line.as_bytes()).await?;
    let answer = {
        let mut answer = pin!(read_answer(&mut gate));
        match timeout(SILENT_MAX, &mut answer).await {
            Ok(answer) => answer,
            Err(_late) => {
                let why = "; it waits for older sessions, or the URL names no gate";
                port.refusals.warn_once("the gate has not answered yet", why);
                answer.await
            }
        }
    };
    let wrong =
        "it has not answered as a gate of version 0.7 or newer does at a tcp listener with preface: true";
    Ok((gate, answer.ok_or_else(|| io::Error::other(wrong))?))
}

async fn read_answer(gate: &mut Endpoint) -> Option<Answer> {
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

impl Dialect for Node {
    type Note = ();

    fn passes_reset(&self) -> bool {
        self.was_reset.store(true, Relaxed);
        true
    }

    async fn requests(&self, bytes: &mut OneWay, session: &Session<'_, ()>) -> Result<(), Broken> {
        bytes.settle(&session.port.term);
        session.until_outdated(self.has_token, bytes.pass_all()).await
    }

    async fn answers(&self, bytes: &mut OneWay, _: &Session<'_, ()>) -> Result<(), Broken> {
        bytes.pass_all().await
    }
}

const SILENT_MAX: Duration = Duration::from_secs(5);
