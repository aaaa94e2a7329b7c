//! A streaming parser that finds where each reply of a Redis server ends. The gate needs this to pair replies with
//! commands, and so to know when a write has finished. It keeps only the first bytes of a reply, which are enough
//! to recognise an error, a push or a message to a subscriber.

use smallvec::SmallVec;

use super::{NUMBER_BYTES_MAX, RespError, number, number_line, number_line_fast};

/// Follows the replies of one connection.
#[derive(Debug, Default)]
pub struct ReplyParser {
    /// The aggregates (arrays, maps and the like) that are not complete, outermost first. Empty between two replies.
    open: Vec<OpenAggregate>,
    state: ReplyParserState,
    /// The first bytes of the current line, without its type.
    line: Vec<u8>,
    /// Whether the last byte of the current line was a CR.
    last_was_cr: bool,
    frame: ReplySummary,
    /// The depths of the open values that don't count as elements of their aggregate. These are RESP3's attributes,
    /// which belong to the next value, and its pushes, which may come between any two elements.
    out_of_band_depths: Vec<usize>,
}

/// What is still to come of an aggregate or of a streamed string.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OpenAggregate {
    /// This many elements.
    Elements(u64),
    /// Elements, up to a `.`.
    Streamed,
    /// Pieces of a text, up to an empty piece.
    Pieces,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ReplyParserState {
    /// Before a value.
    #[default]
    Type,
    /// In the line of a value of this type.
    Line(u8),
    /// In a text of which this many bytes are to come, with its line end.
    Text(u64),
}

/// The few facts that the parser keeps about a reply.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplySummary {
    /// Its first bytes, without those of an attribute.
    head: SmallVec<u8, HEAD_BYTES_MAX>,
    /// The last integer in it.
    integer: Option<i64>,
    has_unblock_error: bool,
}

const HEAD_BYTES_MAX: usize = 64;
/// This many bytes of an error are enough for [`ReplySummary::is_unblock_error`].
const ERROR_BYTES_MAX: usize = 256;
/// Replies of Redis are never nested so deep, not even those of scripts: Lua's stack ends after 8000.
const DEPTH_MAX: usize = 10_000;

impl ReplyParser {
    /// Reads up to the end of the current reply. Returns how many of the bytes belong to the reply, and whether the
    /// reply ends with them. After its end, [`ReplyParser::frame`] describes the reply.
    ///
    /// # Errors
    /// [`RespError`]: the rest of the connection can't be read.
    pub fn read(&mut self, bytes: &[u8]) -> Result<(usize, bool), RespError> {
        self.read_values(bytes, |_, _| {})
    }

    /// Like [`ReplyParser::read`]. For each value that begins, `begins` gets its index in `bytes` and its nesting depth.
    pub(super) fn read_values(
        &mut self,
        bytes: &[u8],
        mut begins: impl FnMut(usize, usize),
    ) -> Result<(usize, bool), RespError> {
        if self.open.is_empty() && self.state == ReplyParserState::Type {
            self.frame.head.clear();
            self.frame.integer = None;
            self.frame.has_unblock_error = false;
        }
        let mut at = 0;
        while at < bytes.len() {
            let there = &bytes[at..];
            let (taken, ended) = match self.state {
                ReplyParserState::Type
                    if (self.open.last() == Some(&OpenAggregate::Pieces)) != (there[0] == b';') =>
                {
                    return Err(RespError::Reply);
                }
                ReplyParserState::Type => {
                    begins(at, self.open.len());
                    self.line.clear();
                    self.last_was_cr = false;
                    self.state = ReplyParserState::Line(there[0]);
                    (1, false)
                }
                ReplyParserState::Line(kind) => self.read_line(kind, there)?,
                ReplyParserState::Text(left) => {
                    let taken = there.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                    let left = left - taken as u64;
                    self.state = if left == 0 {
                        ReplyParserState::Type
                    } else {
                        ReplyParserState::Text(left)
                    };
                    (taken, left == 0)
                }
            };
            self.keep_head(&there[..taken]);
            at += taken;
            if ended && self.close()? {
                return Ok((at, true));
            }
        }
        Ok((at, false))
    }

    /// The reply that ended last.
    #[must_use]
    pub fn frame(&self) -> &ReplySummary {
        &self.frame
    }

