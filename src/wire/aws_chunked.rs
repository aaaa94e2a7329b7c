//! Rewrites the body of an S3 upload with signed chunks (`aws-chunked`), and removes the signatures. They are made with
//! the client's key, so the store would refuse them once the gate signs the request with its own key. The input is:
//!
//! ```text
//! 5;chunk-signature=… CRLF hello CRLF     any number of these
//! 0;chunk-signature=… CRLF
//! x-amz-checksum-crc32:NhCmhg== CRLF      these two only if the head has announced a checksum
//! x-amz-trailer-signature:… CRLF
//! CRLF
//! ```
//!
//! Without a checksum, the new body is the plain payload. With one, it is unsigned chunks with the checksum
//! behind them, so that the store still verifies it. Its length is known in advance in both cases.

use std::io::Write as _;

use super::MalformedError;

/// The size of all new chunks but the last. AWS refuses less than 8 KiB, and MinIO more than 16 MiB.
const CHUNK_BYTES: u64 = 64 * 1024;
/// The longest line. A signature has 64 bytes, or 144 with ECDSA.
const LINE_MAX: usize = 256;

/// The checksums of S3, with their lengths in base64.
const CHECKSUMS: &[(&str, usize)] = &[
    ("x-amz-checksum-crc32", 8),
    ("x-amz-checksum-crc32c", 8),
    ("x-amz-checksum-crc64nvme", 12),
    ("x-amz-checksum-sha1", 28),
    ("x-amz-checksum-sha256", 44),
    ("x-amz-checksum-sha512", 88),
    ("x-amz-checksum-md5", 24),
    ("x-amz-checksum-xxhash3", 12),
    ("x-amz-checksum-xxhash64", 12),
    ("x-amz-checksum-xxhash128", 24),
];

/// Reads one body and writes the new one. It keeps at most one line, whatever the chunks' sizes.
///
/// The payload's last byte is written only by [`AwsChunkedRewriter::finish`], because a store could treat the upload
/// as complete as soon as it has that byte.
#[derive(Clone, Debug)]
pub struct AwsChunkedRewriter {
    state: AwsChunkedState,
    /// The part of the current line that has arrived.
    line: Vec<u8>,
    /// The length of the payload.
    length: u64,
    /// How much of the payload is written.
    written: u64,
    last_byte: Option<u8>,
    checksum: Option<TrailerChecksum>,
    /// The checksum's value, once it has come.
    value: Vec<u8>,
}

/// A kind of checksum that can follow the chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TrailerChecksum {
    name: &'static str,
    len: usize,
}

/// What comes next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AwsChunkedState {
    Size,
    Payload {
        left: u64,
    },
    PayloadEnd,
    Checksum(TrailerChecksum),
    /// The line with the trailer's signature. minio-go ends the checksum's line with a bare LF, and then adds a CRLF.
    Signature {
        after_bare_lf: bool,
    },
    LastLine,
    Done,
}

impl TrailerChecksum {
    /// The checksum that this value of `x-amz-trailer` names.
    #[must_use]
    pub fn named(name: &[u8]) -> Option<TrailerChecksum> {
        let mut known = CHECKSUMS.iter().map(|&(name, len)| TrailerChecksum { name, len });
        known.find(|known| name.eq_ignore_ascii_case(known.name.as_bytes()))
    }

    /// The trailer's name.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.name
    }
}

impl AwsChunkedRewriter {
    /// Creates a rewriter for a payload of `length` bytes, which must be less than 2^63.
    #[must_use]
    pub fn new(length: u64, checksum: Option<TrailerChecksum>) -> AwsChunkedRewriter {
        AwsChunkedRewriter {
            state: AwsChunkedState::Size,
            line: Vec::new(),
            length,
            written: 0,
            last_byte: None,
            checksum,
            value: Vec::new(),
        }
    }

