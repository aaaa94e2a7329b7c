//! The fast path for long Redis pipelines that `hold` relays from the user's command to a gate. It finds *series*: runs
//! of commands that only read or write, and change nothing about the connection. A series is reported as one
//! [`RequestSeries`] of raw bytes. `hold` only has to find the end of each command, and parses the commands later if a
//! failure makes that necessary.

use super::commands::{RedisCommandMeta, RedisCommandTracker};
use super::effect::parts;
use super::words::JobRedisCommand;
use crate::hold::verdict::{JobRequest, RequestSeries, SeriesParser, WritePart};
use crate::hold::via::session::RelaySession;
use crate::wire::resp::{CommandParser, CommandStatus, write_command};

/// Finds series. It caches the names of the last commands, because a pipeline has only a few different ones.
#[derive(Default)]
pub(super) struct SeriesFinder {
    /// The cached command names. Each has its metadata if it can be part of a series.
    names: Vec<(Vec<u8>, Option<RedisCommandMeta>)>,
    /// A parser apart from that of the connection, because the search may stop in the middle of a command.
    requests: CommandParser,
    metas: Vec<RedisCommandMeta>,
}

/// Parses a command of a series later, with the database that its connection had selected.
struct RedisSeriesParser {
    database: u64,
}

impl SeriesFinder {
    /// Reports the series at the start of `received`, and appends it to `out`. Returns its length, which may be 0.
    pub(super) fn forward(
        &mut self,
        received: &[u8],
        commands: &RedisCommandTracker,
        out: &mut Vec<u8>,
        session: &RelaySession<'_, RedisCommandMeta>,
    ) -> usize {
        let is_pipeline = || !received.is_empty() && !session.is_idle();
        let Some(database) = commands.database_of_series().filter(|_| is_pipeline()) else {
            return 0;
        };
        let mut ends = Vec::new();
        let mut at = 0;
        while at < SERIES_MAX
            && let Some((len, meta)) = self.next(&received[at..])
        {
            at += len;
            ends.push(at as u32);
            self.metas.push(meta);
        }
        if at > 0 {
            out.extend_from_slice(&received[..at]);
            let series = RequestSeries {
                bytes: received[..at].to_vec(),
                ends,
                reader: Box::new(RedisSeriesParser { database }),
            };
            session.begin_series(series, self.metas.drain(..));
        }
        at
    }

    /// The length and the metadata of the next command, if it can be part of a series.
    #[inline]
    fn next(&mut self, bytes: &[u8]) -> Option<(usize, RedisCommandMeta)> {
        let bytes = &bytes[..bytes.len().min(COMMAND_MAX)];
        let (len, name) = match self.requests.peek_command(bytes, Some) {
            Some((len, name, _)) => (len, name),
            None if let Ok(CommandStatus::Command(len)) = self.requests.read(bytes) => {
                (len, self.requests.word(bytes, 0)?)
            }
            None => {
                self.requests = CommandParser::default();
                return None;
            }
        };
        if let Some((_, meta)) = self.names.iter().find(|(known, _)| known == name) {
            return Some((len, (*meta)?));
        }
        let mut alone = Vec::new();
        write_command(&mut alone, std::iter::once(name));
        let meta = RedisSeriesParser::with_command(&alone, RedisCommandTracker::meta_in_series);
        self.names.truncate(NAMES_MAX - 1);
        self.names.insert(0, (name.to_vec(), meta));
        Some((len, meta?))
    }
}

impl RedisSeriesParser {
    fn with_command<T>(bytes: &[u8], read: impl FnOnce(&JobRedisCommand<'_>) -> T) -> T {
        let mut requests = CommandParser::default();
        let found = requests.read(bytes);
        debug_assert!(
            found == Ok(CommandStatus::Command(bytes.len())),
            "the finder has read it"
        );
        read(&JobRedisCommand::found(&requests, bytes, bytes.len()))
    }
}

impl SeriesParser for RedisSeriesParser {
    fn request(&self, bytes: &[u8]) -> JobRequest {
        RedisSeriesParser::with_command(bytes, RedisCommandTracker::request_in_series)
    }

    fn parts(&self, bytes: &[u8], on_part: &mut dyn FnMut(WritePart<'_>)) {
        RedisSeriesParser::with_command(bytes, |command| parts(command, self.database, on_part));
    }
}

/// The longest command in a series. A series keeps a command's bytes until it is answered, so a longer command takes
/// less memory if it is parsed at once.
const COMMAND_MAX: usize = 2048;
/// A series ends once it has this many bytes.
const SERIES_MAX: usize = 64 * 1024;
const NAMES_MAX: usize = 16;
