//! Plain TCP: sends the token in a first line. The whole session is one write, and a reset is all that the gate
//! can say about it.

use std::io;

use tokio::time::{sleep, timeout};

use super::Port;
use super::one_way::{Broken, OneWay};
use super::opening::{Link, NotOpened, connect};
use super::relay::{Dialect, relay};
use super::session::Session;
use super::tcp_greeting::{question, refusal_of_host};
use super::tcp_stream::{self, DYING, session_name};
use crate::endpoint::Endpoint;
use crate::hold::SILENT_MAX;
use crate::hold::presented::Presented;
use crate::hold::verdict::{Effect, Outcome, Request, Target};
use crate::report::Report;

struct Tcp<'p> {
    presented: Option<&'p Presented>,
}

/// Until it is known whether a gate fences the sessions, a second connection asks.
pub(super) async fn serve(client: Link, port: &Port) {
    let session = tcp_stream::open(port);
    let whole = Request::new(session_name(port), true);
    session.expect(whole.with(Effect::None, Some(Target::default())), ());
    let opened = async { Ok::<_, NotOpened>((port.term.settle().await?, connect(port, &client).await?)) };
    match opened.await {
        Ok((presented, gate)) => {
            let tcp = Tcp { presented };
            tokio::join!(relay(&tcp, &session, client, gate), ask(port));
            tcp_stream::probe(&session).await;
        }
        Err(why) => {
            session.close(None);
            if let Some(failure) = why.failure(port) {
                port.report_ended(Request::prelude(&session_name(port)), Outcome::Failed(failure));
            }
            client.refuse(why, port, |_, _| Vec::new()).await;
        }
    }
}

async fn ask(port: &Port) {
    if port.is_gate_unknown()
        && let Ok(Ok(answer)) = timeout(SILENT_MAX, answer_of(&port.gate)).await
    {
        if let Some(refusal) = refusal_of_host(&answer) {
            let refused = Outcome::Refused(port.refused(refusal, false));
            return port.report_ended(Request::new(session_name(port), true), refused);
        }
        port.report_fencing(
            session_name(port),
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
            .until_outdated(
                self.presented.is_some(),
                tcp_stream::pass_requests(bytes, session),
            )
            .await
    }

    async fn answers(&self, bytes: &mut OneWay, session: &Session<'_, ()>) -> Result<(), Broken> {
        tcp_stream::pass_answers(bytes, session).await
    }
}
