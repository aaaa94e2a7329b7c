//! Forwards the bytes of plain TCP, and reports which side has sent last.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::one_way::{Broken, OneWay};
use super::session::Session;
use super::{Caught, Port, Purpose, tcp_greeting};
use crate::hold::verdict::{Connection, Event};
use crate::wire::destination::{Answer, Destination};

pub(super) fn open(port: &Port) -> Session<'_, ()> {
    let session = Session::open(port, None);
    session.report(Event::Plain {
        what: session_name(port),
        has_begun: port.is_caught(),
    });
    session
}

pub(super) async fn pass_requests(bytes: &mut OneWay, session: &Session<'_, ()>) -> Result<(), Broken> {
    bytes.pass(bytes.received.len()).await?;
    while bytes.receive().await? {
        session.report(Event::BytesSent);
        bytes.pass(bytes.received.len()).await?;
    }
    Ok(())
}

pub(super) async fn pass_answers(bytes: &mut OneWay, session: &Session<'_, ()>) -> Result<(), Broken> {
    while bytes.receive().await? {
        session.report(Event::BytesReceived);
        bytes.pass(bytes.received.len()).await?;
    }
    Ok(())
}

/// After the session's end: tells the judge whether the store is alive, if it needs to know.
pub(super) async fn probe(session: &Session<'_, ()>) {
    if session.judged(Connection::needs_probe) == Some(true) {
        let is_store_alive = is_alive(session.port).await;
        session.report(Event::Probed { is_store_alive });
    }
}

/// The name of a session in messages.
pub(super) fn session_name(port: &Port) -> String {
    format!("the session for {}", port.gate.resource())
}

/// Opens an empty session.
async fn is_alive(port: &Port) -> bool {
    let node = match port.purpose {
        Purpose::Caught(mut caught) => {
            caught.destination.address.set_port(caught.lasting_port);
            caught
                .fallback
                .iter_mut()
                .for_each(|other| other.set_port(caught.lasting_port));
            caught
        }
        Purpose::Given | Purpose::FromReply => Caught {
            catch: 0,
            // A listener with one store takes any address.
            destination: Destination {
                address: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
                is_only: true,
            },
            fallback: None,
            lasting_port: 1,
        },
    };
    sleep(DYING).await;
    match timeout(PROBE_MAX, tcp_greeting::open(port, port.term.presented(), node)).await {
        Ok(Ok((_, Answer::Refused(_))) | Err(_)) | Err(_) => false,
        Ok(Ok(_)) => true,
    }
}

/// A dying process may close its listener after its connections.
pub(super) const DYING: Duration = Duration::from_millis(100);
const PROBE_MAX: Duration = Duration::from_secs(4);
