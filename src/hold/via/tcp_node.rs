//! Plain TCP under `--catch`: the first line names the node, and the gate answers it. So a refusal has a reason, and
//! a node that has failed is not taken for a stale token.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::timeout;

use super::evidence::{Outcome, Tally};
use super::failure::Failure;
use super::handshake::Handshake;
use super::one_way::{Broken, OneWay};
use super::opening::Link;
use super::refusals::Blame;
use super::relay::{Dialect, Session, relay};
use super::request::{Effect, Request, Target};
use super::tcp_greeting::{claim, open};
use super::tcp_turns::Turns;
use super::{Caught, Port, waits};
use crate::base::Reason;
use crate::hold::presented::Presented;
use crate::report::{Refusal, RefusalKind};
use crate::wire::destination::Answer;
use crate::wire::report::Fencing;

struct Node<'p> {
    has_token: bool,
    was_reset: AtomicBool,
    turns: Turns<'p>,
}

/// The gate's side of a session that has begun, and the token that it has.
type Begun<'p> = (Link, Option<&'p Presented>);

/// The job's `connect` fails if the session can't begin. If the gate lets it wait, it succeeds.
pub(super) async fn serve_if_reached(handshake: Handshake, port: Arc<Port>, caught: Caught) {
    let mut beginning = pin!(begin(&port, caught));
    let early = timeout(CONNECT_MAX, &mut beginning).await;
    if matches!(early, Ok(None)) {
        return;
    }
    let Ok(client) = handshake.complete(port.number).await.map(Link::of_client) else {
        return;
    };
    let begun = match early {
        Ok(begun) => begun,
        Err(_late) => {
            // The job may take what it writes now for sent.
            port.refusals.note_waiting(&session_to(caught), Blame::Gate);
            beginning.await
        }
    };
    if let Some(begun) = begun {
        forward(client, begun, &port, caught).await;
    }
}

/// For a client that has connected to the local port itself.
pub(super) async fn serve(client: Link, port: &Port, caught: Caught) {
    if let Some(begun) = begin(port, caught).await {
        forward(client, begun, port, caught).await;
    }
}

async fn begin(port: &Port, caught: Caught) -> Option<Begun<'_>> {
    let what = session_to(caught);
    let refusals = &port.refusals;
    refusals.note_waiting(&what, Blame::Node);
    let settled = port.term.settle().await;
    let presented = settled
        .inspect_err(|silence| refusals.note_failed(&what, &silence.to_string(), Blame::Gate))
        .ok()?;
    let start = Request::new(what.clone(), false, ()).with(Effect::Prelude, Some(Target::default()));
    let opened = waits::during(port, &start, open(port, presented, caught)).await;
    tally_start(&start, &opened, port);
    match opened {
        Ok((_, Answer::Refused(why))) => match Refusal::read(&why) {
            refusal if !refusal.is_for_token() => refusals.note_failed(&what, &why, blame(&refusal)),
            refusal if presented.is_some() => refusals.note(Some(&what), &refusal),
            // Where the resource is fixed, the gate takes a single word for a malformed token.
            _ => refusals.note(Some(&what), &Refusal::read(Reason::MissingToken.as_str())),
        },
        Err(error) => refusals.note_failed(&what, &port.gate.unreachable(error), Blame::Gate),
        Ok((gate, answer)) => {
            if answer == Answer::Elsewhere {
                let warning = "the gate leads this address to its upstream.url, which is another one";
                refusals.warn_once(warning, "; both must be the same store");
            }
            refusals.note_opened();
            port.note_fencing(
                &what,
                Some(if answer == Answer::Observed {
                    Fencing::Observed
                } else {
                    Fencing::Ok
                }),
            );
            return Some((gate, presented));
        }
    }
    None
}

/// Whatever the reason of a failure is, the client may turn to another node.
fn tally_start(start: &Request<()>, opened: &io::Result<(Link, Answer)>, port: &Port) {
    let why = match opened {
        Ok((_, Answer::Refused(why))) => why.clone(),
        Ok(_) => return Tally::new(port).answered(start, Outcome::Done),
        Err(error) => port.gate.unreachable(error),
    };
    Tally::new(port).failed(start, &Failure::new(RefusalKind::Temporary, &why));
}

fn blame(refusal: &Refusal) -> Blame {
    match refusal.kind() {
        RefusalKind::Unreachable | RefusalKind::InDoubt => Blame::Node,
        RefusalKind::Final if refusal.reason == Some(Reason::NotAllowed) => Blame::Node,
        RefusalKind::Token | RefusalKind::Temporary | RefusalKind::Final => Blame::Gate,
    }
}

fn session_to(caught: Caught) -> String {
    format!("the session to {}", caught.destination.address)
}

async fn forward(client: Link, (gate, presented): Begun<'_>, port: &Port, caught: Caught) {
    let node = Node {
        has_token: presented.is_some(),
        was_reset: AtomicBool::new(false),
        turns: Turns::new(port),
    };
    let session = Session::new(port);
    session.become_opaque();
    let end = relay(&node, session, client, gate).await;
    node.turns.judge(end).await;
    // A reset has no reason. A claim shows whether the gate is there, and the token still good.
    let Some(presented) = presented.filter(|_| node.was_reset.into_inner()) else {
        return;
    };
    let what = session_to(caught);
    let refusals = &port.refusals;
    match claim(&port.gate, presented).await {
        Ok(Answer::Refused(why)) => match Refusal::read(&why) {
            refusal if refusal.is_for_token() => refusals.note(Some(&what), &refusal),
            _ => refusals.note_failed(&what, &why, Blame::Gate),
        },
        Err(error) => refusals.note_failed(&what, &port.gate.unreachable(error), Blame::Gate),
        Ok(_) => {}
    }
}

impl Dialect for Node<'_> {
    type Note = ();

    fn passes_reset(&self) -> bool {
        self.was_reset.store(true, Relaxed);
        true
    }

    async fn requests(&self, bytes: &mut OneWay, session: &Session<'_, ()>) -> Result<(), Broken> {
        bytes.settle(&session.port.term);
        session
            .until_outdated(self.has_token, self.turns.pass_requests(bytes))
            .await
    }

    async fn answers(&self, bytes: &mut OneWay, session: &Session<'_, ()>) -> Result<(), Broken> {
        self.turns.pass_answers(bytes, session).await
    }
}

/// More than the default of the gate's `connect_timeout`.
const CONNECT_MAX: Duration = Duration::from_secs(3);
