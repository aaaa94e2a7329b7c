//! What a session remembers of its last command, which may still block or still be coming.
//!
//! Workers of queues exit after an error, so a blocking pop without a token goes on waiting while a new holder comes.
//! A raise unblocks the pop like any older write. Once it is proven that the pop has taken nothing, it goes
//! back among the client's commands with the rest of its timeout, and is judged like a new one. A holder's pop does the
//! same after a rename, because the reload waits for all writes under the old names.

use std::time::{Duration, Instant};

use super::pending::PendingReply;
use crate::base::pause::Pause;
use crate::protocols::redis::command::lower;
use crate::wire::resp::{Frame, write_command};

/// The last command that the rules have judged.
#[derive(Default)]
pub(super) struct LastCommand {
    /// It is a write outside a transaction, and the gate compares no token for one of its keys.
    pub writes_without_token: bool,
    /// It is a write outside a transaction, and its token names a lock.
    pub writes_by_lock: bool,
    /// The command or its transaction is an unsent write whose time counts for `fencegate traffic`.
    pub is_timed: bool,
    /// It blocks, and may belong to a module that goes on with it after `CLIENT UNBLOCK`.
    pub blocks_in_module: bool,
    /// A copy, if it is one of the server's own blocking writes.
    pub pop: Option<Pop>,
    /// The pauses between the tries of a pop that is refused for the moment.
    pub retries: Option<Box<Pause>>,
}

impl LastCommand {
    /// The copy of a pop that goes on waiting while a new holder comes.
    pub(super) fn pop_without_token(&self) -> Option<&Pop> {
        self.pop.as_ref().filter(|pop| !pop.has_token)
    }

    /// The copy of a pop that has to move if its resource is renamed.
    pub(super) fn pop_with_token(&self) -> Option<&Pop> {
        self.pop.as_ref().filter(|pop| pop.has_token)
    }

    /// Whether this blocking command, with or without a fence, may still write after it was unblocked.
    pub(super) fn writes_in_module(&self, reply: &PendingReply<'_>) -> bool {
        self.blocks_in_module && (reply.is_fenced_write() || self.writes_without_token)
    }

    /// Whether a fenced write may still take effect after this reply, which the server gave in a module's place.
    #[inline]
    pub(super) fn may_still_run(&self, reply: &PendingReply<'_>, frame: &Frame) -> bool {
        frame.is_broken_off()
            && reply.is_fenced_write()
            && (self.blocks_in_module || !reply.kind.is_blocking())
    }
}

/// A copy of one of the server's own blocking writes.
pub(super) struct Pop {
    words: Vec<Vec<u8>>,
    /// The gate compares a token for each of its keys.
    has_token: bool,
    /// Which word is the timeout.
    timeout_at: usize,
    is_in_ms: bool,
    /// `None` if it waits for ever.
    deadline: Option<Instant>,
}

impl Pop {
    /// `None` for other commands, for a malformed timeout, and for a command that is too large to keep.
    pub(super) fn of(name: &str, words: &[&[u8]], has_token: bool) -> Option<Pop> {
        let (timeout_at, is_in_ms) = match name {
            "blpop" | "brpop" | "brpoplpush" | "blmove" | "bzpopmin" | "bzpopmax" => (words.len() - 1, false),
            "blmpop" | "bzmpop" => (1, false),
            "xreadgroup" => (value_of_block(words)?, true),
            _ => return None,
        };
        let number: f64 = str::from_utf8(words.get(timeout_at)?).ok()?.parse().ok()?;
        let timeout = Duration::try_from_secs_f64(if is_in_ms { number / 1000.0 } else { number }).ok()?;
        let size: usize = words.iter().map(|word| word.len() + size_of::<Vec<u8>>()).sum();
        (size <= BYTES_MAX).then(|| Pop {
            words: words.iter().map(|word| word.to_vec()).collect(),
            has_token,
            timeout_at,
            is_in_ms,
            deadline: Instant::now().checked_add(timeout).filter(|_| !timeout.is_zero()),
        })
    }

    pub(super) fn time_left(&self) -> Option<Duration> {
        Some(self.deadline?.saturating_duration_since(Instant::now()))
    }

    /// The command with the rest of its timeout. `None` if that is over.
    pub(super) fn rest(mut self) -> Option<Vec<u8>> {
        match self.time_left().map(|left| left.as_millis()) {
            // Some servers round a millisecond down to 0, which means for ever.
            Some(0 | 1) => return None,
            Some(ms) if self.is_in_ms => self.words[self.timeout_at] = ms.to_string().into(),
            Some(ms) => self.words[self.timeout_at] = format!("{}.{:03}", ms / 1000, ms % 1000).into(),
            None => {}
        }
        let mut command = Vec::new();
        write_command(&mut command, self.words.iter().map(Vec::as_slice));
        Some(command)
    }
}

/// Whether the server itself runs this blocking command.
pub(super) fn is_built_in(name: &str) -> bool {
    matches!(name, "blpop" | "brpop" | "brpoplpush" | "blmove" | "blmpop")
        || matches!(
            name,
            "bzpopmin" | "bzpopmax" | "bzmpop" | "xread" | "xreadgroup" | "wait" | "waitaof"
        )
}

/// Where the timeout of an `XREADGROUP` stands. A group or a consumer can have the name of an option.
fn value_of_block(words: &[&[u8]]) -> Option<usize> {
    let (mut at, mut found) = (1, None);
    loop {
        match &lower(words.get(at)?)[..] {
            b"streams" => return found,
            b"block" => found = Some(at + 1),
            b"group" => at += 2,
            _ => {}
        }
        at += 1;
    }
}

const BYTES_MAX: usize = 256 * 1024;
