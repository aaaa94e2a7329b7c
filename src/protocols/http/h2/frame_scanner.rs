//! Scans a client's HTTP/2 frames before the h2 crate reads them. The crate doesn't report two facts that the gate
//! needs: whether a path had a fragment (`#`), and when an unfinished header block began to arrive.
//!
//! The gate refuses a target with a fragment, but the h2 crate silently drops the fragment. So `hpack.rs` looks for it
//! in the header block: the compressed headers of one request, in a HEADERS frame and any CONTINUATION frames. A
//! mistake there could not let a stale write through, because the gate always judges and forwards the request as the
//! crate has read it.

use std::io;
use std::time::Instant;

use super::hpack::HpackPathTable;

/// The client's first bytes (RFC 9113, 3.4).
const PREFACE_LEN: usize = 24;
/// The length of a frame header.
const HEADER_LEN: usize = 9;
/// For a larger frame the h2 crate ends the connection.
const FRAME_MAX: usize = HEADER_LEN + 16 * 1024;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// How many streams with fragments are remembered until [`FrameScanner::had_fragment`] asks for them.
const FRAGMENTS_MAX: usize = 1024;
/// The kind of error that [`FrameScanner::scan`] returns. Neither a socket nor TLS returns this kind.
pub(crate) const REFUSED: io::ErrorKind = io::ErrorKind::QuotaExceeded;

/// Follows the frames of one connection.
#[derive(Debug, Default)]
pub(crate) struct FrameScanner {
    /// How many of the next bytes need no scan: the preface, or the payload of a frame without a header block.
    skip: usize,
    /// The start of an incomplete frame: a part of its frame header, or a part of a HEADERS or CONTINUATION frame.
    part: Vec<u8>,
    /// The part of a header block that has arrived, if the block spans several frames.
    block: Vec<u8>,
    block_max: usize,
    /// The current header block is incomplete, so CONTINUATION frames must follow.
    is_block_open: bool,
    since: Option<Instant>,
    table: HpackPathTable,
    /// The streams whose path had a fragment.
    fragments: Vec<u32>,
}

impl FrameScanner {
    /// For a new connection. A header block may have `block_max` bytes.
    pub(crate) fn new(block_max: usize) -> FrameScanner {
        FrameScanner {
            skip: PREFACE_LEN,
            block_max,
            ..FrameScanner::default()
        }
    }

    /// Whether the path of this stream had a fragment. The stream is forgotten afterwards.
    pub(crate) fn had_fragment(&mut self, stream: u32) -> bool {
        let found = self.fragments.iter().position(|known| *known == stream);
        found.map(|at| self.fragments.swap_remove(at)).is_some()
    }

    /// When the incomplete header block, or an incomplete frame that may hold one, began to arrive.
    pub(crate) fn since(&self) -> Option<Instant> {
        self.since
    }

    /// Scans bytes that were just read from the client.
    ///
    /// # Errors
    /// A header block is far too large, or too many paths have a fragment. The connection must end.
    pub(crate) fn scan(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        // Whether a frame has ended in this call and has left no header block open. A block that is incomplete at the
        // end of the call then began after that frame, so its timer starts now.
        let mut passed_frame_boundary = false;
        while !bytes.is_empty() {
            if self.skip > 0 {
                let skipped = self.skip.min(bytes.len());
                self.skip -= skipped;
                bytes = &bytes[skipped..];
                passed_frame_boundary |= self.skip == 0 && !self.is_block_open;
            } else if self.part.is_empty()
                && let Some(len) = frame_len(bytes).filter(|len| *len <= bytes.len())
                && carries_header_block(bytes)
            {
                self.take(&bytes[..len])?;
                bytes = &bytes[len..];
                passed_frame_boundary |= !self.is_block_open;
            } else {
                // The frame header is completed first, because it has the frame's length.
                let wanted = frame_len(&self.part).unwrap_or(HEADER_LEN) - self.part.len();
                let (more, rest) = bytes.split_at(wanted.min(bytes.len()));
                self.part.extend_from_slice(more);
                bytes = rest;
                passed_frame_boundary |= self.take_part()? && !self.is_block_open;
            }
        }
        let arriving = self.is_block_open || !self.part.is_empty();
        if passed_frame_boundary || !arriving {
            self.since = None;
        }
        if arriving && self.since.is_none() {
            self.since = Some(Instant::now());
        }
        Ok(())
    }

