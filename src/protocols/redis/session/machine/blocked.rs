//! The state of a blocking Redis command, such as `BLPOP`, while it waits at the server.
//!
//! Such a command can wait for ever, and would hold up a new lock holder. So the gate may unblock it. If it is a *pop*
//! (a built-in blocking write), the gate can then send it again with the rest of its timeout. This file keeps the data
//! for that, and `blocking.rs` makes the decisions.

use std::time::{Duration, Instant};

use crate::protocols::redis::command::lower;
use crate::wire::resp::{ReplySummary, write_command};

/// A command that may wait for other clients.
#[derive(Debug)]
pub(crate) struct BlockingCommand {
    pub(crate) stage: UnblockStage,
    /// A copy of the command, if it is one of the server's built-in blocking writes.
    pub(crate) pop: Option<BlockingPop>,
    /// The command may belong to a module, which may keep running it after `CLIENT UNBLOCK`.
    pub(crate) is_of_module: bool,
}

#[derive(Debug)]
pub(crate) enum UnblockStage {
    Waiting,
    /// The gate tries to end the command with `CLIENT UNBLOCK`.
    Unblocking {
        since: Instant,
    },
    /// The command has got the `error` of `CLIENT UNBLOCK`, but may still run. `since` is `None` if another client has
    /// unblocked it.
    Probing {
        since: Option<Instant>,
        error: ReplySummary,
    },
}

/// A copy of one of the server's built-in blocking writes, so that the gate can send it again.
#[derive(Debug)]
pub(crate) struct BlockingPop {
    words: Vec<Vec<u8>>,
    /// The gate compares a token for each of its keys.
    has_token: bool,
    /// Which word is the timeout.
    timeout_at: usize,
    is_in_ms: bool,
    /// `None` if it waits for ever.
    deadline: Option<Instant>,
}

impl BlockingCommand {
    pub(crate) fn new(name: &str, pop: Option<BlockingPop>) -> BlockingCommand {
        BlockingCommand {
            stage: UnblockStage::Waiting,
            pop,
            is_of_module: !is_built_in(name),
        }
    }

    /// Since when the gate tries to end the command, if it does.
    pub(crate) fn unblocking_since(&self) -> Option<Instant> {
        match self.stage {
            UnblockStage::Waiting => None,
            UnblockStage::Unblocking { since } => Some(since),
            UnblockStage::Probing { since, .. } => since,
        }
    }

    pub(crate) fn unblocked_error(&self) -> Option<&ReplySummary> {
        match &self.stage {
            UnblockStage::Probing { error, .. } => Some(error),
            UnblockStage::Waiting | UnblockStage::Unblocking { .. } => None,
        }
    }

    /// The command, if it is a pop without a token. Such a pop goes on waiting after a new holder has come.
    pub(crate) fn pop_without_token(&self) -> Option<&BlockingPop> {
        self.pop.as_ref().filter(|pop| !pop.has_token)
    }

    /// Whether the command is a pop with a token. The gate sends such a pop again if a reload renames its resource.
    pub(crate) fn has_pop_with_token(&self) -> bool {
        self.pop.as_ref().is_some_and(|pop| pop.has_token)
    }
}

impl BlockingPop {
    /// `None` for other commands, for a malformed timeout, and for a command that is too large to keep.
    pub(crate) fn of(name: &str, words: &[&[u8]], has_token: bool, now: Instant) -> Option<BlockingPop> {
        let (timeout_at, is_in_ms) = match name {
            "blpop" | "brpop" | "brpoplpush" | "blmove" | "bzpopmin" | "bzpopmax" => (words.len() - 1, false),
            "blmpop" | "bzmpop" => (1, false),
            "xreadgroup" => (block_timeout_index(words)?, true),
            _ => return None,
        };
        let number: f64 = str::from_utf8(words.get(timeout_at)?).ok()?.parse().ok()?;
        let timeout = Duration::try_from_secs_f64(if is_in_ms { number / 1000.0 } else { number }).ok()?;
        let size: usize = words.iter().map(|word| word.len() + size_of::<Vec<u8>>()).sum();
        (size <= BYTES_MAX).then(|| BlockingPop {
            words: words.iter().map(|word| word.to_vec()).collect(),
            has_token,
            timeout_at,
            is_in_ms,
            deadline: now.checked_add(timeout).filter(|_| !timeout.is_zero()),
        })
    }

    pub(crate) fn time_left(&self, now: Instant) -> Option<Duration> {
        Some(self.deadline?.saturating_duration_since(now))
    }

    /// The encoded command, with the remaining time as its timeout. `None` if the timeout has expired.
    pub(crate) fn rest(mut self, now: Instant) -> Option<Vec<u8>> {
        match self.time_left(now).map(|left| left.as_millis()) {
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
fn is_built_in(name: &str) -> bool {
    matches!(name, "blpop" | "brpop" | "brpoplpush" | "blmove" | "blmpop")
        || matches!(
            name,
            "bzpopmin" | "bzpopmax" | "bzmpop" | "xread" | "xreadgroup" | "wait" | "waitaof"
        )
}

/// Where the timeout of an `XREADGROUP` stands. A group or a consumer can have the name of an option.
fn block_timeout_index(words: &[&[u8]]) -> Option<usize> {
    let mut at = 1;
    let mut found = None;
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