    /// The length of the new body.
    #[must_use]
    pub fn new_length(&self) -> u64 {
        let Some(TrailerChecksum { name, len }) = self.checksum else {
            return self.length;
        };
        let framing = |size: u64| size.checked_ilog(16).map_or(0, |log| u64::from(log) + 1 + 4);
        let end = "0\r\n".len() + name.len() + ":".len() + len + "\r\n\r\n".len();
        self.length
            + self.length / CHUNK_BYTES * framing(CHUNK_BYTES)
            + framing(self.length % CHUNK_BYTES)
            + end as u64
    }

    /// Reads all of `bytes`, and appends to `out` what may go to the store.
    ///
    /// # Errors
    /// The body is malformed or too long. The rewriter must not be used afterwards.
    pub fn feed(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) -> Result<(), MalformedError> {
        while !bytes.is_empty() {
            let taken = match self.state {
                AwsChunkedState::Payload { left } => self.take_payload(bytes, left, out),
                AwsChunkedState::Done => return Err(MalformedError("bytes follow the end of the chunks")),
                _ => self.take_line(bytes)?,
            };
            bytes = &bytes[taken..];
        }
        Ok(())
    }

    /// Appends the rest of the new body. It is called once, when the client's body has ended.
    ///
    /// # Errors
    /// The body has ended too early.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), MalformedError> {
        if self.state != AwsChunkedState::Done {
            return Err(MalformedError("the body ends before its chunks do"));
        }
        if let Some(byte) = self.last_byte.take() {
            self.write(&[byte], out);
        }
        if let Some(checksum) = self.checksum {
            for part in [b"0\r\n", checksum.name.as_bytes(), b":", &self.value, b"\r\n\r\n"] {
                out.extend_from_slice(part);
            }
        }
        Ok(())
    }

    /// How much of the payload has not come yet.
    fn missing(&self) -> u64 {
        self.length - self.written - u64::from(self.last_byte.is_some())
    }

    fn take_payload(&mut self, bytes: &[u8], left: u64, out: &mut Vec<u8>) -> usize {
        let payload = at_most(bytes, left);
        match payload.split_last() {
            Some((last, others)) if payload.len() as u64 == self.missing() => {
                self.write(others, out);
                self.last_byte = Some(*last);
            }
            _ => self.write(payload, out),
        }
        self.state = match left - payload.len() as u64 {
            0 => AwsChunkedState::PayloadEnd,
            left => AwsChunkedState::Payload { left },
        };
        payload.len()
    }

    fn write(&mut self, mut payload: &[u8], out: &mut Vec<u8>) {
        if self.checksum.is_none() {
            self.written += payload.len() as u64;
            return out.extend_from_slice(payload);
        }
        while !payload.is_empty() {
            let room = (CHUNK_BYTES - self.written % CHUNK_BYTES).min(self.length - self.written);
            if self.written.is_multiple_of(CHUNK_BYTES) {
                let _memory_never_fails = write!(out, "{room:x}\r\n");
            }
            let piece = at_most(payload, room);
            out.extend_from_slice(piece);
            if piece.len() as u64 == room {
                out.extend_from_slice(b"\r\n");
            }
            self.written += piece.len() as u64;
            payload = &payload[piece.len()..];
        }
    }

    fn take_line(&mut self, bytes: &[u8]) -> Result<usize, MalformedError> {
        let bytes = &bytes[..bytes.len().min(LINE_MAX - self.line.len())];
        let end = memchr::memchr(b'\n', bytes);
        let taken = end.map_or(bytes.len(), |at| at + 1);
        self.line.extend_from_slice(&bytes[..taken]);
        if end.is_some() || self.line.len() == LINE_MAX {
            let mut line = std::mem::take(&mut self.line);
            self.state = self.state_after_line(&line)?;
            line.clear();
            self.line = line;
        }
        Ok(taken)
    }

    /// The state after this line. A line that is too long has no LF, so it is refused in every state.
    fn state_after_line(&mut self, line: &[u8]) -> Result<AwsChunkedState, MalformedError> {
        match (self.state, line) {
            (AwsChunkedState::Size, _) => self.after_size(line),
            (AwsChunkedState::PayloadEnd, b"\r\n") => Ok(AwsChunkedState::Size),
            (AwsChunkedState::PayloadEnd, _) => {
                Err(MalformedError("a chunk doesn't end where its size says"))
            }
            (AwsChunkedState::Checksum(checksum), _) => self.after_checksum(line, checksum),
            (AwsChunkedState::Signature { after_bare_lf: true }, b"\r\n") => {
                Ok(AwsChunkedState::Signature { after_bare_lf: false })
            }
            (AwsChunkedState::Signature { .. }, _) => value_of("x-amz-trailer-signature", line)
                .filter(|signature| is_signature(signature) && line.ends_with(b"\r\n"))
                .map(|_| AwsChunkedState::LastLine)
                .ok_or(MalformedError("x-amz-trailer-signature must follow the checksum")),
            (AwsChunkedState::LastLine, b"\r\n") => Ok(AwsChunkedState::Done),
            (AwsChunkedState::LastLine, _) => {
                Err(MalformedError("a trailer that x-amz-trailer has not announced"))
            }
            (AwsChunkedState::Payload { .. } | AwsChunkedState::Done, _) => {
                unreachable!("`feed` reads no line in these states")
            }
        }
    }

    fn after_size(&self, line: &[u8]) -> Result<AwsChunkedState, MalformedError> {
        let size = size_of_chunk(line).ok_or(MalformedError(
            "a chunk must begin with SIZE;chunk-signature=SIGNATURE",
        ))?;
        match (size, self.missing()) {
            (0, 0) => Ok(self
                .checksum
                .map_or(AwsChunkedState::LastLine, AwsChunkedState::Checksum)),
            (0, _) => Err(MalformedError(
                "the chunks are shorter than x-amz-decoded-content-length",
            )),
            (left, missing) if left <= missing => Ok(AwsChunkedState::Payload { left }),
            _ => Err(MalformedError(
                "the chunks are longer than x-amz-decoded-content-length",
            )),
        }
    }

    fn after_checksum(
        &mut self,
        line: &[u8],
        checksum: TrailerChecksum,
    ) -> Result<AwsChunkedState, MalformedError> {
        let value = value_of(checksum.name, line).ok_or(MalformedError(
            "the first trailer is not the one that x-amz-trailer has announced",
        ))?;
        let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=".contains(byte);
        if value.len() != checksum.len || !value.iter().all(is_base64) {
            return Err(MalformedError("the checksum is not base64 of the right length"));
        }
        self.value = value.to_vec();
        let after_bare_lf = !line.ends_with(b"\r\n");
        Ok(AwsChunkedState::Signature { after_bare_lf })
    }
}

fn at_most(bytes: &[u8], len: u64) -> &[u8] {
    &bytes[..usize::try_from(len).map_or(bytes.len(), |len| len.min(bytes.len()))]
}

fn size_of_chunk(line: &[u8]) -> Option<u64> {
    let (digits, rest) = line.split_at(line.iter().position(|byte| !byte.is_ascii_hexdigit())?);
    let signature = rest.strip_prefix(b";chunk-signature=")?.strip_suffix(b"\r\n")?;
    let size = u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
    is_signature(signature).then_some(size)
}

/// The value in a trailer's line, if the trailer has this name.
fn value_of<'a>(name: &str, line: &'a [u8]) -> Option<&'a [u8]> {
    let (found, rest) = line.strip_suffix(b"\n")?.split_at_checked(name.len())?;
    let value = rest.strip_prefix(b":")?.trim_ascii();
    found.eq_ignore_ascii_case(name.as_bytes()).then_some(value)
}

/// A signature with ECDSA is padded with `*`.
fn is_signature(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'*')
}
