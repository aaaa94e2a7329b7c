//! Forwards the bytes of a plain TCP session between the job (the user's command that `hold` runs) and a gate, and
//! reports which side has sent last.
//!
//! `hold --strict` takes bytes from the store as the sign that the job's bytes have arrived. If the last bytes got no
//! response, this file checks afterwards whether the store is still alive.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::direction::{BrokenSide, RelayDirection};
use super::session::RelaySession;
use super::{CaughtAddress, LocalPort, PortPurpose, tcp_greeting};
use crate::hold::verdict::{ConnectionEvent, ConnectionTracker};
use crate::wire::destination::{PrefaceDestination, PrefaceResponse};

pub(super) fn open(port: &LocalPort) -> RelaySession<'_, ()> {
    let session = RelaySession::open(port, None);
    session.report(ConnectionEvent::Plain {
        what: session_name(port),
        has_begun: port.is_caught(),
    });
    session
}

pub(super) async fn pass_requests(
    bytes: &mut RelayDirection,
    session: &RelaySession<'_, ()>,
) -> Result<(), BrokenSide> {
    bytes.pass(bytes.received.len()).await?;
    while bytes.receive().await? {
        session.report(ConnectionEvent::BytesSent);
        bytes.pass(bytes.received.len()).await?;
    }
    Ok(())
}

pub(super) async fn pass_responses(
    bytes: &mut RelayDirection,
    session: &RelaySession<'_, ()>,
) -> Result<(), BrokenSide> {
    while bytes.receive().await? {
        session.report(ConnectionEvent::BytesReceived);
        bytes.pass(bytes.received.len()).await?;
    }
    Ok(())
}

/// After the session's end, checks and reports whether the store is alive, if the job's exit code depends on that.
pub(super) async fn probe(session: &RelaySession<'_, ()>) {
    if session.with_tracker(ConnectionTracker::needs_probe) == Some(true) {
        let is_store_alive = is_alive(session.port).await;
        session.report(ConnectionEvent::Probed { is_store_alive });
    }
}

/// The name of a session in messages.
pub(super) fn session_name(port: &LocalPort) -> String {
    format!("the session for {}", port.gate.resource())
}

/// Checks whether the store is alive, by opening an empty session through the gate.
async fn is_alive(port: &LocalPort) -> bool {
    let node = match port.purpose {
        PortPurpose::Caught(mut caught) => {
            caught.destination.address.set_port(caught.liveness_port);
            caught
                .fallback
                .iter_mut()
                .for_each(|other| other.set_port(caught.liveness_port));
            caught
        }
        PortPurpose::Given | PortPurpose::FromReply => CaughtAddress {
            catch: 0,
            // The address is a dummy, because a listener with one store accepts any.
            destination: PrefaceDestination {
                address: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
                is_only: true,
            },
            fallback: None,
            liveness_port: 1,
        },
    };
    sleep(EXIT_DELAY).await;
    match timeout(
        PROBE_TIMEOUT,
        tcp_greeting::open(port, port.term.presented(), node),
    )
    .await
    {
        Ok(Ok((_, PrefaceResponse::Refused(_))) | Err(_)) | Err(_) => false,
        Ok(Ok(_)) => true,
    }
}

/// A pause before a check that a server is alive. A dying process may close its listener only after its connections.
pub(super) const EXIT_DELAY: Duration = Duration::from_millis(100);
/// How long the check of the store may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
