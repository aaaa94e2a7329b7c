//! Plain TCP under `--strict`. `hold` can't read the bytes, so all that the client sends is a write. It has arrived
//! when the store sends something back, or when the session ends in good order.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::evidence::{Outcome, Tally};
use super::failure::Failure;
use super::one_way::{Broken, OneWay};
use super::relay::{End, Session};
use super::request::{Effect, Fingerprint, Request};
use super::{Caught, Port, Purpose, tcp_greeting};
use crate::wire::destination::{Answer, Destination};

/// Which side of a session has sent last.
pub(super) struct Turns<'p> {
    port: &'p Port,
    /// When the client has sent its last bytes, if the store has sent none since.
    unanswered: Mutex<Option<Instant>>,
    has_answer: AtomicBool,
}

/// If the session's task ends before [`Turns::judge`] has, the unanswered bytes count as lost.
impl Drop for Turns<'_> {
    fn drop(&mut self) {
        if let Some(write) = self.take_unanswered() {
            Tally::new(self.port).failed(&write, &Failure::broken());
        }
    }
}

impl<'p> Turns<'p> {
    pub(super) fn new(port: &'p Port) -> Self {
        Turns {
            port,
            unanswered: Mutex::default(),
            has_answer: AtomicBool::new(false),
        }
    }

    pub(super) async fn pass_requests(&self, bytes: &mut OneWay) -> Result<(), Broken> {
        bytes.pass(bytes.received.len()).await?;
        while bytes.receive().await? {
            *self.unanswered.lock() = Some(Instant::now());
            bytes.pass(bytes.received.len()).await?;
        }
        Ok(())
    }

    pub(super) async fn pass_answers(
        &self,
        bytes: &mut OneWay,
        session: &Session<'_, ()>,
    ) -> Result<(), Broken> {
        while bytes.receive().await? {
            if !self.has_answer.swap(true, Relaxed) {
                // The session waits no more.
                session.change_first(|first| first.target = None);
            }
            if let Some(write) = self.take_unanswered() {
                session.tally().answered(&write, Outcome::Done);
            }
            bytes.pass(bytes.received.len()).await?;
        }
        Ok(())
    }

    /// Decides about the client's last bytes. They may be a lost write, or only a goodbye.
    pub(super) async fn judge(&self, end: End) {
        let port = self.port;
        let mut tally = Tally::new(port);
        let has_answer = self.has_answer.load(Relaxed);
        let Some(sent_at) = self.unanswered.lock().filter(|_| port.is_strict()) else {
            if end.is_broken && !end.is_by_client && !has_answer && !port.is_caught() {
                tally.failed(&Request::prelude(&session_name(port)), &Failure::broken());
            }
            return;
        };
        let is_lost = match (end.is_by_client, end.is_broken) {
            (true, false) => sent_at.elapsed() > PROMPT && !is_alive(port).await,
            (true, true) => !has_answer || !is_alive(port).await,
            (false, false) => !is_alive(port).await,
            (false, true) => true,
        };
        // The write is taken only now, so that `drop` counts it if the task ends during `is_alive`.
        let Some(write) = self.take_unanswered() else {
            return;
        };
        if is_lost {
            tally.failed(&write, &Failure::broken());
        } else if !has_answer {
            tally.answered(&write, Outcome::Done);
        }
    }

    fn take_unanswered(&self) -> Option<Request<()>> {
        let sent_at = self.unanswered.lock().take().filter(|_| self.port.is_strict())?;
        Some(Request {
            sent_at,
            effect: Effect::Write(Fingerprint::of(())),
            ..Request::new(session_name(self.port), true, ())
        })
    }
}

/// The name of a session in messages.
pub(super) fn session_name(port: &Port) -> String {
    format!("the session for {}", port.gate.resource())
}

/// A store that dies ends its connections as one that has read a goodbye does. An empty session shows the difference.
async fn is_alive(port: &Port) -> bool {
    let node = match port.purpose {
        Purpose::Caught(caught) => caught,
        Purpose::Given | Purpose::FromReply => Caught {
            catch: 0,
            // A listener with one store takes any address.
            destination: Destination {
                address: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
                is_only: true,
            },
            fallback: None,
        },
    };
    sleep(DYING).await;
    match timeout(PROBE_MAX, tcp_greeting::open(port, port.term.presented(), node)).await {
        Ok(Ok((_, Answer::Refused(_))) | Err(_)) | Err(_) => false,
        Ok(Ok(_)) => true,
    }
}

/// If the store ends a session as soon as its client has, nothing is asked.
const PROMPT: Duration = Duration::from_millis(250);
/// A dying process may close its listener after its connections.
pub(super) const DYING: Duration = Duration::from_millis(100);
const PROBE_MAX: Duration = Duration::from_secs(4);
