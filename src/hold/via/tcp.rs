//! Plain TCP: sends the token in a first line. The whole session is one write, and a reset is all that the gate
//! can say about it.

use std::io;

use tokio::time::{sleep, timeout};

use super::Port;
use super::one_way::{Broken, OneWay};
use super::opening::{Link, NotOpened, connect};
use super::relay::{Dialect, Session, relay};
use super::request::{Effect, Request, Target};
use super::tcp_greeting::question;
use super::tcp_turns::{DYING, Turns, session_name};
use crate::endpoint::Endpoint;
use crate::hold::SILENT_MAX;
use crate::hold::presented::Presented;
use crate::report::Report;

struct Tcp<'p> {
    presented: Option<&'p Presented>,
    turns: Turns<'p>,
}

/// Until it is known whether a gate fences the sessions, a second connection asks.
pub(super) async fn serve(client: Link, port: &Port) {
    let session = Session::new(port);
    session.become_opaque();
    let whole = Request::new(session_name(port), true, ());
    session.expect(Some(whole.with(Effect::None, Some(Target::default()))));
    let opened = async { Ok::<_, NotOpened>((port.term.settle().await?, connect(port).await?)) };
    match opened.await {
        Ok((presented, gate)) => {
            let tcp = Tcp {
                presented,
                turns: Turns::new(port),
            };
            let (end, ()) = tokio::join!(relay(&tcp, session, client, gate), ask(port));
            tcp.turns.judge(end).await;
        }
        Err(why) => {
            if let Some(failure) = why.failure(port) {
                session
                    .tally()
                    .failed(&Request::prelude(&session_name(port)), &failure);
            }
            client.refuse(why, port, |_, _| Vec::new()).await;
        }
    }
}

async fn ask(port: &Port) {
    if port.protection.is_unknown()
        && let Ok(Ok(answer)) = timeout(SILENT_MAX, answer_of(&port.gate)).await
    {
        port.note_fencing(
            &session_name(port),
            Report::read(&answer).map(|report| report.fencing),
        );
    }
}

/// A store may end the connection without an answer, and so does a gate that dies. A second try tells them apart,
/// because a dead gate takes no connection.
async fn answer_of(gate: &Endpoint) -> io::Result<String> {
    let answer = question(gate).await?;
    if !answer.is_empty() {
        return Ok(answer);
    }
    sleep(DYING).await;
    question(gate).await
}

impl Dialect for Tcp<'_> {
    type Note = ();

    async fn requests(&self, bytes: &mut OneWay, session: &Session<'_, ()>) -> Result<(), Broken> {
        let mut line = format!("FENCE {}", session.port.gate.resource());
        if let Some(presented) = self.presented {
            line = format!("{line} {}", presented.token());
            // Gates before version 0.3 refuse a longer line, and can't say why.
            if presented.is_name_asked_for() {
                line = format!("{line} {}", presented.labels());
            }
        }
        bytes.received = (line + "\n").into_bytes();
        bytes.settle(&session.port.term);
        session
            .until_outdated(self.presented.is_some(), self.turns.pass_requests(bytes))
            .await
    }

    async fn answers(&self, bytes: &mut OneWay, session: &Session<'_, ()>) -> Result<(), Broken> {
        self.turns.pass_answers(bytes, session).await
    }
}
