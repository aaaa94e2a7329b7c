//! Keeps a blocking pop without a token waiting while a new holder comes. Workers of queues exit after an error.
//!
//! A raise unblocks the pop like any older write. The server's error proves that it has taken nothing, so it goes
//! back among the client's commands with the rest of its timeout, and is judged like a new one.

use std::time::{Duration, Instant};

use super::commands::NotSent;
use super::pending::PendingReply;
use super::wait::WakeOn;
use super::{End, Session};
use crate::base::Reason;
use crate::marks::keeper::Cut;
use crate::protocols::redis::command::lower;
use crate::wire::resp::write_command;

/// A copy of one of the server's own blocking writes.
pub(super) struct Pop {
    words: Vec<Vec<u8>>,
    /// Which word is the timeout.
    timeout_at: usize,
    is_in_ms: bool,
    /// `None` if it waits for ever.
    deadline: Option<Instant>,
}

impl Pop {
    /// `None` for other commands, for a malformed timeout, and for a command that is too large to keep.
    pub(super) fn of(name: &str, words: &[&[u8]]) -> Option<Pop> {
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
            timeout_at,
            is_in_ms,
            deadline: Instant::now().checked_add(timeout).filter(|_| !timeout.is_zero()),
        })
    }

    pub(super) fn time_left(&self) -> Option<Duration> {
        Some(self.deadline?.saturating_duration_since(Instant::now()))
    }

    /// The command with the rest of its timeout. `None` if that is over.
    fn rest(mut self) -> Option<Vec<u8>> {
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

impl<'a> Session<'a> {
    /// The gate has unblocked a command, for a `cut` or else for a reload or a stop. False if its client needs an error.
    pub(super) fn resume_unblocked(&mut self, reply: &PendingReply<'a>, cut: Option<Cut>) -> bool {
        let may_pass = cut.map_or(!self.profile.identity.carries_token(), |cut| {
            reply.may_pass_after(cut)
        });
        if !may_pass || self.pop.is_none() {
            return false;
        }
        if reply.muted {
            self.profile.skip_next_reply();
        }
        self.resume_pop();
        true
    }

    /// Whether the present command is a pop that tries again after this outcome of its admission.
    pub(super) async fn pop_waits_on(&mut self, not_sent: &NotSent) -> Result<bool, End> {
        let is_temporary = matches!(not_sent, NotSent::Refused(error)
            if matches!(error.refusal.reason, Reason::Draining | Reason::StoreUnavailable | Reason::Overloaded));
        if !is_temporary || self.pop.is_none() || self.is_ending || self.room.is_spare() {
            return Ok(false);
        }
        Ok(self
            .drive(WakeOn::Hangup, tokio::time::sleep(RETRY_AFTER))
            .await?
            .is_some())
    }

    /// Makes the pop the client's next command, or answers it as the server does after a timeout.
    pub(super) fn resume_pop(&mut self) {
        // An element for a client that has left would be lost. After a stop, libraries connect again.
        self.client.read();
        self.is_ending |= self.client.input.has_ended || self.gate.phase.is_closed();
        match self.pop.take().and_then(Pop::rest) {
            _ if self.is_ending => {}
            Some(command) => self.client.input.put_first(&command),
            None if self.server.state.is_resp3 => self.answer(b"_\r\n".to_vec()),
            None => self.answer(b"*-1\r\n".to_vec()),
        }
    }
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
/// Some refusals come without a wait.
const RETRY_AFTER: Duration = Duration::from_millis(50);
