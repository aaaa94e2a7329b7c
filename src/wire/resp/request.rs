//! A streaming parser for the commands of a Redis client. A command is an array of bulk strings, or an inline
//! command (one line of text). Its *words* are its name and its arguments.
//!
//! A command that fits the buffer is read whole. If a value is too large for the buffer, only the start of the command
//! is parsed ([`CommandParser::known`]). The rest is streamed: the parser only looks for the command's end, and keeps
//! nothing ([`CommandParser::pass`]).

use std::ops::Range;

use super::{RespError, inline, number, number_line, number_line_fast};

/// Words that a command may have. This is the limit that Redis had for most of its life.
pub(crate) const WORDS_MAX: usize = 1024 * 1024;
/// Bytes that a word may have. This is the default of Redis.
pub(crate) const BULK_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// Bytes that a command typed as a line may have. This is the limit of Redis.
const INLINE_BYTES_MAX: usize = 64 * 1024;

/// Reads the commands of one connection, one after the other.
#[derive(Debug, Default)]
pub struct CommandParser {
    state: CommandParserState,
    /// How many words the current command has.
    count: usize,
    /// The positions of the words that have arrived: in the command's bytes, or in `inline_text` for an inline command.
    words: Vec<Range<usize>>,
    /// The words of an inline command, unquoted.
    inline_text: Vec<u8>,
    /// How far the current command has been read.
    at: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum CommandParserState {
    /// Nothing of a command has been read, or it has been read whole.
    #[default]
    Start,
    /// In an inline command. Its first `at` bytes have no line end.
    Line,
    /// Before a word's length.
    Length,
    /// In a word of this many bytes.
    Word(u64),
    /// The command is being streamed. `bytes` is what remains of the current word and its line end, and `words` is the
    /// number of words after it. If `bytes` is zero, a word's length comes next.
    Streaming { bytes: u64, words: usize },
}

/// What the buffer holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommandStatus {
    /// Not all of a command yet.
    More,
    /// An empty command of this many bytes, which runs nothing.
    Nothing(usize),
    /// A command of this many bytes. [`CommandParser::words`] gives its words.
    Command(usize),
}

/// What is known of a command that is not whole yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartialCommand {
    /// How many words it has.
    pub(crate) count: usize,
    /// How many of them have arrived.
    pub(crate) arrived: usize,
}

/// What [`CommandParser::pass`] has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PassProgress {
    /// How many bytes of the buffer belong to the command.
    pub len: usize,
    /// The command's last byte is among them.
    pub ends: bool,
}

impl CommandParser {
    /// Looks for a command at the start of `buf`. Until the command is whole, each call must bring the same
    /// bytes again, with new ones behind them.
    ///
    /// # Errors
    /// [`RespError`]: the rest of the connection can't be read.
    pub fn read(&mut self, buf: &[u8]) -> Result<CommandStatus, RespError> {
        loop {
            match self.state {
                CommandParserState::Start => {
                    if let Some(len) = self.read_fast_path(buf) {
                        return Ok(CommandStatus::Command(len));
                    }
                    self.words.clear();
                    self.at = 0;
                    self.count = 0;
                    match buf.first() {
                        None => return Ok(CommandStatus::More),
                        Some(b'*') => {
                            let Some((text, behind)) = number_line(buf, RespError::Count)? else {
                                return Ok(CommandStatus::More);
                            };
                            match number(text) {
                                Some(..=0) => return Ok(CommandStatus::Nothing(behind)),
                                Some(count @ 1..) if count <= WORDS_MAX as i64 => {
                                    self.count = count as usize;
                                    self.at = behind;
                                    self.state = CommandParserState::Length;
                                }
                                _ => return Err(RespError::Count),
                            }
                        }
                        Some(_) => self.state = CommandParserState::Line,
                    }
                }
                CommandParserState::Line => return self.read_line(buf),
                CommandParserState::Length => match length(&buf[self.at..])? {
                    Some((length, behind)) => {
                        self.at += behind;
                        self.state = CommandParserState::Word(length);
                    }
                    None => return Ok(CommandStatus::More),
                },
                CommandParserState::Word(length) => {
                    // Bounded by BULK_BYTES_MAX.
                    let end = self.at + length as usize;
                    match buf.get(end..end + 2) {
                        None => return Ok(CommandStatus::More),
                        Some(b"\r\n") => {}
                        Some(_) => return Err(RespError::LineEnd),
                    }
                    self.words.push(self.at..end);
                    self.at = end + 2;
                    if self.words.len() == self.count {
                        self.state = CommandParserState::Start;
                        return Ok(CommandStatus::Command(self.at));
                    }
                    self.state = CommandParserState::Length;
                }
                CommandParserState::Streaming { .. } => return Ok(CommandStatus::More),
            }
        }
    }

