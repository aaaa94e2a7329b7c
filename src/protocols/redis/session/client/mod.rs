//! The client's side of a session: its commands as they come, and the replies that it has not taken yet.
//!
//! While a command is decided, the caller owns its bytes ([`Input::next_command`]), because replies to
//! earlier commands have to go on meanwhile.

mod backlog;
mod delivery;
mod elements;
mod late;
mod profile;

use std::io;
use std::task::Context;
use std::time::Duration;

use smallvec::SmallVec;

use self::backlog::Backlog;
pub use self::backlog::Eviction;
pub(super) use self::backlog::Intake;
pub use self::elements::OwnElements;
use self::late::LateReplies;
pub use self::profile::{Profile, Transaction};
use super::reservation::Reservation;
use crate::base::Buf;
use crate::base::buf::{BUF_MAX, BUF_MIN};
use crate::net::{Alarm, Stream, linger};
use crate::protocols::redis::Gate;
use crate::protocols::redis::nodes::{Translated, translate};
use crate::wire::resp::addresses::Piece;
use crate::wire::resp::{ProtocolError, Read, Requests, write_command};

/// A client's connection.
pub struct Client {
    pub stream: Stream,
    /// The commands that it has sent.
    pub input: Input,
    /// The replies that it has not taken yet.
    replies: Buf,
    /// Those that come behind them, and are not ready.
    late: Option<Box<LateReplies>>,
    /// The memory that it has borrowed for a large command or transaction.
    pub(super) reservation: Option<Box<Reservation>>,
    /// It gets no more replies: it has left, or it doesn't read them and others wait.
    pub is_gone: bool,
}

/// The bytes that have come from a client.
#[derive(Default)]
pub struct Input {
    bytes: Buf,
    /// What has come behind these bytes.
    backlog: Option<Box<Backlog>>,
    parser: Requests,
    pub progress: Progress,
    /// The next command can't be decided before more has come.
    needs_more: bool,
    /// A large command is tried again when so many bytes of it have come. Each try reads all its words.
    next_look_at: usize,
    /// The caller has a command, and decides about it.
    is_deciding: bool,
    /// The client sends nothing any more.
    pub has_ended: bool,
}

/// What the next bytes are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Progress {
    #[default]
    Commands,
    /// More of a large command on its way to the server.
    Streaming,
    /// More of a large command that was refused.
    Skipping,
}

/// A command that is being decided.
pub struct ReceivedCommand {
    bytes: Buf,
    parser: Requests,
    /// Its length; `None` where only a part has come.
    pub len: Option<usize>,
}

/// What the caller has done with a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disposition {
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
pub type Words<'w> = SmallVec<[&'w [u8]; 8]>;

/// A command that is larger is decided as soon as its keys have come, and then streamed.
const STREAM_AT: usize = 64 * 1024;
/// A command whose keys come later than this is refused.
const HELD_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The memory for each word of a command beside its bytes: it stands in two lists.
const WORD_BYTES: usize = 2 * size_of::<&[u8]>();
/// How many bytes may wait for a client that doesn't read. After that no more replies are read from the
/// server.
const REPLIES_BYTES_MAX: usize = 256 * 1024;
/// How long a client may go on sending before it must have read that its connection has ended.
const LINGER: Duration = Duration::from_secs(2);

impl Client {
    pub fn new(stream: Stream) -> Client {
        Client {
            stream,
            input: Input::default(),
            replies: Buf::default(),
            late: None,
            reservation: None,
            is_gone: false,
        }
    }

