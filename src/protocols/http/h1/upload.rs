//! Moves the body of an HTTP/1.1 request from the client's buffer (the inbox) to the backend's (the outbox). Chunks are
//! encoded again, without extensions, so that the backend reads the body exactly as the gate has read it.

use super::super::gate_response::HttpRefusal;
use crate::base::buf::{BUF_MAX, BUF_MIN};
use crate::base::{ByteBuf, Reason};
use crate::protocols::http::HttpSettings;
use crate::wire::http1::{
    BodyFraming, BodyFramingError, BodyPiece, BodyReader, trailer_fields, write_chunk, write_last_chunk,
};

/// A request's body on its way.
#[derive(Debug)]
pub(crate) struct Http1Upload {
    pub(crate) body: BodyReader,
    pub(crate) is_chunked: bool,
    pub(crate) first_byte: Option<u8>,
    /// After a malformed body, the start of the next request is unknown. So the connection can't take another one.
    is_malformed: bool,
}

impl Http1Upload {
    /// A body that has not begun. Its trailers may have `trailer_bytes_max` bytes.
    pub(crate) fn new(framing: BodyFraming, trailer_bytes_max: usize) -> Http1Upload {
        Http1Upload {
            body: BodyReader::new(framing, trailer_bytes_max),
            is_chunked: framing == BodyFraming::Chunked,
            first_byte: None,
            is_malformed: false,
        }
    }

    /// Whether all of it was read.
    pub(crate) fn is_done(&self) -> bool {
        self.body.is_done() && !self.is_malformed
    }

    /// How many bytes may be read directly into the outbox. Zero for chunks.
    pub(crate) fn direct_read_max(&self) -> usize {
        let left = self.body.remaining().unwrap_or(0);
        // The first read is short, because the rest can be spliced once the first byte is known.
        let max = self.first_byte.map_or(BUF_MIN, |_| usize::MAX);
        usize::try_from(left).map_or(max, |left| left.min(max))
    }

    /// Notes bytes that were read directly into the outbox.
    pub(crate) fn record_direct_read(&mut self, bytes: &[u8]) {
        self.first_byte = self.first_byte.or(bytes.first().copied());
        let piece = self.body.next(bytes);
        debug_assert!(matches!(piece, Ok(BodyPiece::Data { skip: 0, len }) if len == bytes.len()));
    }

    /// Moves what the inbox has of the body to the outbox.
    ///
    /// # Errors
    /// The body is malformed, or has a token in its trailers.
    pub(crate) fn feed(
        &mut self,
        inbox: &mut ByteBuf,
        outbox: &mut ByteBuf,
        settings: &HttpSettings,
    ) -> Result<(), HttpRefusal> {
        let fed = self.try_feed(inbox, outbox, settings);
        self.is_malformed |= fed.is_err();
        fed
    }

    fn try_feed(
        &mut self,
        inbox: &mut ByteBuf,
        outbox: &mut ByteBuf,
        settings: &HttpSettings,
    ) -> Result<(), HttpRefusal> {
        while !self.body.is_done() && outbox.len() < BUF_MAX {
            let out = outbox.end();
            match self.body.next(inbox.filled()).map_err(malformed)? {
                BodyPiece::Data { skip, len } => {
                    let payload = &inbox.filled()[skip..skip + len];
                    self.first_byte = self.first_byte.or(payload.first().copied());
                    match self.is_chunked {
                        true => write_chunk(out, payload),
                        false => out.extend_from_slice(payload),
                    }
                    inbox.consume(skip + len);
                }
                BodyPiece::NeedMore { skip } => {
                    inbox.consume(skip);
                    return Ok(());
                }
                BodyPiece::End { consumed, trailers } => {
                    let trailers = &inbox.filled()[trailers];
                    trailer_fields(trailers).try_for_each(|(name, _)| settings.check_trailer(name))?;
                    write_last_chunk(out, trailers);
                    inbox.consume(consumed);
                }
            }
        }
        Ok(())
    }

    /// Discards the body of a refused request from the inbox. False if more of the body is still to come, or if the
    /// body is malformed.
    pub(crate) fn skip(&mut self, inbox: &mut ByteBuf) -> bool {
        while !self.body.is_done() && !self.is_malformed {
            match self.body.next(inbox.filled()) {
                Ok(BodyPiece::Data { skip, len }) => inbox.consume(skip + len),
                Ok(BodyPiece::End { consumed, .. }) => inbox.consume(consumed),
                Ok(BodyPiece::NeedMore { skip }) => {
                    inbox.consume(skip);
                    return false;
                }
                Err(_) => self.is_malformed = true,
            }
        }
        self.is_done()
    }
}

fn malformed(error: BodyFramingError) -> HttpRefusal {
    HttpRefusal::new(Reason::BadRequest, error.to_string())
}
