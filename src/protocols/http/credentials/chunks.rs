//! Rewrites an S3 upload whose chunks the client has signed (`aws-chunked`), when the gate signs with its own keys.
//!
//! The signatures of the chunks depend on the client's keys, so the store would refuse them. The store gets the payload
//! without them, in one of the two forms that [`AwsChunkedRewriter`] describes.

use super::head::EditableHead;
use super::s3::{PAYLOAD_HASH, UNSIGNED, UNSIGNED_CHUNKS, bad_request};
use crate::base::ByteBuf;
use crate::protocols::http::gate_response::HttpRefusal;
use crate::wire::aws_chunked::{AwsChunkedRewriter, TrailerChecksum};
use crate::wire::http1::{BodyFraming, BodyPiece, BodyReader};

const DECODED_LENGTH: &str = "x-amz-decoded-content-length";
const TRAILER: &str = "x-amz-trailer";
const CODING: &[u8] = b"aws-chunked";
/// The size of the buffer between the client and the outbox.
const INBOX_MAX: usize = 64 * 1024;

/// The body of such an upload, on its way from the client to the outbox (the buffer of bytes for the store).
#[derive(Debug)]
pub(crate) struct SignedChunks {
    /// The bytes that were read from the client. Its memory is released between two calls of [`SignedChunks::relay`].
    inbox: ByteBuf,
    /// Removes HTTP's chunked encoding, which some clients put around S3's own chunks.
    http_chunk_reader: Option<BodyReader>,
    rewriter: AwsChunkedRewriter,
    checksum: Option<TrailerChecksum>,
    holds_head: bool,
}

impl SignedChunks {
    /// `None` unless the request's headers announce signed chunks. If they do, the headers are changed to describe
    /// the rewritten body.
    pub(super) fn of(head: &mut EditableHead<'_>) -> Result<Option<Box<SignedChunks>>, HttpRefusal> {
        refuse_other_trailers(head)?;
        let has_trailer = match head
            .single_field(PAYLOAD_HASH)
            .and_then(|hash| hash.strip_prefix(b"STREAMING-AWS4-"))
        {
            Some(b"HMAC-SHA256-PAYLOAD" | b"ECDSA-P256-SHA256-PAYLOAD") => false,
            Some(b"HMAC-SHA256-PAYLOAD-TRAILER" | b"ECDSA-P256-SHA256-PAYLOAD-TRAILER") => true,
            _ => return Ok(None),
        };
        let length = head
            .single_field(DECODED_LENGTH)
            .and_then(number)
            .ok_or_else(|| bad_request(NO_LENGTH))?;
        let checksum = head.single_field(TRAILER).and_then(TrailerChecksum::named);
        if has_trailer && checksum.is_none() || !has_trailer && head.values(TRAILER).next().is_some() {
            return Err(bad_request(WRONG_TRAILER));
        }
        let is_chunked = !head.take("transfer-encoding").is_empty();
        let chunks = SignedChunks {
            inbox: ByteBuf::default(),
            // No limit is needed here, because the code that reads from the client has already limited the trailers.
            http_chunk_reader: is_chunked.then(|| BodyReader::new(BodyFraming::Chunked, usize::MAX)),
            rewriter: AwsChunkedRewriter::new(length, checksum),
            checksum,
            holds_head: length == 0,
        };
        chunks.announce(head);
        Ok(Some(Box::new(chunks)))
    }

    fn announce(&self, head: &mut EditableHead<'_>) {
        head.set("Content-Length", self.rewriter.new_length().to_string());
        if self.holds_head {
            head.take("expect");
        }
        let fields = head.take("content-encoding");
        let codings = fields.iter().flat_map(|value| value.split(|byte| *byte == b','));
        let is_object_coding = |coding: &&[u8]| !coding.is_empty() && !coding.eq_ignore_ascii_case(CODING);
        let mut codings: Vec<_> = codings.map(<[u8]>::trim_ascii).filter(is_object_coding).collect();
        if self.checksum.is_some() {
            // Garage recognizes `aws-chunked` only as the first coding, and only without a space after the comma.
            codings.insert(0, CODING);
            head.set(PAYLOAD_HASH, UNSIGNED_CHUNKS);
        } else {
            head.take(DECODED_LENGTH);
            head.set(PAYLOAD_HASH, UNSIGNED);
        }
        if !codings.is_empty() {
            head.set("Content-Encoding", codings.join(&b','));
        }
    }