    /// Reads from the socket, if there is room. True if bytes or an end have come.
    pub fn read(&mut self) -> bool {
        let mut has_come = false;
        // Until the socket has no more, so that a whole pipeline leaves by one system call.
        while self.wants_input() {
            self.input.make_room();
            if let Some(backlog) = &mut self.input.backlog
                && backlog.drain_into(&mut self.input.bytes)
            {
                (self.input.needs_more, has_come) = (false, true);
                continue;
            }
            // A buffer that has grown for a large command must not fill up with the commands behind it.
            match self.stream.try_read(&mut self.input.bytes, BUF_MAX) {
                Ok(0) => self.input.has_ended = true,
                Ok(_) => self.input.needs_more = false,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_broken) => self.is_gone = true,
            }
            has_come = true;
            if !self.input.bytes.is_full() {
                break;
            }
        }
        self.input.bytes.release_unless_grown();
        has_come
    }

    /// Whether the client is still there, and no byte from it or for it waits.
    pub fn is_steady(&self) -> bool {
        let input = &self.input;
        let is_there = !input.has_ended && !self.is_gone;
        input.is_empty()
            && input.is_idle()
            && is_there
            && self.has_all_replies()
            && self.reservation.is_none()
    }

    fn wants_input(&self) -> bool {
        let room = self.input.bytes.len() < STREAM_AT || self.input.needs_more;
        room && !self.input.has_ended && !self.is_gone
    }

    // ---- replies

    /// Adds bytes of a reply.
    pub fn reply(&mut self, bytes: &[u8]) {
        match &mut self.late {
            _ if self.is_gone => {}
            None => {
                self.replies.take_spare();
                self.replies.end().extend_from_slice(bytes);
            }
            Some(late) => late.push(bytes),
        }
    }

    /// Adds a piece of the server's reply. The addresses of servers in it become those of their listeners.
    pub(crate) fn reply_piece(&mut self, gate: &Gate, piece: Piece<'_>) {
        match piece {
            Piece::Plain(bytes) => self.reply(bytes),
            Piece::Listing(..) if self.is_gone => {}
            Piece::Listing(listing, value) => {
                match translate(gate, self.stream.local_address(), listing, value) {
                    Translated::Now(value) => self.reply(&value),
                    Translated::Later(value) => self.late.get_or_insert_default().push_awaited(value),
                }
            }
        }
    }

    /// Whether there is room for more replies, or the client gets none any more.
    pub fn takes_replies(&self) -> bool {
        let late = self.late.as_deref().map_or(0, LateReplies::bytes_max);
        self.is_gone || self.replies.len() + late < REPLIES_BYTES_MAX
    }

    /// Writes replies to the socket. True if it took some bytes.
    pub fn write(&mut self) -> bool {
        let mut moved = false;
        if let Some(late) = &mut self.late
            && late.take_ready(self.replies.end())
        {
            self.late = None;
        }
        while !self.replies.is_empty() && !self.is_gone {
            match self.stream.try_write(self.replies.filled()) {
                Ok(taken) => {
                    self.replies.consume(taken);
                    moved = true;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_broken) => self.is_gone = true,
            }
        }
        if self.is_gone {
            self.replies.clear();
            self.late = None;
        }
        self.replies.release_unless_grown();
        moved
    }

    /// Whether no replies wait.
    pub fn has_all_replies(&self) -> bool {
        self.replies.is_empty() && self.late.is_none()
    }

    /// Whether the socket takes replies that wait, or, with `reads`, has something to read. If not, this task
    /// is woken once that changes.
    pub fn is_ready(&self, reads: bool, cx: &mut Context<'_>) -> bool {
        let gives = !self.replies.is_empty() && !self.is_gone;
        self.late.as_ref().is_some_and(|late| late.is_ready(cx))
            || (gives && self.stream.poll_write_ready(cx).is_ready())
            || (reads && self.wants_input() && self.stream.poll_read_ready(cx).is_ready())
            || (self.input.backlog.as_ref())
                .is_some_and(|backlog| backlog.is_ready(&self.stream, reads && self.wants_input(), cx))
            || (self.reservation.as_ref())
                .is_some_and(|own| !self.input.is_deciding && own.borrower.poll_evicted(cx))
    }

    /// Closes the connection of a client that may still be sending. Closing it at once would cause a reset,
    /// and the client would lose its last reply.
    pub async fn linger(self, alarm: &mut Alarm) {
        match self.input.progress {
            _ if self.input.has_ended => self.stream.close(),
            Progress::Commands => linger::close_within(self.stream, alarm, LINGER).await,
            // It may send the rest of a large value before it reads.
            Progress::Streaming | Progress::Skipping => linger::close(self.stream, alarm).await,
        }
    }
}

