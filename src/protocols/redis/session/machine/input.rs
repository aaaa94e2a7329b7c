//! Buffers the bytes from a Redis client, and splits them into commands. A small command is handed out whole. A large one
//! is handed out as soon as its keys have arrived, and its rest is then streamed.
//!
//! While the gate decides about a command, the caller owns its bytes ([`CommandInput::next_command`]), because the replies to
//! earlier commands have to go on meanwhile.

use smallvec::SmallVec;

use crate::base::ByteBuf;
use crate::base::buf::BUF_MIN;
use crate::wire::resp::{CommandParser, CommandStatus, RespError, write_command};

/// The bytes that have come from a client.
#[derive(Default)]
pub(crate) struct CommandInput {
    bytes: ByteBuf,
    parser: CommandParser,
    pub(crate) progress: InputMode,
    pub(crate) presence: ClientPresence,
    /// The next command can't be decided before more has come.
    needs_more: bool,
    /// A large command is tried again when this many bytes of it have come. Each try reads all its words.
    retry_at_len: usize,
    /// The caller has taken a command out, and has not given it back yet.
    is_deciding: bool,
    /// The number of the next command. Commands that take the fast loop (`pipeline.rs`) are not counted.
    pub(crate) number: u64,
    /// How many bytes have come in all.
    pub(crate) received: u64,
    /// How often the next command, a blocking pop, was put back for a retry.
    pub(super) retries: u32,
}

/// Whether the client is still there.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ClientPresence {
    #[default]
    Sending,
    /// The client sends nothing any more.
    HalfClosed,
    /// The client gets no more replies. It has left, or it delays others by not reading its replies.
    Gone,
}

/// What the next bytes are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum InputMode {
    #[default]
    Commands,
    /// More of a large command on its way to the server.
    Streaming,
    /// More of a large command that was refused.
    Skipping,
}

/// A command that is being decided.
pub(crate) struct ReceivedCommand {
    bytes: ByteBuf,
    parser: CommandParser,
    /// Its length; `None` where only a part has come.
    len: Option<usize>,
}

/// How much of a command has come.
#[derive(Clone, Copy, Debug)]
pub(super) enum CommandExtent {
    Whole {
        len: usize,
    },
    Part {
        /// How many words it has once it has come whole.
        words: usize,
        /// Whether the gate may buffer more of the command before it has to decide.
        may_grow: bool,
    },
}

/// What the caller has done with a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CommandDisposition {
    /// It is sent to the server.
    Sent,
    /// It was answered, and is not sent.
    Answered,
    /// It has to be decided again later.
    Postponed,
    /// It has to be decided again when more of it has come.
    NeedsMore,
}

/// The words of a command.
pub(crate) type ReceivedWords<'w> = SmallVec<&'w [u8], 8>;

/// A command above this size is decided as soon as its keys have come, and then streamed.
pub(crate) const STREAM_AT: usize = 64 * 1024;
/// A session may hold this many bytes without borrowing from `max_pipeline_bytes`. Whole commands never need that much.
pub(crate) const OWN_BYTES: usize = 256 * 1024;
/// A command whose keys come later than this is refused.
const HELD_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The memory that each word of a command needs beside its bytes: two lists refer to it.
const WORD_BYTES: usize = 2 * size_of::<&[u8]>();

impl CommandInput {
    /// Whether the shell may read more.
    #[inline]
    pub(crate) fn wants_bytes(&self) -> bool {
        (self.bytes.len() < STREAM_AT || self.needs_more) && !self.has_ended()
    }

    /// `read` adds bytes to the buffer, and returns their number. 0 means that the client has closed its side.
    #[inline]
    pub(crate) fn fill<E>(
        &mut self,
        read: impl FnOnce(&mut ByteBuf) -> Result<usize, E>,
    ) -> Result<usize, E> {
        let bytes = &mut self.bytes;
        bytes.take_spare();
        if bytes.len() >= STREAM_AT && bytes.end().spare_capacity_mut().len() < BUF_MIN {
            // It grows by a half, so that the bytes are copied a few times at most, and little memory is
            // unused.
            let more = bytes.len() / 2;
            bytes.end().reserve_exact(more);
        }
        let len = read(bytes).inspect_err(|_| bytes.release_unless_grown())?;
        self.received += len as u64;
        match len {
            0 => self.presence = ClientPresence::HalfClosed,
            _ => self.needs_more = false,
        }
        Ok(len)
    }

