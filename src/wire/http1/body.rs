//! An incremental parser for the body of an HTTP/1 message. The caller fills a buffer, and the parser says which of
//! its bytes are payload, so the payload is never copied. Chunks are parsed strictly, so that the gate and the
//! backend agree on where a request ends. Chunk extensions are dropped, and trailers are checked as a whole.

mod lenient;

use std::ops::Range;

use self::lenient::Leniency;
use super::BodyFraming;
use super::fields::is_forbidden_in_trailers;
use super::head::{ends_lines_with_crlf, find_head_end};

/// Bytes of extensions that one chunk may carry.
const CHUNK_EXTENSION_BYTES_MAX: u32 = 1024;
/// Bytes of extensions in one body.
const BODY_EXTENSION_BYTES_MAX: u32 = 16 * 1024;
/// Trailer fields of one body.
const TRAILERS_MAX: usize = 64;

/// What the next bytes of a body are. Positions are in the buffer that was given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BodyPiece {
    /// Payload at `skip..skip + len`, where `len` > 0. The caller drops `skip + len` bytes after it has taken
    /// the payload.
    Data {
        /// Framing before the payload.
        skip: usize,
        /// Bytes of payload.
        len: usize,
    },
    /// The caller drops `skip` bytes, keeps the rest, and calls again when more bytes have come.
    NeedMore {
        /// Framing that was read.
        skip: usize,
    },
    /// The body is over after `consumed` bytes of this buffer.
    End {
        /// Bytes that belong to the body.
        consumed: usize,
        /// The trailer lines, each with its CRLF, without the empty line at the end. See [`trailer_fields`].
        trailers: Range<usize>,
    },
}