impl Input {
    /// Takes out the next command, if enough of it has come. Give it back by [`Input::take_back`].
    ///
    /// # Errors
    /// The bytes are not RESP.
    pub fn next_command(&mut self) -> Result<Option<ReceivedCommand>, ProtocolError> {
        let len = loop {
            match self.parser.read(self.bytes.filled())? {
                Read::Nothing(len) => self.bytes.consume(len),
                Read::Command(len) => break Some(len),
                Read::More if self.has_enough() => break None,
                Read::More => {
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

    fn has_enough(&self) -> bool {
        self.bytes.len() >= self.next_look_at.max(STREAM_AT) && self.parser.known().is_some()
    }

    /// Takes the bytes of a command back. The next bytes are the command after it, or the rest of it.
    pub fn take_back(&mut self, command: ReceivedCommand, disposition: Disposition) {
        let (whole, held) = (command.len, command.held());
        (self.bytes, self.parser, self.is_deciding) = (command.bytes, command.parser, false);
        match (disposition, whole) {
            (Disposition::Postponed, _) => return,
            (Disposition::NeedsMore, _) => {
                self.next_look_at = (2 * held).min(HELD_BYTES_MAX);
                self.needs_more = true;
                return;
            }
            (Disposition::Sent | Disposition::Answered, Some(len)) => {
                self.consume(len);
                if len > STREAM_AT {
                    // The list of its words needs memory, and the client may never send as many again.
                    self.parser = Requests::default();
                }
            }
            (Disposition::Sent, None) => self.progress = Progress::Streaming,
            (Disposition::Answered, None) => self.progress = Progress::Skipping,
        }
        self.next_look_at = 0;
    }

    /// More of a large command. Returns the piece, and whether the command ends with it. [`Input::consume`]
    /// takes the piece.
    ///
    /// # Errors
    /// The rest is not RESP. The server may have got a part of the command.
    pub fn next_piece(&mut self) -> Result<(&[u8], bool), ProtocolError> {
        let passed = self.parser.pass(self.bytes.filled())?;
        if passed.ends {
            self.progress = Progress::Commands;
            self.parser = Requests::default();
        }
        self.needs_more = passed.len == 0;
        Ok((&self.bytes.filled()[..passed.len], passed.ends))
    }

    /// Puts a command in front of those that have not been taken yet.
    pub fn put_first(&mut self, command: &[u8]) {
        debug_assert!(!self.is_deciding && self.progress == Progress::Commands);
        let all = [command, self.bytes.filled()].concat();
        self.bytes.clear();
        self.bytes.end().extend_from_slice(&all);
        (self.parser, self.needs_more) = (Requests::default(), false);
    }

    /// The rest of the large command is discarded as it comes.
    pub fn skip_rest(&mut self) {
        debug_assert_eq!(self.progress, Progress::Streaming);
        self.progress = Progress::Skipping;
    }

    /// Throws away what has come. Returns how many commands have begun in it.
    ///
    /// # Errors
    /// The bytes are not RESP.
    pub fn skip_commands(&mut self) -> Result<u64, ProtocolError> {
        let mut count = 0;
        while !self.bytes.is_empty() {
            let len = match self.progress {
                Progress::Streaming | Progress::Skipping => self.next_piece()?.0.len(),
                Progress::Commands => match self.parser.read(self.bytes.filled())? {
                    Read::Nothing(len) => len,
                    Read::Command(len) => {
                        count += 1;
                        len
                    }
                    Read::More if self.parser.known().is_some() => {
                        (self.progress, count) = (Progress::Skipping, count + 1);
                        continue;
                    }
                    Read::More => 0,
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

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub fn is_deciding(&self) -> bool {
        self.is_deciding
    }

    /// How much memory the commands need that were not taken yet.
    #[inline]
    pub fn held(&self) -> usize {
        self.bytes.len() + self.parser.known().map_or(0, |known| known.come * WORD_BYTES)
    }

    pub fn shrink(&mut self) {
        self.bytes.shrink();
    }

    /// Whether all that has come was taken, and no rest of a command is to come.
    pub fn is_drained(&self) -> bool {
        let is_between = self.bytes.is_empty() && self.progress == Progress::Commands;
        self.has_ended || is_between && self.backlog.as_deref().is_none_or(Backlog::is_empty)
    }

    /// Whether no command is under way. A command that has not come whole counts only if the server has got a
    /// part of it.
    pub fn is_idle(&self) -> bool {
        let nothing = self.bytes.is_empty() || self.needs_more;
        nothing && !self.is_deciding && self.progress == Progress::Commands && self.backlog.is_none()
    }

    fn make_room(&mut self) {
        let bytes = &mut self.bytes;
        bytes.take_spare();
        if bytes.len() >= STREAM_AT && bytes.end().spare_capacity_mut().len() < BUF_MIN {
            // It grows by a half, so that the bytes are copied a few times at most, and little memory is
            // unused.
            let more = bytes.len() / 2;
            bytes.end().reserve_exact(more);
        }
    }

    /// For commands that stay in the buffer while they are decided.
    #[inline]
    pub fn in_place(&mut self) -> (&mut Buf, &mut Requests) {
        (&mut self.bytes, &mut self.parser)
    }

    pub fn consume(&mut self, len: usize) {
        self.bytes.consume(len);
        self.bytes.release_unless_grown();
    }
}

impl ReceivedCommand {
    /// The words that have come.
    pub fn words(&self) -> Words<'_> {
        self.parser.words(self.bytes.filled()).collect()
    }

    /// How many words it has once it has come whole.
    pub fn count(&self) -> usize {
        match self.len {
            Some(_) => self.parser.words(self.bytes.filled()).len(),
            None => self.parser.known().map_or(0, |known| known.count),
        }
    }

    /// The bytes that have come behind it.
    pub fn behind(&self) -> &[u8] {
        self.len.map_or(&[], |len| &self.bytes.filled()[len..])
    }

    /// Whether the gate may hold more of it until it can be decided.
    pub fn may_grow(&self) -> bool {
        self.held() < HELD_BYTES_MAX
    }

    /// How much memory it needs while it is decided.
    fn held(&self) -> usize {
        let words = self.parser.words(self.bytes.filled()).len();
        self.bytes.len() + words * WORD_BYTES
    }

    /// Writes the command for the server. If it has not come whole, this writes nothing, because all its
    /// bytes are streamed later.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self.len {
            Some(_) if self.parser.is_line() => {
                write_command(out, self.parser.words(self.bytes.filled()));
            }
            Some(len) => out.extend_from_slice(&self.bytes.filled()[..len]),
            None => {}
        }
    }

    pub fn is_whole(&self) -> bool {
        self.len.is_some()
    }

    /// Whether deciding about it may have needed much memory.
    pub fn is_large(&self) -> bool {
        self.bytes.len() > STREAM_AT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(bytes: &[u8]) -> Input {
        let mut input = Input::default();
        input.bytes.end().extend_from_slice(bytes);
        input
    }

    fn next(input: &mut Input) -> Option<ReceivedCommand> {
        input.next_command().unwrap()
    }

    #[test]
    fn a_command_stays_until_it_is_decided() {
        let mut input = input(b"\r\n*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nQU");
        for disposition in [Disposition::Postponed, Disposition::Answered] {
            let command = next(&mut input).unwrap();
            assert!(command.is_whole() && !input.is_idle());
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
        assert!(!command.is_whole());
        assert_eq!((command.words().len(), command.count()), (2, 3));
        input.take_back(command, Disposition::Sent);
        assert_eq!(input.progress, Progress::Streaming);
        let (piece, ends) = input.next_piece().unwrap();
        let len = piece.len();
        assert_eq!((len, ends), (head.len() + value.len(), false));
        input.consume(len);
        assert_eq!(input.bytes.capacity(), 0, "it held much");
        input.bytes.end().extend_from_slice(b"\r\n*1");
        assert_eq!(input.next_piece().unwrap(), (&b"\r\n"[..], true));
        assert_eq!(input.progress, Progress::Commands);
    }

    #[test]
    fn a_command_that_needs_more_is_looked_at_again_when_it_has_doubled() {
        let words = b"$1\r\nk\r\n".repeat(STREAM_AT / 7 + 1);
        let mut input = input(&[b"*100000\r\n", &words[..]].concat());
        let command = next(&mut input).unwrap();
        assert!(command.may_grow());
        input.take_back(command, Disposition::NeedsMore);
        input.bytes.end().extend_from_slice(&words[..70]);
        assert!(next(&mut input).is_none());
    }
}