    /// Whether the parser is between two replies: no byte of the next reply has arrived.
    #[must_use]
    pub(crate) fn is_between(&self) -> bool {
        self.open.is_empty() && self.state == ReplyParserState::Type && self.out_of_band_depths.is_empty()
    }

    /// Keeps the bytes if they are among the first of the reply.
    fn keep_head(&mut self, bytes: &[u8]) {
        let room = HEAD_BYTES_MAX - self.frame.head.len();
        self.frame
            .head
            .extend_from_slice_copy(&bytes[..bytes.len().min(room)]);
    }

    /// Continues to read a line. Returns how many bytes belong to the line, and whether a value ends with them.
    fn read_line(&mut self, kind: u8, bytes: &[u8]) -> Result<(usize, bool), RespError> {
        let end = memchr::memchr(b'\n', bytes);
        let taken = end.map_or(bytes.len(), |end| end + 1);
        let text = &bytes[..end.unwrap_or(taken)];
        let kept_max = match kind {
            b'-' => ERROR_BYTES_MAX,
            _ => NUMBER_BYTES_MAX + 2,
        };
        let room = kept_max.saturating_sub(self.line.len());
        self.line.extend_from_slice(&text[..text.len().min(room)]);
        if let Some(last) = text.last() {
            self.last_was_cr = *last == b'\r';
        }
        if end.is_none() {
            return Ok((taken, false));
        }
        if !self.last_was_cr {
            return Err(RespError::LineEnd);
        }
        self.state = ReplyParserState::Type;
        if matches!(kind, b'+' | b'-' | b'_' | b',' | b'#' | b'(') {
            self.frame.has_unblock_error |= kind == b'-' && ReplySummary::is_unblock_error(&self.line);
            return Ok((taken, true));
        }
        // A push inside of a reply is no element of it. A push between two replies is read like a reply.
        if kind == b'|' || kind == b'>' && !self.open.is_empty() {
            self.out_of_band_depths.push(self.open.len());
        }
        let ended = match &self.line[..self.line.len() - 1] {
            b"?" => self.begin_streamed(kind)?,
            b"" if kind == b'.' => self.leave(OpenAggregate::Streamed)?,
            line => {
                let value = number(line).ok_or(RespError::Reply)?;
                self.begin_counted(kind, value)?
            }
        };
        Ok((taken, ended))
    }

    /// Begins a value whose line holds this number. True if the value ends with its line.
    fn begin_counted(&mut self, kind: u8, value: i64) -> Result<bool, RespError> {
        match (kind, value) {
            (b':', value) => {
                self.frame.integer = Some(value);
                Ok(true)
            }
            (b'$' | b'*', -1) => Ok(true),
            (b';', 0) => self.leave(OpenAggregate::Pieces),
            (b'$' | b'=' | b'!' | b';', 0..) => {
                self.state = ReplyParserState::Text(value as u64 + 2);
                Ok(false)
            }
            (b'*' | b'~' | b'>', 0..) => self.enter_counted(value as u64),
            (b'%' | b'|', 0..) => self.enter_counted(value as u64 * 2),
            _ => Err(RespError::Reply),
        }
    }

    /// Begins a value without a length. Version 3 has such values; no server sends them so far.
    fn begin_streamed(&mut self, kind: u8) -> Result<bool, RespError> {
        match kind {
            b'$' => self.enter(OpenAggregate::Pieces),
            b'*' | b'~' | b'>' | b'%' | b'|' => self.enter(OpenAggregate::Streamed),
            _ => Err(RespError::Reply),
        }
    }

    /// Goes into a value with this many elements. True if it has none, and so has ended.
    fn enter_counted(&mut self, elements: u64) -> Result<bool, RespError> {
        match elements {
            0 => Ok(true),
            elements => self.enter(OpenAggregate::Elements(elements)),
        }
    }

    fn enter(&mut self, open: OpenAggregate) -> Result<bool, RespError> {
        if self.open.len() == DEPTH_MAX {
            return Err(RespError::Reply);
        }
        self.open.push(open);
        Ok(false)
    }

    /// Ends a streamed value. Fails unless the innermost open value is of the kind `open`.
    fn leave(&mut self, open: OpenAggregate) -> Result<bool, RespError> {
        match self.open.pop() == Some(open) {
            true => Ok(true),
            false => Err(RespError::Reply),
        }
    }

