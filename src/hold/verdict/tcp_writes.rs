//! Decides for `fencegate hold --strict` whether the bytes that the job (the user's command) sends on a plain TCP
//! connection have reached the store.
//!
//! `hold` can't parse the bytes, so all that the client sends counts as a write. The write has arrived when the store
//! sends something back, or when the session ends cleanly.

use std::time::Duration;

use super::event::{RelayEnd, RequestOutcome};
use super::failure::RequestFailure;
use super::request::{JobRequest, RequestEffect, SentRequest, WriteFingerprint};
use crate::base::Moment;

/// Tracks which side of a session has sent last. The methods return the write that has ended, if one has.
pub(super) struct TcpWriteTracker {
    what: String,
    /// The gate has said that it has reached the store.
    has_begun: bool,
    /// When the client has sent its last bytes, if the store has sent none since.
    unanswered: Option<Moment>,
    has_response: bool,
}

impl TcpWriteTracker {
    pub(super) fn new(what: String, has_begun: bool) -> TcpWriteTracker {
        TcpWriteTracker {
            what,
            has_begun,
            unanswered: None,
            has_response: false,
        }
    }

    pub(super) fn is_unanswered(&self) -> bool {
        self.unanswered.is_some()
    }

    pub(super) fn record_sent(&mut self, now: Moment) {
        self.unanswered = Some(now);
    }

    pub(super) fn record_received(&mut self) -> Option<(SentRequest, RequestOutcome)> {
        self.has_response = true;
        Some((self.take_unanswered()?, RequestOutcome::Done))
    }

    /// Handles the end of the session. The client's last bytes may be a lost write, or only a closing message.
    /// If only a probe of the store can decide that, the bytes stay unanswered for the moment.
    pub(super) fn close(
        &mut self,
        end: Option<RelayEnd>,
        now: Moment,
    ) -> Option<(SentRequest, RequestOutcome)> {
        let Some(sent_at) = self.unanswered else {
            return self.failed_start(end?, now);
        };
        match end.map(|end| (end.is_by_client, end.is_broken)) {
            Some((true, false)) if now.since(sent_at) <= PROMPT_CLOSE_MAX => self.conclude(true),
            Some((true, true)) if !self.has_response => self.conclude(false),
            Some((false, true)) | None => self.conclude(false),
            // A store that dies closes its connections just like one that has read a closing message.
            Some(_) => None,
        }
    }

    /// Records whether the client's last bytes have arrived.
    pub(super) fn conclude(&mut self, have_arrived: bool) -> Option<(SentRequest, RequestOutcome)> {
        let sent = self.take_unanswered()?;
        match have_arrived {
            false => Some((sent, RequestOutcome::Failed(RequestFailure::broken()))),
            // After an earlier response, the bytes may be only a closing message. That must not count as a
            // repeated write.
            true => (!self.has_response).then_some((sent, RequestOutcome::Done)),
        }
    }

    fn failed_start(&self, end: RelayEnd, now: Moment) -> Option<(SentRequest, RequestOutcome)> {
        let has_failed = end.is_broken && !end.is_by_client && !self.has_response && !self.has_begun;
        let start = SentRequest {
            request: JobRequest::setup_request(&self.what),
            at: now,
        };
        has_failed.then(|| (start, RequestOutcome::Failed(RequestFailure::broken())))
    }

    fn take_unanswered(&mut self) -> Option<SentRequest> {
        let at = self.unanswered.take()?;
        let request = JobRequest::new(self.what.clone(), true)
            .with(RequestEffect::Write(WriteFingerprint::of(())), None);
        Some(SentRequest { request, at })
    }
}

/// If the client has closed its side and the session ends cleanly within this time after its last bytes, `hold` doesn't
/// check that the store is alive.
const PROMPT_CLOSE_MAX: Duration = Duration::from_millis(250);
