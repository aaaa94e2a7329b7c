//! Checks a 2xx response that arrives before the backend has received the whole write.
//!
//! The gate sends no data after a response, because nothing would tell it when that data has taken effect. So the 2xx is
//! passed on only if the backend lacks nothing but the end of the body's framing. Otherwise the write is in doubt (it may
//! or may not have been applied), and the client gets an error that says so.

use std::future::poll_fn;
use std::time::Duration;

use memchr::memmem;

use super::super::body_end::PayloadEncoding;
use super::super::side::ClientSide;
use super::{ExchangeError, HttpExchange, ResponseState};
use crate::wire::http1::{BodyFraming, BodyPiece, BodyReader};

impl<'k, S: ClientSide> HttpExchange<'_, 'k, S> {
    #[inline]
    pub(super) fn is_early_success(&self, status: u16) -> bool {
        let facts = &self.request.facts;
        facts.write
            && (200..300).contains(&status)
            && !self.backend_has_data
            && (!self.is_sent || self.kernel_has_unsent())
    }

    /// Passes the response on if the backend has all data.
    pub(super) async fn check_early_success(&mut self) -> Result<(), ExchangeError<'k>> {
        self.response = ResponseState::Head { searched: 0 };
        // A pending interim response must be sent before the gate can send a response of its own.
        self.push_response()?;
        if !self.lacks_only_framing().await? {
            return Err(self.fail_early_success());
        }
        self.backend_has_data = true;
        // The backend may wait for the end of the framing before it sends the rest of its response.
        self.push_request()?;
        self.read_response().map(drop)
    }

    #[inline]
    fn kernel_has_unsent(&self) -> bool {
        let conn = self.conn.as_ref().filter(|conn| conn.sent() > INITIAL_TCP_WINDOW);
        conn.and_then(|conn| conn.stream().tcp_info())
            .is_some_and(|info| info.unsent > 0)
    }

    /// Whether the backend lacks only framing bytes. Only the client knows whether more data follows, so this may wait
    /// for the end of its body.
    async fn lacks_only_framing(&mut self) -> Result<bool, ExchangeError<'k>> {
        let facts = self.request.facts;
        let is_chunked = facts.framing == BodyFraming::Chunked;
        let framing_max = match facts.payload {
            // Unless `is_exposed` is set, the gate has held back the last byte of the data (see `tail.rs`).
            _ if !self.is_exposed || self.chunks.is_some() || self.kernel_has_unsent() => return Ok(false),
            PayloadEncoding::EmptyAwsChunks => return Ok(true),
            PayloadEncoding::AwsChunks => AWS_END_MAX,
            PayloadEncoding::Data if is_chunked => CRLF.len(),
            PayloadEncoding::Data => return Ok(false),
        };
        let reading = async {
            while !self.side.is_whole() && self.spliced.is_empty() && self.outbox.len() <= framing_max {
                poll_fn(|cx| self.side.poll_pull(cx)).await;
                self.read_request()?;
                tokio::task::yield_now().await;
            }
            Ok(())
        };
        tokio::time::timeout(END_WAIT_MAX, reading)
            .await
            .unwrap_or(Ok(()))?;
        Ok(self.side.is_whole()
            && self.spliced.is_empty()
            && !has_data(self.outbox.filled(), is_chunked, facts.payload))
    }

    fn fail_early_success(&mut self) -> ExchangeError<'k> {
        // The backend acts on a part of a body, so the gate can no longer stop this write.
        self.is_exposed = true;
        if let Some(flight) = &mut self.flight {
            let _is_cut_already = flight.commit();
        }
        self.lose_response(EARLY_SUCCESS)
    }
}

/// Whether these last bytes of a body contain data, and not only framing.
fn has_data(rest: &[u8], is_chunked: bool, payload: PayloadEncoding) -> bool {
    match (is_chunked, payload) {
        (true, PayloadEncoding::AwsChunks) => dechunk(rest).is_none_or(|inner| precedes_last_chunk(&inner)),
        _ => precedes_last_chunk(rest),
    }
}

/// Whether more than a line break stands before the chunk of size 0.
fn precedes_last_chunk(rest: &[u8]) -> bool {
    memmem::rfind(rest, b"\r\n0").is_some_and(|at| at > 0)
}

/// The payload of these last bytes of a chunked body. `None` if they begin in the middle of a chunk.
fn dechunk(rest: &[u8]) -> Option<Vec<u8>> {
    let mut rest = rest.strip_prefix(CRLF).unwrap_or(rest);
    let mut reader = BodyReader::new(BodyFraming::Chunked, rest.len());
    let mut payload = Vec::new();
    loop {
        match reader.next(rest).ok()? {
            BodyPiece::Data { skip, len } => {
                payload.extend_from_slice(&rest[skip..skip + len]);
                rest = &rest[skip + len..];
            }
            BodyPiece::End { consumed, .. } => return (consumed == rest.len()).then_some(payload),
            BodyPiece::NeedMore { .. } => return None,
        }
    }
}

const CRLF: &[u8] = b"\r\n";
/// An upper bound for the last chunk of an S3 upload, with its checksum and signatures.
const AWS_END_MAX: usize = 1024;
/// How long the gate waits for the end of the body. A client that waits for the response may never send it.
const END_WAIT_MAX: Duration = Duration::from_secs(2);
/// This many bytes fit into any backend's TCP window. For a smaller write, the gate need not query the kernel.
const INITIAL_TCP_WINDOW: u64 = 14 * 1024;
const EARLY_SUCCESS: &str = "the store reported success before it had the whole body, and may have stored a part of it. \
    Let the store read the body before it answers, or send smaller requests";