    /// Records that a value has ended, and so perhaps the values around it. True if the whole reply has ended.
    fn close(&mut self) -> Result<bool, RespError> {
        loop {
            if self.out_of_band_depths.last() == Some(&self.open.len()) {
                // An attribute or a push has ended. It is no element, so the element is still to come.
                self.out_of_band_depths.pop();
                if self.open.is_empty() {
                    self.frame = ReplySummary::default();
                }
                return Ok(false);
            }
            match self.open.last_mut() {
                None => return Ok(true),
                Some(OpenAggregate::Elements(1)) => self.open.pop(),
                Some(OpenAggregate::Elements(left)) => {
                    *left -= 1;
                    return Ok(false);
                }
                Some(OpenAggregate::Streamed | OpenAggregate::Pieces) => return Ok(false),
            };
        }
    }
}

/// The fast path for short replies. Returns the length of the reply at the start of `bytes`, if the reply is complete
/// and is one line or one bulk string. All other replies, and malformed ones, need a [`ReplyParser`].
#[inline]
#[must_use]
pub(crate) fn short_reply(bytes: &[u8]) -> Option<usize> {
    match bytes.first()? {
        b'+' if bytes.starts_with(b"+OK\r\n") => Some(5),
        b'+' | b'-' => {
            let end = memchr::memchr(b'\n', bytes)?;
            (end > 1 && bytes[end - 1] == b'\r').then_some(end + 1)
        }
        kind @ (b':' | b'$') if let Some((number, behind)) = number_line_fast(bytes) => {
            let text = if *kind == b'$' { number + 2 } else { 0 };
            (behind + text <= bytes.len()).then_some(behind + text)
        }
        b':' | b'$' => {
            let (text, behind) = number_line(bytes, RespError::Reply).ok()??;
            let end = match (bytes[0], number(text)?) {
                (b':', _) | (_, -1) => behind,
                (_, length) => behind
                    .checked_add(usize::try_from(length).ok()?)?
                    .checked_add(2)?,
            };
            (end <= bytes.len()).then_some(end)
        }
        _ => None,
    }
}

impl ReplySummary {
    /// The reply's type byte.
    #[must_use]
    pub fn kind(&self) -> u8 {
        self.head.first().copied().unwrap_or_default()
    }

    /// Whether it is an error.
    #[must_use]
    pub(crate) fn is_error(&self) -> bool {
        matches!(self.kind(), b'-' | b'!')
    }

    /// Whether the reply or one of its elements is an error with which the server aborts a blocking command.
    pub(crate) fn has_unblock_error(&self) -> bool {
        self.has_unblock_error
    }

    /// Whether this is the text of an error that aborts a blocking command. That includes the error for a module's
    /// blocking command that runs in a script or a transaction.
    pub(crate) fn is_unblock_error(error: &[u8]) -> bool {
        const OF_MODULE: &[u8] = b"ERR Blocking module command";
        // Redis 6 puts the script's name and line before the error.
        let is_wrapped = || {
            error.starts_with(b"ERR Error running script") && memchr::memmem::find(error, OF_MODULE).is_some()
        };
        error.starts_with(b"UNBLOCKED ") || error.starts_with(OF_MODULE) || is_wrapped()
    }

    /// Whether the server has sent it without a command.
    #[must_use]
    pub(crate) fn is_push(&self) -> bool {
        self.kind() == b'>'
    }

    /// Whether it starts with these bytes.
    #[must_use]
    pub(crate) fn starts_with(&self, bytes: &[u8]) -> bool {
        self.head.starts_with(bytes)
    }

    /// The last integer in it. In the response to a SUBSCRIBE this is the number of subscriptions.
    #[must_use]
    pub fn integer(&self) -> Option<i64> {
        self.integer
    }

    /// The first element of an array or a push, if that is a short text.
    #[must_use]
    pub(crate) fn word(&self) -> Option<&[u8]> {
        let mut lines = self.head.split(|byte| *byte == b'\n');
        let array = lines.next()?;
        let text = lines.next()?;
        let word = lines.next()?;
        let is_text = matches!(array.first(), Some(b'*' | b'>')) && text.starts_with(b"$");
        is_text.then(|| word.strip_suffix(b"\r"))?
    }
}
