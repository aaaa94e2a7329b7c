//! Finds the commands of a pipeline that the judge can take as a [`Series`]: those that change nothing about the
//! connection. `hold` then only has to find their ends.

use super::commands::{Commands, Note};
use super::effect::parts;
use super::words::Command;
use crate::hold::verdict::{Part, ReadRequest, Request, Series};
use crate::hold::via::session::Session;
use crate::wire::resp::{Read, Requests, write_command};

/// Remembers the names of the last commands, because a pipeline has only a few.
#[derive(Default)]
pub(super) struct Finder {
    /// Each with its note, if it fits into a series.
    names: Vec<(Vec<u8>, Option<Note>)>,
    /// Its own, because it may stop in the middle of a command.
    requests: Requests,
    notes: Vec<Note>,
}

/// Reads a command as its connection would have.
struct Reader {
    database: u64,
}

impl Finder {
    /// Reports the series at the start of `received`, and appends it to `out`. Returns its length, which may be 0.
    pub(super) fn forward(
        &mut self,
        received: &[u8],
        commands: &Commands,
        out: &mut Vec<u8>,
        session: &Session<'_, Note>,
    ) -> usize {
        let is_pipeline = || !received.is_empty() && !session.is_idle();
        let Some(database) = commands.database_of_series().filter(|_| is_pipeline()) else {
            return 0;
        };
        let (mut ends, mut at) = (Vec::new(), 0);
        while at < SERIES_MAX
            && let Some((len, note)) = self.next(&received[at..])
        {
            at += len;
            ends.push(at as u32);
            self.notes.push(note);
        }
        if at > 0 {
            out.extend_from_slice(&received[..at]);
            let series = Series {
                bytes: received[..at].to_vec(),
                ends,
                reader: Box::new(Reader { database }),
            };
            session.expect_series(series, self.notes.drain(..));
        }
        at
    }

    /// The length and the note of the next command, if it fits.
    #[inline]
    fn next(&mut self, bytes: &[u8]) -> Option<(usize, Note)> {
        let bytes = &bytes[..bytes.len().min(COMMAND_MAX)];
        let (len, name) = match self.requests.glance(bytes, Some) {
            Some((len, name, _)) => (len, name),
            None if let Ok(Read::Command(len)) = self.requests.read(bytes) => {
                (len, self.requests.word(bytes, 0)?)
            }
            None => {
                self.requests = Requests::default();
                return None;
            }
        };
        if let Some((_, note)) = self.names.iter().find(|(known, _)| known == name) {
            return Some((len, (*note)?));
        }
        let mut alone = Vec::new();
        write_command(&mut alone, std::iter::once(name));
        let note = Reader::with_command(&alone, Commands::note_in_series);
        self.names.truncate(NAMES_MAX - 1);
        self.names.insert(0, (name.to_vec(), note));
        Some((len, note?))
    }
}

impl Reader {
    fn with_command<T>(bytes: &[u8], read: impl FnOnce(&Command<'_>) -> T) -> T {
        let mut requests = Requests::default();
        let found = requests.read(bytes);
        debug_assert!(found == Ok(Read::Command(bytes.len())), "the finder has read it");
        read(&Command::found(&requests, bytes, bytes.len()))
    }
}

impl ReadRequest for Reader {
    fn request(&self, bytes: &[u8]) -> Request {
        Reader::with_command(bytes, Commands::request_in_series)
    }

    fn parts(&self, bytes: &[u8], tell: &mut dyn FnMut(Part<'_>)) {
        Reader::with_command(bytes, |command| parts(command, self.database, tell));
    }
}

/// The judge keeps the bytes of a series until it is answered. A longer command takes less memory once it is read.
const COMMAND_MAX: usize = 2048;
const SERIES_MAX: usize = 64 * 1024;
const NAMES_MAX: usize = 16;