    /// The fast path for a complete array. Returns `None` for any other input, which [`CommandParser::read`] then
    /// parses from the start.
    fn read_fast_path(&mut self, buf: &[u8]) -> Option<usize> {
        let (count, mut rest) = array_head(buf)?;
        self.words.clear();
        for _ in 0..count {
            let len = take_word(&mut rest)?.len();
            let end = buf.len() - rest.len() - 2;
            self.words.push(end - len..end);
        }
        self.count = count;
        self.at = buf.len() - rest.len();
        Some(self.at)
    }

    /// Peeks at a complete array without changing the parser's state. Returns its length, the result of `classify` for
    /// its first word, and its second word. After `None`, only [`CommandParser::read`] can tell what the buffer holds.
    #[inline(always)] // each command of a pipeline comes here
    pub(crate) fn peek_command<'b, T>(
        &self,
        buf: &'b [u8],
        classify: impl FnOnce(&'b [u8]) -> Option<T>,
    ) -> Option<(usize, T, &'b [u8])> {
        let (count, mut rest) =
            array_head(buf).filter(|_| matches!(self.state, CommandParserState::Start))?;
        let further = count.checked_sub(2)?;
        let known = classify(take_word(&mut rest)?)?;
        let second = take_word(&mut rest)?;
        for _ in 0..further {
            take_word(&mut rest)?;
        }
        Some((buf.len() - rest.len(), known, second))
    }

    fn read_line(&mut self, buf: &[u8]) -> Result<CommandStatus, RespError> {
        let Some(found) = memchr::memchr(b'\n', &buf[self.at..]) else {
            self.at = buf.len();
            return match buf.len() {
                0..=INLINE_BYTES_MAX => Ok(CommandStatus::More),
                _ => Err(RespError::LongInline),
            };
        };
        let end = self.at + found;
        if end > INLINE_BYTES_MAX {
            return Err(RespError::LongInline);
        }
        let line = buf[..end].strip_suffix(b"\r").unwrap_or(&buf[..end]);
        if memchr::memchr(0, line).is_some() {
            return Err(RespError::Zero);
        }
        self.inline_text.clear();
        inline::split(line, &mut self.inline_text, &mut self.words)?;
        self.state = CommandParserState::Start;
        self.count = self.words.len();
        self.at = 0;
        match self.words.first() {
            None => Ok(CommandStatus::Nothing(end + 1)),
            Some(first) if is_http(&self.inline_text[first.clone()]) => Err(RespError::Http),
            Some(_) => Ok(CommandStatus::Command(end + 1)),
        }
    }

    /// The words of the command that [`CommandParser::read`] has found. For an incomplete command, these are the words
    /// that have arrived. `buf` is the buffer that `read` was called with last.
    pub fn words<'b>(&'b self, buf: &'b [u8]) -> impl ExactSizeIterator<Item = &'b [u8]> + Clone {
        let text = if self.is_line() {
            &self.inline_text[..]
        } else {
            buf
        };
        self.words.iter().map(|place| &text[place.clone()])
    }

    /// One of [`CommandParser::words`].
    #[must_use]
    pub(crate) fn word<'b>(&'b self, buf: &'b [u8], index: usize) -> Option<&'b [u8]> {
        let text = if self.is_line() {
            &self.inline_text[..]
        } else {
            buf
        };
        self.words.get(index).map(|place| &text[place.clone()])
    }

    /// The bytes after the word with this index, in a command of which `len` bytes have arrived.
    pub(crate) fn behind<'b>(&'b self, buf: &'b [u8], len: usize, index: usize) -> Option<&'b [u8]> {
        let text = if self.is_line() {
            &self.inline_text[..]
        } else {
            &buf[..len]
        };
        text.get(self.words.get(index)?.end..)
    }