/// An error in a body's framing. The start of the next message is then unknown, so the connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BodyFramingError {
    /// A chunk's size line is malformed, or its payload is not followed by CRLF.
    #[error("a malformed chunk: {0}")]
    Chunk(&'static str),
    /// A trailer field is malformed, or is not allowed in trailers.
    #[error("a malformed trailer section: {0}")]
    Trailer(&'static str),
    /// The trailer section is longer than a header section may be.
    #[error("the trailer section is too long")]
    TrailersTooLong,
    /// The connection ended before the body did.
    #[error("the body ended before it was complete")]
    BrokenOff,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BodyReaderState {
    /// Inside the payload of the whole body or of one chunk, of which `left` bytes are still to come.
    Payload {
        left: u64,
        in_chunk: bool,
    },
    UntilClose,
    Size {
        digits: u8,
        size: u64,
    },
    /// Spaces or tabs after a chunk's size. Only a lenient reader accepts them.
    Blanks {
        size: u64,
    },
    Extension {
        size: u64,
        bytes: u32,
    },
    SizeLf {
        size: u64,
    },
    PayloadCr,
    PayloadLf,
    Trailers {
        seen: usize,
    },
    Done,
}

impl BodyReaderState {
    fn after_size_line(size: u64) -> BodyReaderState {
        match size {
            0 => BodyReaderState::Trailers { seen: 0 },
            left => BodyReaderState::Payload { left, in_chunk: true },
        }
    }
}

/// Reads one body. [`BodyPiece`] says what to do after each [`BodyReader::next`].
#[derive(Clone, Debug)]
pub struct BodyReader {
    state: BodyReaderState,
    trailer_bytes_max: usize,
    /// The bytes of chunk extensions so far, to enforce `BODY_EXTENSION_BYTES_MAX`.
    extension_bytes: u32,
    leniency: Leniency,
}

impl BodyReader {
    /// A reader for a body with this framing. Its trailer section may have `trailer_bytes_max` bytes.
    #[must_use]
    pub fn new(framing: BodyFraming, trailer_bytes_max: usize) -> BodyReader {
        let state = match framing {
            BodyFraming::None | BodyFraming::Length(0) => BodyReaderState::Done,
            BodyFraming::Length(left) => BodyReaderState::Payload {
                left,
                in_chunk: false,
            },
            BodyFraming::Chunked => BodyReaderState::Size { digits: 0, size: 0 },
            BodyFraming::UntilClose => BodyReaderState::UntilClose,
        };
        BodyReader {
            state,
            trailer_bytes_max,
            extension_bytes: 0,
            leniency: Leniency::Forbidden,
        }
    }

    /// Whether the body is over.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.state == BodyReaderState::Done
    }

    /// The payload that is still to come; `None` if the framing doesn't tell.
    #[must_use]
    pub(crate) fn remaining(&self) -> Option<u64> {
        match self.state {
            BodyReaderState::Payload {
                left,
                in_chunk: false,
            } => Some(left),
            BodyReaderState::Done => Some(0),
            _ => None,
        }
    }

    /// How many of the next bytes are certain to be payload, without any framing between them.
    #[must_use]
    pub(crate) fn payload_ahead(&self) -> usize {
        match self.state {
            BodyReaderState::Payload { left, .. } => usize::try_from(left).unwrap_or(usize::MAX),
            _ => 0,
        }
    }

    /// Records that the caller has consumed `len` bytes of [`BodyReader::payload_ahead`] without passing them to
    /// the reader.
    pub(crate) fn pass(&mut self, len: usize) {
        if let BodyReaderState::Payload { left, in_chunk } = self.state {
            self.state = match (left - len as u64, in_chunk) {
                (0, true) => BodyReaderState::PayloadCr,
                (0, false) => BodyReaderState::Done,
                (left, _) => BodyReaderState::Payload { left, in_chunk },
            };
        }
    }

    /// Records that the connection has ended.
    ///
    /// # Errors
    /// [`BodyFramingError::BrokenOff`] if the body was not over.
    pub fn finish(&mut self) -> Result<(), BodyFramingError> {
        if !matches!(self.state, BodyReaderState::Done | BodyReaderState::UntilClose) {
            return Err(BodyFramingError::BrokenOff);
        }
        self.state = BodyReaderState::Done;
        Ok(())
    }

    /// Parses the next piece. `buf` holds the bytes that follow those which the caller has dropped.
    ///
    /// # Errors
    /// [`BodyFramingError`] for malformed chunks and trailers; the reader must not be used afterwards.
    pub fn next(&mut self, buf: &[u8]) -> Result<BodyPiece, BodyFramingError> {
        let mut at = 0;
        loop {
            match self.state {
                BodyReaderState::Done => {
                    return Ok(BodyPiece::End {
                        consumed: at,
                        trailers: at..at,
                    });
                }
                BodyReaderState::Trailers { seen } => return self.trailers(buf, at, seen),
                _ if at == buf.len() => return Ok(BodyPiece::NeedMore { skip: at }),
                BodyReaderState::UntilClose => {
                    return Ok(BodyPiece::Data {
                        skip: at,
                        len: buf.len() - at,
                    });
                }
                BodyReaderState::Payload { left, .. } => {
                    let available = buf.len() - at;
                    let len = usize::try_from(left).map_or(available, |left| left.min(available));
                    self.pass(len);
                    return Ok(BodyPiece::Data { skip: at, len });
                }
                _ => {
                    self.state = match self.framing_byte(buf[at]) {
                        Ok(state) => state,
                        Err(error) => self.tolerate_framing_byte(buf[at], error)?,
                    };
                    at += 1;
                }
            }
        }
    }

    /// The state after one byte of framing between two payloads.
    fn framing_byte(&mut self, byte: u8) -> Result<BodyReaderState, BodyFramingError> {
        match (self.state, byte) {
            (BodyReaderState::Size { digits, size }, _)
                if let Some(digit) = char::from(byte).to_digit(16) =>
            {
                // A size below 2^59 stays below 2^63 with one more digit.
                if digits == 16 || size >> 59 != 0 {
                    return Err(BodyFramingError::Chunk("the size is too large"));
                }
                Ok(BodyReaderState::Size {
                    digits: digits + 1,
                    size: size << 4 | u64::from(digit),
                })
            }
            (BodyReaderState::Size { digits: 0, .. }, _) => Err(BodyFramingError::Chunk("no size")),
            (BodyReaderState::Size { size, .. } | BodyReaderState::Extension { size, .. }, b'\r') => {
                Ok(BodyReaderState::SizeLf { size })
            }
            (BodyReaderState::Size { size, .. }, b';') => self.extension_byte(size, 0),
            (BodyReaderState::Size { .. } | BodyReaderState::Blanks { .. }, _) => {
                Err(BodyFramingError::Chunk("a size that is not hexadecimal"))
            }
            (BodyReaderState::Extension { size, bytes }, b'\t' | b' '..=b'~') => {
                self.extension_byte(size, bytes)
            }
            (BodyReaderState::Extension { .. }, _) => {
                Err(BodyFramingError::Chunk("a control byte in an extension"))
            }
            (BodyReaderState::SizeLf { size }, b'\n') => Ok(BodyReaderState::after_size_line(size)),
            (BodyReaderState::PayloadCr, b'\r') => Ok(BodyReaderState::PayloadLf),
            (BodyReaderState::PayloadLf, b'\n') => Ok(BodyReaderState::Size { digits: 0, size: 0 }),
            (BodyReaderState::SizeLf { .. } | BodyReaderState::PayloadCr | BodyReaderState::PayloadLf, _) => {
                Err(BodyFramingError::Chunk("CRLF expected"))
            }
            (_, _) => unreachable!("payload and trailers are taken in `next`"),
        }
    }

    fn extension_byte(&mut self, size: u64, bytes: u32) -> Result<BodyReaderState, BodyFramingError> {
        self.extension_bytes += 1;
        if bytes == CHUNK_EXTENSION_BYTES_MAX || self.extension_bytes > BODY_EXTENSION_BYTES_MAX {
            return Err(BodyFramingError::Chunk("an extension is too long"));
        }
        Ok(BodyReaderState::Extension {
            size,
            bytes: bytes + 1,
        })
    }

    /// Reads the trailer section, which starts at `at`. An earlier call has searched its first `seen` bytes for the
    /// end.
    fn trailers(&mut self, buf: &[u8], at: usize, seen: usize) -> Result<BodyPiece, BodyFramingError> {
        let section = &buf[at..];
        if section.starts_with(b"\r\n") {
            self.state = BodyReaderState::Done;
            return Ok(BodyPiece::End {
                consumed: at + 2,
                trailers: at..at,
            });
        }
        if section.first() == Some(&b'\n') {
            return self.tolerate_trailers(&section[..1], at, BodyFramingError::Trailer("a bare LF"));
        }
        let end = find_head_end(section, seen);
        if end.unwrap_or(section.len()) > self.trailer_bytes_max {
            return Err(BodyFramingError::TrailersTooLong);
        }
        let Some(end) = end else {
            self.state = BodyReaderState::Trailers { seen: section.len() };
            return Ok(BodyPiece::NeedMore { skip: at });
        };
        if let Err(error) = check_trailers(&section[..end]) {
            return self.tolerate_trailers(&section[..end], at, error);
        }
        self.state = BodyReaderState::Done;
        Ok(BodyPiece::End {
            consumed: at + end,
            trailers: at..at + end - 2,
        })
    }
}

/// Checks a whole trailer section, with the empty line that ends it.
///
/// # Errors
/// [`BodyFramingError`] for a malformed field, and for a field that is not allowed in trailers.
pub(crate) fn check_trailers(section: &[u8]) -> Result<(), BodyFramingError> {
    let mut room = [httparse::EMPTY_HEADER; TRAILERS_MAX];
    let fields = match httparse::parse_headers(section, &mut room) {
        Ok(httparse::Status::Complete((length, fields))) if length == section.len() => fields,
        Ok(_) => return Err(BodyFramingError::Trailer("it is incomplete")),
        Err(httparse::Error::TooManyHeaders) => return Err(BodyFramingError::TrailersTooLong),
        Err(_) => return Err(BodyFramingError::Trailer("a malformed field")),
    };
    // `ends_lines_with_crlf` checks the line end before each field. The first field has none, so it is skipped.
    if !ends_lines_with_crlf(section, fields.get(1..).unwrap_or_default()) {
        return Err(BodyFramingError::Trailer("a bare LF"));
    }
    match fields.iter().any(|field| is_forbidden_in_trailers(field.name)) {
        true => Err(BodyFramingError::Trailer(
            "a field that is only allowed as a header",
        )),
        false => Ok(()),
    }
}

/// The fields of a trailer section that [`BodyReader`] has delimited, in their order.
pub fn trailer_fields(section: &[u8]) -> impl Iterator<Item = (&str, &[u8])> {
    section.split(|b| *b == b'\n').filter_map(|line| {
        let colon = memchr::memchr(b':', line)?;
        let name = std::str::from_utf8(&line[..colon]).ok()?;
        Some((name, line[colon + 1..].trim_ascii()))
    })
}