    /// Whether the last read has used all room, so that the socket may have more.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.is_full()
    }

    #[inline]
    pub(crate) fn has_ended(&self) -> bool {
        self.presence != ClientPresence::Sending
    }

    /// Takes out the next command, if enough of it has come. Give it back by [`CommandInput::take_back`].
    ///
    /// # Errors
    /// The bytes are not RESP.
    pub(crate) fn next_command(&mut self) -> Result<Option<ReceivedCommand>, RespError> {
        let len = loop {
            match self.parser.read(self.bytes.filled())? {
                CommandStatus::Nothing(len) => self.bytes.consume(len),
                CommandStatus::Command(len) => break Some(len),
                CommandStatus::More if self.has_enough_to_decide() => break None,
                CommandStatus::More => {
                    self.needs_more = true;
                    return Ok(None);
                }
            }
        };
        self.is_deciding = true;
        Ok(Some(ReceivedCommand {
            bytes: std::mem::take(&mut self.bytes),
            parser: std::mem::take(&mut self.parser),
            len,
        }))
    }

    fn has_enough_to_decide(&self) -> bool {
        self.bytes.len() >= self.retry_at_len.max(STREAM_AT) && self.parser.known().is_some()
    }

    /// Takes the bytes of a command back. The next bytes are the command after it, or the rest of it.
    pub(super) fn take_back(&mut self, command: ReceivedCommand, disposition: CommandDisposition) {
        let held = command.held();
        self.bytes = command.bytes;
        self.parser = command.parser;
        self.is_deciding = false;
        match (disposition, command.len) {
            (CommandDisposition::Postponed, _) => return,
            (CommandDisposition::NeedsMore, _) => {
                self.retry_at_len = (2 * held).min(HELD_BYTES_MAX);
                self.needs_more = true;
                return;
            }
            (CommandDisposition::Sent | CommandDisposition::Answered, Some(len)) => {
                self.consume(len);
                if len > STREAM_AT {
                    // The list of its words needs memory, and the client may never send as many again.
                    self.parser = CommandParser::default();
                }
            }
            (CommandDisposition::Sent, None) => self.progress = InputMode::Streaming,
            (CommandDisposition::Answered, None) => self.progress = InputMode::Skipping,
        }
        self.retry_at_len = 0;
        self.number += 1;
    }

    /// More of a large command. Returns the piece, and whether the command ends with it. [`CommandInput::consume`]
    /// takes the piece.
    ///
    /// # Errors
    /// The rest is not RESP. The server may have got a part of the command.
    pub(crate) fn next_piece(&mut self) -> Result<(&[u8], bool), RespError> {
        let passed = self.parser.pass(self.bytes.filled())?;
        if passed.ends {
            self.progress = InputMode::Commands;
            self.parser = CommandParser::default();
        }
        self.needs_more = passed.len == 0;
        Ok((&self.bytes.filled()[..passed.len], passed.ends))
    }

    /// Puts a command in front of those that have not been taken yet.
    pub(super) fn put_back(&mut self, command: &[u8], retries: u32) {
        debug_assert!(!self.is_deciding && self.progress == InputMode::Commands);
        let all = [command, self.bytes.filled()].concat();
        self.bytes.clear();
        self.bytes.end().extend_from_slice(&all);
        self.parser = CommandParser::default();
        self.needs_more = false;
        self.retries = retries;
    }

    /// The rest of the large command is discarded as it comes.
    pub(crate) fn skip_rest(&mut self) {
        debug_assert_eq!(self.progress, InputMode::Streaming);
        self.progress = InputMode::Skipping;
    }

    /// Throws away what has come. Returns how many commands have begun in it.
    ///
    /// # Errors
    /// The bytes are not RESP.
    pub(crate) fn skip_commands(&mut self) -> Result<u64, RespError> {
        let mut count = 0;
        while !self.bytes.is_empty() {
            let len = match self.progress {
                InputMode::Streaming | InputMode::Skipping => self.next_piece()?.0.len(),
                InputMode::Commands => match self.parser.read(self.bytes.filled())? {
                    CommandStatus::Nothing(len) => len,
                    CommandStatus::Command(len) => {
                        count += 1;
                        len
                    }
                    CommandStatus::More if self.parser.known().is_some() => {
                        self.progress = InputMode::Skipping;
                        count += 1;
                        continue;
                    }
                    CommandStatus::More => 0,
                },
            };
            if len == 0 {
                self.needs_more = true;
                break;
            }
            self.consume(len);
        }
        Ok(count)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(crate) fn is_deciding(&self) -> bool {
        self.is_deciding
    }

    /// How much memory the commands need that were not taken yet.
    #[inline]
    pub(crate) fn held(&self) -> usize {
        self.bytes.len() + self.parser.known().map_or(0, |known| known.arrived * WORD_BYTES)
    }

    pub(crate) fn shrink(&mut self) {
        self.bytes.shrink();
    }

    /// Whether all that has come was taken, and no rest of a command is to come.
    #[inline]
    pub(crate) fn is_between_commands(&self) -> bool {
        self.bytes.is_empty() && self.progress == InputMode::Commands
    }

    /// Whether no command is under way. A command that has not come whole counts only if the server has got a
    /// part of it.
    pub(crate) fn is_idle(&self) -> bool {
        let nothing = self.bytes.is_empty() || self.needs_more;
        nothing && !self.is_deciding && self.progress == InputMode::Commands
    }

    #[inline]
    pub(super) fn is_steady(&self) -> bool {
        self.is_between_commands() && !self.is_deciding && !self.has_ended()
    }

    /// The buffer and its parser, for the fast loop (`pipeline.rs`). It decides about commands without taking them out.
    #[inline]
    pub(crate) fn in_place(&mut self) -> (&mut ByteBuf, &mut CommandParser) {
        (&mut self.bytes, &mut self.parser)
    }

    pub(crate) fn consume(&mut self, len: usize) {
        self.bytes.consume(len);
        self.bytes.release_unless_grown();
    }
}