    /// Whether the command that was read last is an inline command. The backend gets such a command as an array.
    #[must_use]
    pub(crate) fn is_line(&self) -> bool {
        // After an array, `at` is always past the array's first line. An inline command resets it to 0.
        self.at == 0
    }

    /// What is known of an incomplete array. `None` until its first line, with the number of words, has arrived.
    #[must_use]
    pub fn known(&self) -> Option<PartialCommand> {
        matches!(
            self.state,
            CommandParserState::Length | CommandParserState::Word(_)
        )
        .then_some(PartialCommand {
            count: self.count,
            arrived: self.words.len(),
        })
    }

    /// Whether a command is being followed by [`CommandParser::pass`].
    #[must_use]
    pub(crate) fn is_passing(&self) -> bool {
        matches!(self.state, CommandParserState::Streaming { .. })
    }

    /// Streams past a command of which only the start was parsed, and keeps none of it. The first call gets the same
    /// buffer as the last call of `read`. Each later call gets the bytes after those that were already consumed.
    ///
    /// # Errors
    /// [`RespError`]: the command is malformed.
    pub fn pass(&mut self, buf: &[u8]) -> Result<PassProgress, RespError> {
        let (mut at, mut bytes, mut words) = match self.state {
            CommandParserState::Streaming { bytes, words } => (0, bytes, words),
            CommandParserState::Word(length) => (self.at, length + 2, self.count - self.words.len() - 1),
            CommandParserState::Length => (self.at, 0, self.count - self.words.len()),
            CommandParserState::Start | CommandParserState::Line => {
                return Ok(PassProgress { len: 0, ends: false });
            }
        };
        loop {
            if bytes == 0 {
                let Some((length, behind)) = length(&buf[at..])? else {
                    break;
                };
                at += behind;
                bytes = length + 2;
                words -= 1;
            }
            let there = &buf[at..];
            let taken = there.len().min(usize::try_from(bytes).unwrap_or(usize::MAX));
            check_end(&there[..taken], bytes)?;
            at += taken;
            bytes -= taken as u64;
            if bytes > 0 {
                break;
            }
            if words == 0 {
                self.state = CommandParserState::Start;
                return Ok(PassProgress { len: at, ends: true });
            }
        }
        self.state = CommandParserState::Streaming { bytes, words };
        Ok(PassProgress { len: at, ends: false })
    }
}

/// The fast path for an array's first line. Returns the number of words, and the bytes after that line.
#[inline(always)]
fn array_head(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (count, behind) = number_line_fast(bytes)?;
    (bytes[0] == b'*' && (1..=WORDS_MAX).contains(&count)).then(|| (count, &bytes[behind..]))
}

/// The fast path for a word: takes a complete bulk string from the front of `bytes`.
#[inline(always)]
fn take_word<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let (len, behind) = number_line_fast(bytes).filter(|_| bytes[0] == b'$')?;
    let (word, rest) = bytes.get(behind..)?.split_at_checked(len)?;
    *bytes = rest.strip_prefix(b"\r\n")?;
    Some(word)
}

/// The length of a word, at the start of `bytes`.
fn length(bytes: &[u8]) -> Result<Option<(u64, usize)>, RespError> {
    match bytes.first() {
        None => return Ok(None),
        Some(b'$') => {}
        Some(other) => return Err(RespError::NoBulk(*other)),
    }
    let Some((text, behind)) = number_line(bytes, RespError::Length)? else {
        return Ok(None);
    };
    let length = number(text).and_then(|length| u64::try_from(length).ok());
    match length.filter(|length| *length <= BULK_BYTES_MAX) {
        Some(length) => Ok(Some((length, behind))),
        None => Err(RespError::Length),
    }
}

/// Checks the CRLF after a word, as far as it lies in `next`. `left` is the number of bytes from the start of `next` to
/// the end of that CRLF.
fn check_end(next: &[u8], left: u64) -> Result<(), RespError> {
    let text = usize::try_from(left - 2.min(left)).unwrap_or(usize::MAX);
    let end = next.get(text..).unwrap_or_default();
    let wanted = &b"\r\n"[2 - left.min(2) as usize..];
    match wanted.starts_with(end) {
        true => Ok(()),
        false => Err(RespError::LineEnd),
    }
}

/// Whether the line is from an HTTP request. A web page can make a browser send one to any address, with
/// commands in its body.
fn is_http(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"post") || word.eq_ignore_ascii_case(b"host:")
}