    /// The name of the trailer that goes on to the store.
    pub(crate) fn trailer(&self) -> Option<&'static str> {
        self.checksum.map(TrailerChecksum::name)
    }

    /// Whether the request's headers must not be sent yet. The gate normally holds back the last byte of an upload, so
    /// that it can still stop the write. An empty object has no last byte, so its headers wait for the end of the body.
    pub(crate) fn holds_head(&self) -> bool {
        self.holds_head
    }

    /// Lends `read` a buffer of at most `buffer_max` bytes for a part of the client's body, and rewrites that
    /// part into the outbox.
    pub(crate) fn relay<T>(
        &mut self,
        outbox: &mut ByteBuf,
        buffer_max: usize,
        read: impl FnOnce(&mut ByteBuf) -> Result<T, HttpRefusal>,
    ) -> Result<T, HttpRefusal> {
        let buffer_max = buffer_max.min(INBOX_MAX);
        self.inbox.take_spare_up_to(buffer_max);
        let result = read(&mut self.inbox)?;
        let was_full = self.inbox.is_full();
        self.rewrite(outbox.end())?;
        if was_full {
            self.inbox.grow_for_a_stream(buffer_max);
        }
        self.inbox.release();
        Ok(result)
    }

    /// The client's body has ended. Adds the end of the new body to the outbox.
    pub(crate) fn finish(&mut self, outbox: &mut ByteBuf) -> Result<(), HttpRefusal> {
        self.rewriter.finish(outbox.end()).map_err(malformed)?;
        self.holds_head = false;
        Ok(())
    }

    fn rewrite(&mut self, out: &mut Vec<u8>) -> Result<(), HttpRefusal> {
        let Some(http_chunk_reader) = &mut self.http_chunk_reader else {
            self.rewriter.feed(self.inbox.filled(), out).map_err(malformed)?;
            self.inbox.clear();
            return Ok(());
        };
        loop {
            match http_chunk_reader.next(self.inbox.filled()).map_err(malformed)? {
                BodyPiece::Data { skip, len } => {
                    let part = &self.inbox.filled()[skip..skip + len];
                    self.rewriter.feed(part, out).map_err(malformed)?;
                    self.inbox.consume(skip + len);
                }
                // The trailers of HTTP are dropped: a body with a length can't have any.
                BodyPiece::NeedMore { skip } | BodyPiece::End { consumed: skip, .. } => {
                    self.inbox.consume(skip);
                    return Ok(());
                }
            }
        }
    }
}

/// Refuses a head that announces trailers other than checksums, because a store treats announced trailers as header
/// fields. The gate doesn't parse unsigned chunks, so this is its only check of their trailers.
fn refuse_other_trailers(head: &EditableHead<'_>) -> Result<(), HttpRefusal> {
    let mut names = head
        .values(TRAILER)
        .flat_map(|value| value.split(|byte| *byte == b','));
    match names.all(|name| {
        name.trim_ascii()
            .to_ascii_lowercase()
            .starts_with(b"x-amz-checksum-")
    }) {
        true => Ok(()),
        false => Err(bad_request(
            "x-amz-trailer may only name a checksum; send other fields as headers",
        )),
    }
}

/// A plain number below 10^18.
fn number(text: &[u8]) -> Option<u64> {
    let is_plain = text.len() <= 18 && text.iter().all(u8::is_ascii_digit);
    std::str::from_utf8(text).ok()?.parse().ok().filter(|_| is_plain)
}

fn malformed(error: impl std::fmt::Display) -> HttpRefusal {
    bad_request(&format!("the aws-chunked body is malformed: {error}"))
}

const NO_LENGTH: &str = "signed chunks need one x-amz-decoded-content-length with the length of the object";
const WRONG_TRAILER: &str = "signed chunks need x-amz-trailer exactly if x-amz-content-sha256 ends in -TRAILER, \
    and it must name one checksum that the gate knows, such as x-amz-checksum-crc32c";
