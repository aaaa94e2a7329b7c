//! Plain TCP under `--catch`: the first line names the node, and the gate answers it. So a refusal has a reason, and
//! a node that has failed is not taken for a stale token.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::handshake::Handshake;
use super::one_way::{Broken, OneWay};
use super::opening::Link;
use super::relay::{Dialect, relay};
use super::session::Session;
use super::tcp_greeting::{claim, open};
use super::{Caught, Port, peer, tcp_stream, waits};
use crate::base::Reason;
use crate::hold::presented::Presented;
use crate::hold::verdict::{Effect, Failure, NodeEvent, Outcome, PortEvent, Request, Target};
use crate::report::{Refusal, RefusalKind};
use crate::wire::destination::Answer;
use crate::wire::report::Fencing;

struct Node {
    has_token: bool,
    was_reset: AtomicBool,
}

/// The gate's side of a session that has begun, and the token that it has.
type Begun<'p> = (Link, Option<&'p Presented>);

/// The job's `connect` fails if the session can't begin. If the gate lets it wait, it succeeds.
pub(super) async fn serve_if_reached(handshake: Handshake, port: Arc<Port>, caught: Caught) {
    let began = Instant::now();
    let client = handshake.peer;
    // `hold` has a copy of the socket, so only the job's open files show whether its `connect` still waits.
    let gives_up = || began.elapsed() >= AWAY_MAX || peer::process_of_job(client, port.id.number).is_none();
    let mut beginning = pin!(begin(&port, caught, gives_up));
    let early = timeout(CONNECT_MAX, &mut beginning).await;
    if matches!(early, Ok(None)) {
        return;
    }
    let Ok(client) = handshake.complete(port.id.number).await.map(Link::of_client) else {
        return;
    };
    let begun = match early {
        Ok(begun) => begun,
        Err(_late) => {
            report(&port, caught, NodeEvent::Late);
            beginning.await
        }
    };
    if let Some(begun) = begun {
        forward(client, begun, &port, caught).await;
    }
}

/// For a client that has connected to the local port itself.
pub(super) async fn serve(client: Link, port: &Port, caught: Caught) {
    if let Some(begun) = begin(port, caught, || client.has_left()).await {
        forward(client, begun, port, caught).await;
    }
}

async fn begin(port: &Port, caught: Caught, gives_up: impl Fn() -> bool) -> Option<Begun<'_>> {
    let what = session_to(caught);
    report(port, caught, NodeEvent::Asked);
    let settled = port.term.settle().await;
    let presented = settled
        .inspect_err(|silence| report(port, caught, NodeEvent::Failed(silence.to_string())))
        .ok()?;
    let opening = port.reach(gives_up, || open(port, presented, caught));
    let opened = waits::during(port, &what, Target::default(), opening).await;
    let start = Request::prelude(&what).with(Effect::Prelude, Some(Target::default()));
    port.report_ended(start, outcome_of_start(&opened, port));
    let event = match opened {
        Ok((_, Answer::Refused(why))) => NodeEvent::Refused(port.refused(refusal(&why, presented), true)),
        Err(error) => NodeEvent::Failed(port.gate.unreachable(error)),
        Ok((gate, answer)) => {
            report_opened(port, caught, &answer);
            return Some((gate, presented));
        }
    };
    report(port, caught, event);
    None
}

/// Whatever the reason of a failure is, the client may turn to another node.
fn outcome_of_start(opened: &io::Result<(Link, Answer)>, port: &Port) -> Outcome {
    let why = match opened {
        Ok((_, Answer::Refused(why))) => why.clone(),
        Ok(_) => return Outcome::Done,
        Err(error) => port.gate.unreachable(error),
    };
    Outcome::Failed(Failure::new(RefusalKind::Temporary, &why))
}

fn refusal(why: &str, presented: Option<&Presented>) -> Refusal {
    match Refusal::read(why) {
        // Where the resource is fixed, the gate takes a single word for a malformed token.
        refusal if refusal.is_for_token() && presented.is_none() => {
            Refusal::read(Reason::MissingToken.as_str())
        }
        refusal => refusal,
    }
}

fn report_opened(port: &Port, caught: Caught, answer: &Answer) {
    if *answer == Answer::Elsewhere {
        let warning = "the gate leads this address to its upstream.url, which is another one";
        port.warnings.once(warning, "; both must be the same store");
    }
    report(port, caught, NodeEvent::Opened);
    let fencing = match answer {
        Answer::Observed => Fencing::Observed,
        _ => Fencing::Ok,
    };
    port.report_fencing(session_to(caught), Some(fencing));
}

fn report(port: &Port, caught: Caught, event: NodeEvent) {
    let what = session_to(caught);
    port.report(PortEvent::Node { what, event });
}

fn session_to(caught: Caught) -> String {
    format!("the session to {}", caught.destination.address)
}

async fn forward(client: Link, (gate, presented): Begun<'_>, port: &Port, caught: Caught) {
    let node = Node {
        has_token: presented.is_some(),
        was_reset: AtomicBool::new(false),
    };
    let session = tcp_stream::open(port);
    relay(&node, &session, client, gate).await;
    tcp_stream::probe(&session).await;
    // A reset has no reason. A claim shows whether the gate is there, and the token still good.
    let Some(presented) = presented.filter(|_| node.was_reset.into_inner()) else {
        return;
    };
    let event = match claim(&port.gate, presented).await {
        Ok(Answer::Refused(why)) => match Refusal::read(&why) {
            refusal if refusal.is_for_token() => NodeEvent::Refused(port.refused(refusal, true)),
            _ => NodeEvent::Failed(why),
        },
        Err(error) => NodeEvent::Failed(port.gate.unreachable(error)),
        Ok(_) => return,
    };
    report(port, caught, event);
}

impl Dialect for Node {
    type Note = ();

    fn passes_reset(&self) -> bool {
        self.was_reset.store(true, Relaxed);
        true
    }

    async fn requests(&self, bytes: &mut OneWay, session: &Session<'_, ()>) -> Result<(), Broken> {
        bytes.settle(&session.port.term);
        session
            .until_outdated(self.has_token, tcp_stream::pass_requests(bytes, session))
            .await
    }

    async fn answers(&self, bytes: &mut OneWay, session: &Session<'_, ()>) -> Result<(), Broken> {
        tcp_stream::pass_answers(bytes, session).await
    }
}

/// More than the default of the gate's `connect_timeout`.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Less than that, so that `connect` fails if the gate stays away.
const AWAY_MAX: Duration = Duration::from_millis(2500);
