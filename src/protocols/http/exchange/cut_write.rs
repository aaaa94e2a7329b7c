//! Waits for the end of a write that the gate has cut (stopped in the middle) after the backend may already have
//! received enough to apply it.
//!
//! After a TCP reset, the gate would never learn when the backend has finished. So the gate only half-closes the
//! connection. The write has *settled* (can no longer take effect) when the backend has responded, or has closed its
//! side too. The second case is needed because MinIO never responds to a body that ends inside its checksum. If neither
//! happens, the write is *in doubt*: it may still take effect, and new lock holders have to wait.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use super::super::HttpGate;
use super::response::RESPONSE_HEAD_MAX;
use crate::base::Reason;
use crate::gate::upstream::UpstreamConn;
use crate::marks::keeper::Flight;
use crate::wire::http1::{
    BodyFraming, BodyPiece, BodyReader, HeaderStorage, ResponseError, find_head_end, parse_response,
    repair_response_head,
};

/// A write that was cut, and that the backend may still apply. Dropping it resets the connection and leaves it in doubt.
#[derive(Debug)]
pub(crate) struct CutWrite<'k> {
    pub(super) conn: UpstreamConn,
    /// The write's permit to reach the backend. New lock holders wait for it.
    pub(super) flight: Flight<'k>,
}

impl<'k> CutWrite<'k> {
    /// Waits until the backend has finished with the write.
    ///
    /// # Errors
    /// The flight that is in doubt, and why. Its connection has been reset.
    pub(crate) async fn settle(mut self, gate: &HttpGate) -> Result<(), (Flight<'k>, Reason)> {
        let upstream = &gate.settings.keys.upstream;
        let mut expiry = self.flight.expiry_waiter();
        let expired = poll_fn(|cx| {
            expiry
                .as_mut()
                .map_or(Poll::Pending, |expiry| expiry.poll_expired(cx))
        });
        let reason = tokio::select! {
            biased;
            () = expired => Reason::NotOwner,
            () = tokio::time::sleep(upstream.response_timeout) => Reason::UpstreamTimeout,
            status = self.read_final_status() => match status {
                Ok(status) if status.is_none_or(|status| !upstream.in_doubt_statuses.contains(&status)) => {
                    drop(self.conn);
                    self.flight.settle();
                    return Ok(());
                }
                Ok(_) | Err(_) => Reason::UpstreamFailed,
            },
        };
        Err((self.flight, reason))
    }

    /// The status of the backend's whole response. `None` if it has closed the connection without one.
    async fn read_final_status(&mut self) -> io::Result<Option<u16>> {
        self.conn.end_writes()?;
        let Some((status, framing)) = self.final_head().await? else {
            return Ok(None);
        };
        let mut body = BodyReader::lenient(framing, RESPONSE_HEAD_MAX);
        loop {
            match body.next(self.conn.inbox.filled()).map_err(io::Error::other)? {
                BodyPiece::End { .. } => return Ok(Some(status)),
                BodyPiece::Data { skip, len } => self.conn.inbox.consume(skip + len),
                BodyPiece::NeedMore { skip } => {
                    self.conn.inbox.consume(skip);
                    if !self.read_more().await? {
                        body.finish().map_err(io::Error::other)?;
                    }
                }
            }
        }
    }

    async fn final_head(&mut self) -> io::Result<Option<(u16, BodyFraming)>> {
        while self.conn.inbox.len() <= RESPONSE_HEAD_MAX {
            let inbox = &mut self.conn.inbox;
            let Some(end) = find_head_end(inbox.filled(), 0) else {
                match self.read_more().await? {
                    true => continue,
                    false if self.conn.inbox.is_empty() => return Ok(None),
                    false => break,
                }
            };
            let head = &inbox.filled()[..end];
            let head = parse_final_head(head).or_else(|_| parse_final_head(&repair_response_head(head)?));
            inbox.consume(end);
            match head {
                Ok(None) => {}
                Ok(head) => return Ok(head),
                Err(_) => break,
            }
        }
        Err(io::ErrorKind::InvalidData.into())
    }

    /// Reads more of the response. Returns false if the backend has closed its side, even without TLS's `close_notify`.
    async fn read_more(&mut self) -> io::Result<bool> {
        // Yield, so that an endless response can't keep the timeout from firing.
        tokio::task::yield_now().await;
        match self.conn.read_more().await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
            read => read.map(|()| true),
        }
    }
}

/// The status and the framing of a response. `None` for an interim (1xx) response.
fn parse_final_head(head: &[u8]) -> Result<Option<(u16, BodyFraming)>, ResponseError> {
    let mut storage = HeaderStorage::new();
    let head = parse_response(head, "PUT", &mut storage)?;
    Ok((!head.is_interim()).then_some((head.status, head.framing)))
}