impl ReceivedCommand {
    /// The words that have come.
    pub(crate) fn words(&self) -> ReceivedWords<'_> {
        self.parser.words(self.bytes.filled()).collect()
    }

    pub(super) fn extent(&self) -> CommandExtent {
        match self.len {
            Some(len) => CommandExtent::Whole { len },
            None => CommandExtent::Part {
                words: self.parser.known().map_or(0, |known| known.count),
                may_grow: self.held() < HELD_BYTES_MAX,
            },
        }
    }

    /// The bytes that have come behind it.
    pub(crate) fn following_bytes(&self) -> &[u8] {
        self.len.map_or(&[], |len| &self.bytes.filled()[len..])
    }

    /// How much memory it needs while it is decided.
    fn held(&self) -> usize {
        let words = self.parser.words(self.bytes.filled()).len();
        self.bytes.len() + words * WORD_BYTES
    }

    /// Writes the command for the server. If it has not come whole, this writes nothing, because all its
    /// bytes are streamed later.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self.len {
            Some(_) if self.parser.is_line() => {
                write_command(out, self.parser.words(self.bytes.filled()));
            }
            Some(len) => out.extend_from_slice(&self.bytes.filled()[..len]),
            None => {}
        }
    }

    /// Whether deciding about it may have needed much memory.
    pub(crate) fn is_large(&self) -> bool {
        self.bytes.len() > STREAM_AT
    }
}

impl CommandExtent {
    pub(crate) fn is_whole(self) -> bool {
        matches!(self, CommandExtent::Whole { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(bytes: &[u8]) -> CommandInput {
        let mut input = CommandInput::default();
        input.bytes.end().extend_from_slice(bytes);
        input
    }

    fn next(input: &mut CommandInput) -> Option<ReceivedCommand> {
        input.next_command().unwrap()
    }

    #[test]
    fn a_command_stays_until_it_is_decided() {
        let mut input = input(b"\r\n*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nQU");
        for disposition in [CommandDisposition::Postponed, CommandDisposition::Answered] {
            let command = next(&mut input).unwrap();
            assert!(command.extent().is_whole() && !input.is_idle());
            assert_eq!(command.words()[..], [b"PING"]);
            input.take_back(command, disposition);
        }
        assert!(next(&mut input).is_none());
        assert!(input.is_idle(), "half a command has not begun");
        input.bytes.end().extend_from_slice(b"IT\r\n");
        assert_eq!(next(&mut input).unwrap().words()[..], [b"QUIT"]);
    }

    #[test]
    fn a_large_command_is_lent_in_part_and_streamed() {
        let value = vec![b'v'; 4 * STREAM_AT];
        let head = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", value.len());
        let mut input = input(head.as_bytes());
        assert!(next(&mut input).is_none());
        input.bytes.end().extend_from_slice(&value);
        let command = next(&mut input).unwrap();
        assert!(matches!(command.extent(), CommandExtent::Part { words: 3, .. }));
        assert_eq!(command.words().len(), 2);
        input.take_back(command, CommandDisposition::Sent);
        assert_eq!(input.progress, InputMode::Streaming);
        let (piece, ends) = input.next_piece().unwrap();
        let len = piece.len();
        assert_eq!((len, ends), (head.len() + value.len(), false));
        input.consume(len);
        assert_eq!(input.bytes.capacity(), 0, "it held much");
        input.bytes.end().extend_from_slice(b"\r\n*1");
        assert_eq!(input.next_piece().unwrap(), (&b"\r\n"[..], true));
        assert_eq!(input.progress, InputMode::Commands);
    }

    #[test]
    fn a_command_that_needs_more_is_looked_at_again_when_it_has_doubled() {
        let words = b"$1\r\nk\r\n".repeat(STREAM_AT / 7 + 1);
        let mut input = input(&[b"*100000\r\n", &words[..]].concat());
        let command = next(&mut input).unwrap();
        assert!(matches!(
            command.extent(),
            CommandExtent::Part { may_grow: true, .. }
        ));
        input.take_back(command, CommandDisposition::NeedsMore);
        input.bytes.end().extend_from_slice(&words[..70]);
        assert!(next(&mut input).is_none());
    }
}