    /// Processes `part` after it has grown. Returns true if its frame has ended.
    fn take_part(&mut self) -> io::Result<bool> {
        let Some(len) = frame_len(&self.part) else {
            return Ok(false);
        };
        if !carries_header_block(&self.part) || len > FRAME_MAX {
            self.skip = len - HEADER_LEN;
            self.part.clear();
            return Ok(self.skip == 0);
        }
        if self.part.len() < len {
            return Ok(false);
        }
        let frame = std::mem::take(&mut self.part);
        self.take(&frame)?;
        Ok(true)
    }

    /// Processes a complete HEADERS or CONTINUATION frame.
    fn take(&mut self, frame: &[u8]) -> io::Result<()> {
        let (header, payload) = frame.split_at(HEADER_LEN);
        let kind = header[3];
        let flags = header[4];
        let piece = match kind {
            HEADERS => block_of(payload, flags),
            _ => payload,
        };
        if self.block.len() + piece.len() > self.block_max {
            return Err(REFUSED.into());
        }
        self.is_block_open = flags & END_HEADERS == 0;
        if self.is_block_open || !self.block.is_empty() {
            self.block.extend_from_slice(piece);
        }
        if self.is_block_open {
            return Ok(());
        }
        let block = std::mem::take(&mut self.block);
        if self
            .table
            .scan_for_fragment(if block.is_empty() { piece } else { &block })
        {
            if self.fragments.len() == FRAGMENTS_MAX {
                return Err(REFUSED.into());
            }
            let stream = [header[5] & 0x7f, header[6], header[7], header[8]];
            self.fragments.push(u32::from_be_bytes(stream));
        }
        Ok(())
    }
}

/// The length of the frame, with its header. `None` if the header has not come whole.
fn frame_len(bytes: &[u8]) -> Option<usize> {
    let header = bytes.first_chunk::<HEADER_LEN>()?;
    let [a, b, c, ..] = header.map(usize::from);
    Some(HEADER_LEN + (a << 16 | b << 8 | c))
}

fn carries_header_block(frame: &[u8]) -> bool {
    matches!(frame[3], HEADERS | CONTINUATION)
}

/// The header block in the payload of a HEADERS frame, without padding and priority. A malformed payload needs no error
/// here, because the h2 crate ends the connection for it.
fn block_of(mut payload: &[u8], flags: u8) -> &[u8] {
    let mut padding = 0;
    if flags & PADDED != 0
        && let Some((len, rest)) = payload.split_first()
    {
        padding = usize::from(*len);
        payload = rest;
    }
    if flags & PRIORITY != 0 {
        payload = payload.get(5..).unwrap_or_default();
    }
    payload
        .get(..payload.len().saturating_sub(padding))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{END_HEADERS, FrameScanner, HEADER_LEN, HEADERS, PREFACE_LEN};

    /// A head of one indexed field, `:method: GET`.
    fn head(stream: u8) -> [u8; HEADER_LEN + 1] {
        [0, 0, 1, HEADERS, END_HEADERS, 0, 0, 0, stream, 0x82]
    }

    fn heads() -> FrameScanner {
        let mut heads = FrameScanner::new(1 << 16);
        heads.scan(&[b' '; PREFACE_LEN]).unwrap();
        heads
    }

    #[test]
    fn the_time_of_a_head_begins_when_the_head_before_it_ends() {
        let mut heads = heads();
        heads.scan(&head(1)[..5]).unwrap();
        for stream in 1..20 {
            let before = heads.since().unwrap();
            let next = [&head(2 * stream - 1)[5..], &head(2 * stream + 1)[..5]].concat();
            heads.scan(&next).unwrap();
            assert!(heads.since().unwrap() > before);
        }
    }

    #[test]
    fn a_body_in_any_pieces_is_not_taken_for_a_head() {
        let mut heads = heads();
        heads.scan(&[0, 0, 9, 0]).unwrap();
        for piece in [&[0, 0, 0, 0, 1, b'a'][..], b"b", b"c"] {
            heads.scan(piece).unwrap();
            assert_eq!(heads.since(), None);
        }
    }

    #[test]
    fn the_time_of_a_head_does_not_begin_anew_with_each_byte() {
        let mut heads = heads();
        let whole = head(1);
        heads.scan(&whole[..1]).unwrap();
        let since = heads.since();
        for byte in &whole[1..whole.len() - 1] {
            heads.scan(&[*byte]).unwrap();
            assert_eq!(heads.since(), since);
        }
        heads.scan(&whole[whole.len() - 1..]).unwrap();
        assert_eq!(heads.since(), None);
    }
}
