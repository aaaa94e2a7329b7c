//! Plain TCP. `hold` can't read the bytes, so all that the client sends is a write. It has arrived when the store
//! sends something back, or when the session ends in good order.

use std::time::Duration;

use super::event::{End, Outcome};
use super::failure::Failure;
use super::request::{Effect, Fingerprint, Request, Sent};
use crate::base::Moment;

/// Which side of a session has sent last. The methods return the write that has ended, if one has.
pub(super) struct Turns {
    what: String,
    /// The gate has said that it has reached the store.
    has_begun: bool,
    /// When the client has sent its last bytes, if the store has sent none since.
    unanswered: Option<Moment>,
    has_answer: bool,
}

impl Turns {
    pub(super) fn new(what: String, has_begun: bool) -> Turns {
        Turns {
            what,
            has_begun,
            unanswered: None,
            has_answer: false,
        }
    }

    pub(super) fn is_unanswered(&self) -> bool {
        self.unanswered.is_some()
    }

    pub(super) fn note_sent(&mut self, now: Moment) {
        self.unanswered = Some(now);
    }

    pub(super) fn note_received(&mut self) -> Option<(Sent, Outcome)> {
        self.has_answer = true;
        Some((self.take_unanswered()?, Outcome::Done))
    }

    /// The client's last bytes may be a lost write, or only a goodbye. They stay unanswered if only a probe can tell.
    pub(super) fn close(&mut self, end: Option<End>, now: Moment) -> Option<(Sent, Outcome)> {
        let Some(sent_at) = self.unanswered else {
            return self.failed_start(end?, now);
        };
        match end.map(|end| (end.is_by_client, end.is_broken)) {
            Some((true, false)) if now.since(sent_at) <= PROMPT => self.conclude(true),
            Some((true, true)) if !self.has_answer => self.conclude(false),
            Some((false, true)) | None => self.conclude(false),
            // A store that dies ends its connections as one that has read a goodbye does.
            Some(_) => None,
        }
    }

    /// Decides about the client's last bytes.
    pub(super) fn conclude(&mut self, have_arrived: bool) -> Option<(Sent, Outcome)> {
        let sent = self.take_unanswered()?;
        match have_arrived {
            false => Some((sent, Outcome::Failed(Failure::broken()))),
            // A goodbye must not pass for the repetition of a lost write.
            true => (!self.has_answer).then_some((sent, Outcome::Done)),
        }
    }

    fn failed_start(&self, end: End, now: Moment) -> Option<(Sent, Outcome)> {
        let has_failed = end.is_broken && !end.is_by_client && !self.has_answer && !self.has_begun;
        let start = Sent {
            request: Request::prelude(&self.what),
            at: now,
        };
        has_failed.then(|| (start, Outcome::Failed(Failure::broken())))
    }

    fn take_unanswered(&mut self) -> Option<Sent> {
        let at = self.unanswered.take()?;
        let request = Request::new(self.what.clone(), true).with(Effect::Write(Fingerprint::of(())), None);
        Some(Sent { request, at })
    }
}

/// If the store ends a session as soon as its client has, it is not probed.
const PROMPT: Duration = Duration::from_millis(250);
