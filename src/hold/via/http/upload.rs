//! Forwards an HTTP request with its body from the user's command to a gate. Under `hold --strict`, it also reports
//! the body of a write piece by piece. That data is hashed, so that a repetition of a failed write can be recognised.

use std::time::Duration;

use tokio::time::timeout;

use super::head::RawHttpHead;
use super::{HEAD_BYTES_MAX, HttpRequestMeta, pass_body};
use crate::hold::verdict::{WriteFingerprint, WritePart};
use crate::hold::via::direction::{BrokenSide, RelayDirection};
use crate::hold::via::session::RelaySession;
use crate::wire::http1::{BodyFraming, BodyPiece, BodyReader};

/// Follows the body of one write, and reports its data to the session.
pub(super) struct UploadTracker<'s> {
    session: &'s RelaySession<'s, HttpRequestMeta>,
    body: BodyReader,
    /// The number of data bytes that are still to come, if the head gives a length.
    left: Option<u64>,
    chunks: Option<AwsChunkScanner>,
}

/// Finds the data in a body of S3 with `aws-chunked`. The lines between its chunks have other signatures in each try.
#[derive(Default)]
struct AwsChunkScanner {
    /// The number of data bytes that are left in the current chunk.
    left: u64,
    /// The hexadecimal chunk size at the start of the current line.
    size: u64,
    /// The size has been read, and the rest of its line is skipped.
    has_read_size: bool,
}

/// Sends a request with its body. `write` is the result of `effect::head_of_write`; without it no data is reported.
/// Returns false if the body is malformed or incomplete.
pub(super) async fn send(
    (head, framing): (&RawHttpHead, BodyFraming),
    write: Option<WriteFingerprint>,
    requests: &mut RelayDirection,
    session: &RelaySession<'_, HttpRequestMeta>,
) -> Result<bool, BrokenSide> {
    let Some(write) = write else {
        requests.send(&head.to_bytes()).await?;
        return pass_body(requests, framing).await;
    };
    let mut upload = UploadTracker::begin((head, framing), write, session);
    let sent = upload.send(head, requests).await;
    if let Err(BrokenSide::Receiver) = sent {
        // Read the rest anyway. Many clients send all before they read the refusal, and a repetition can then be
        // compared in full.
        let _is_cut = timeout(SKIP_REST_TIMEOUT, upload.skip_rest(requests)).await;
    }
    sent
}

impl<'s> UploadTracker<'s> {
    pub(super) fn begin(
        (head, framing): (&RawHttpHead, BodyFraming),
        write: WriteFingerprint,
        session: &'s RelaySession<'s, HttpRequestMeta>,
    ) -> Self {
        let body = BodyReader::new(framing, HEAD_BYTES_MAX);
        let has_chunks = head
            .field("x-amz-content-sha256")
            .is_some_and(|hash| hash.starts_with("STREAMING-"));
        let decoded_len = head
            .field("x-amz-decoded-content-length")
            .and_then(|len| len.parse().ok());
        let mut upload = UploadTracker {
            session,
            left: if has_chunks { decoded_len } else { body.remaining() },
            body,
            chunks: has_chunks.then(AwsChunkScanner::default),
        };
        session.report_part(WritePart::Head(write));
        upload.report(b"");
        upload
    }

    /// Reads the next bytes of the body. Returns how many it has taken, and false if a malformed part follows them.
    pub(super) fn read(&mut self, bytes: &[u8]) -> (usize, bool) {
        let mut at = 0;
        while !self.body.is_done() {
            match self.body.next(&bytes[at..]) {
                Ok(BodyPiece::Data { skip, len }) => {
                    self.decode(&bytes[at + skip..][..len]);
                    at += skip + len;
                }
                Ok(BodyPiece::NeedMore { skip }) => return (at + skip, true),
                Ok(BodyPiece::End { consumed, .. }) => at += consumed,
                Err(_) => return (at, false),
            }
        }
        self.session.report_part(WritePart::End);
        (at, true)
    }

    async fn send(&mut self, head: &RawHttpHead, requests: &mut RelayDirection) -> Result<bool, BrokenSide> {
        requests.send(&head.to_bytes()).await?;
        loop {
            let (len, is_well_formed) = self.read(&requests.received);
            requests.pass(len).await?;
            if self.body.is_done() || !is_well_formed || !requests.receive().await? {
                return Ok(self.body.is_done());
            }
        }
    }

    async fn skip_rest(&mut self, requests: &mut RelayDirection) {
        while let (len, true) = self.read(&requests.received) {
            requests.received.drain(..len);
            if self.body.is_done() || !matches!(requests.receive().await, Ok(true)) {
                return;
            }
        }
    }

    fn decode(&mut self, mut payload: &[u8]) {
        while !payload.is_empty() {
            let data = match &mut self.chunks {
                Some(chunks) => chunks.take_data(&mut payload),
                None => std::mem::take(&mut payload),
            };
            self.report(data);
        }
    }

    /// Reports data, and the write's end as soon as its length is reached. A store may answer then, although a
    /// trailer follows.
    fn report(&mut self, data: &[u8]) {
        self.session.report_part(WritePart::Data(data));
        self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
        if self.left == Some(0) {
            self.session.report_part(WritePart::End);
        }
    }
}

impl AwsChunkScanner {
    /// Consumes `payload` up to the end of its next data, and returns that data. Empty lines and trailers count as
    /// size 0.
    fn take_data<'p>(&mut self, payload: &mut &'p [u8]) -> &'p [u8] {
        while self.left == 0
            && let Some(&byte) = payload.split_off_first()
        {
            match char::from(byte).to_digit(16) {
                Some(digit) if !self.has_read_size => self.size = self.size << 4 | u64::from(digit),
                _ if byte == b'\n' => self.left = std::mem::take(self).size,
                _ => self.has_read_size = true,
            }
        }
        let len = usize::try_from(self.left).map_or(payload.len(), |left| left.min(payload.len()));
        self.left -= len as u64;
        payload.split_off(..len).unwrap_or_default()
    }
}

/// How long `hold` keeps reading a body after the gate has stopped accepting it.
const SKIP_REST_TIMEOUT: Duration = Duration::from_secs(1);
