//! Forwards the body of a request. Under `--strict`, it tells the judge the data of a write.

use std::time::Duration;

use tokio::time::timeout;

use super::head::RawHttpHead;
use super::{HEAD_BYTES_MAX, HttpRequestMeta, pass_body};
use crate::hold::verdict::{WriteFingerprint, WritePart};
use crate::hold::via::direction::{BrokenSide, RelayDirection};
use crate::hold::via::session::RelaySession;
use crate::wire::http1::{BodyFraming, BodyPiece, BodyReader};

pub(super) struct UploadTracker<'s> {
    session: &'s RelaySession<'s, HttpRequestMeta>,
    body: BodyReader,
    /// How much of the data is still to come, if the head tells.
    left: Option<u64>,
    chunks: Option<AwsChunkScanner>,
}

/// Finds the data in a body of S3 with `aws-chunked`. The lines between its chunks have other signatures in each try.
#[derive(Default)]
struct AwsChunkScanner {
    /// What is left of the chunk's data.
    left: u64,
    /// The number at the start of the present line.
    size: u64,
    is_behind_size: bool,
}

/// Sends a request. `write` is what `effect::head_of_write` has said of it. False if the body is malformed or cut.
pub(super) async fn send(
    (head, framing): (&RawHttpHead, BodyFraming),
    write: Option<WriteFingerprint>,
    requests: &mut RelayDirection,
    session: &RelaySession<'_, HttpRequestMeta>,
) -> Result<bool, BrokenSide> {
    let Some(write) = write else {
        requests.send(&head.written()).await?;
        return pass_body(requests, framing).await;
    };
    let mut upload = UploadTracker::begin((head, framing), write, session);
    let sent = upload.send(head, requests).await;
    if let Err(BrokenSide::Receiver) = sent {
        // Many clients send all before they read the refusal. Its repetition can then be compared to the last byte.
        let _is_cut = timeout(REST_MAX, upload.skip_rest(requests)).await;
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
        requests.send(&head.written()).await?;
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

    /// A store may answer as soon as it has all data, although a trailer follows.
    fn report(&mut self, data: &[u8]) {
        self.session.report_part(WritePart::Data(data));
        self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
        if self.left == Some(0) {
            self.session.report_part(WritePart::End);
        }
    }
}

impl AwsChunkScanner {
    /// Takes bytes up to the end of the next data. The empty line behind a chunk and the trailers have the size 0.
    fn take_data<'p>(&mut self, payload: &mut &'p [u8]) -> &'p [u8] {
        while self.left == 0
            && let Some(&byte) = payload.split_off_first()
        {
            match char::from(byte).to_digit(16) {
                Some(digit) if !self.is_behind_size => self.size = self.size << 4 | u64::from(digit),
                _ if byte == b'\n' => self.left = std::mem::take(self).size,
                _ => self.is_behind_size = true,
            }
        }
        let len = usize::try_from(self.left).map_or(payload.len(), |left| left.min(payload.len()));
        self.left -= len as u64;
        payload.split_off(..len).unwrap_or_default()
    }
}

/// How long `hold` reads a body on that the gate no longer takes.
const REST_MAX: Duration = Duration::from_secs(1);
