//! Moves a session's requests to the server, and its replies to the client. It takes no commands, and admits none.

mod blocking;
mod cut;
mod outage;
mod replies;
mod reservation;
mod send_ahead;
mod transaction;
mod wait;

use std::sync::Arc;
use std::time::Instant;

pub use self::transaction::QUEUED;
pub use self::wait::WakeOn;
use super::End;
use super::client::{Client, OwnElements, Profile, Progress, Transaction};
use super::env::Env;
use super::last::LastCommand;
use super::pending::{PendingReplies, PendingReply, ReplyKind};
use super::server::{Server, Spare};
use crate::base::Reason;
use crate::gate::upstream::Sent;
use crate::gate::{OUTDATED, OpenSession};
use crate::marks::keeper::{Flight, Recorded};
use crate::net::{Alarm, SlowReader};
use crate::observe::paced;
use crate::protocols::redis::Settings;
use crate::protocols::redis::control::Control;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::proof::Survey;
use crate::wire::resp::write_command;

/// The two connections of a session, and what is under way between them.
pub(super) struct Relay<'a> {
    pub env: Env<'a>,
    /// Tells that a reload ends the session.
    pub open: OpenSession<Settings>,
    pub client: Client,
    pub profile: Profile,
    pub pending: PendingReplies<'a>,
    /// For the transaction whose replies come now.
    own_elements: OwnElements,
    pub server: Server,
    pub last: LastCommand,
    pub alarm: Alarm,
    reader: SlowReader,
    /// No more commands are taken. The connection ends once the client has got all its replies.
    pub is_ending: bool,
    /// The refusal that the client doesn't get, because its connection ends instead.
    outage: Option<Vec<u8>>,
}

impl<'a> Relay<'a> {
    pub fn new(env: Env<'a>, client: Client, profile: Profile, server: Server) -> Self {
        Relay {
            env,
            open: env.gate.sessions.open(env.peer.ip),
            client,
            profile,
            pending: PendingReplies::default(),
            own_elements: OwnElements::default(),
            server,
            last: LastCommand::default(),
            alarm: Alarm::default(),
            reader: SlowReader::default(),
            is_ending: false,
            outage: None,
        }
    }

    /// Closes both connections.
    pub async fn close(mut self, end: End, mut recorded: Option<Recorded>) {
        if end == End::Lost(Reason::UpstreamTimeout) {
            self.note_timeout();
        }
        self.push_outage(end);
        let patience = self.delivery_patience();
        let may_still_run = self.server.runs_until > Some(Instant::now());
        // The server's connection is closed before the flights end, so that no rest of a write is sent after
        // that.
        self.server.close(end == End::Order && self.pending.is_empty());
        let reason = match end {
            End::Order | End::Gone | End::Replaced => "given-up",
            End::Lost(reason) => reason.as_str(),
        };

        self.pending.give_up(self.env.gate, reason, recorded.as_mut());
        // The record outlasts a write that may still run, so that the run after a crash waits too.
        if let Some(recorded) = recorded.filter(|_| !may_still_run) {
            recorded.ended();
        }
        // A reload waits for open sessions, and this one has no more work at the server.
        drop(self.open);
        let delivers = self.env.disconnects_in_outages() && end != End::Gone;
        if delivers {
            self.client.deliver(patience).await;
        }
        match end {
            End::Order if delivers && self.env.gate.phase.is_closed() => {
                self.client.dismiss(&mut self.alarm).await
            }
            End::Order if self.is_ending => self.client.linger(&mut self.alarm).await,
            End::Order | End::Replaced => self.client.stream.close(),
            End::Gone => self.client.stream.reset(),
            End::Lost(reason) => {
                self.env.gate.upstream_failures().count(reason);
                paced!(
                    info,
                    listener = self.env.listener(),
                    client = %self.env.peer.ip,
                    reason = reason.as_str(),
                    "a connection is reset, and its unfinished commands get no reply"
                );
                self.client.stream.reset();
            }
        }
    }

    /// The control connection to the server that has this session.
    pub fn control(&self) -> Control {
        self.control_and_survey().0
    }

    pub fn control_and_survey(&self) -> (Control, Arc<Survey>) {
        let (control, survey) = self.env.core().controls.beside(self.env.gate, self.server.conn());
        (control.for_run(self.server.run.clone()), survey)
    }

    /// Whether the connection goes on under a new configuration.
    pub fn is_replaced(&self) -> bool {
        !self.is_ending && self.env.is_replaced()
    }

    /// Whether the last command could write past rules that a reload has brought.
    pub fn is_overruled(&self) -> bool {
        let last = &self.last;
        self.is_replaced()
            && (self.env.overrules(last.writes_without_token, last.writes_by_lock)
                || self.has_movable_pop() && self.env.is_renamed())
    }

    /// Whether a holder's pop blocks, and the gate can have it judged anew without an error for the client.
    pub fn has_movable_pop(&self) -> bool {
        let has_id = matches!(self.server.state.client_id, Some(Some(_)));
        has_id && self.last.pop_with_token().is_some() && self.pending.is_blocked()
    }

    /// After a reload, the commands under way are finished under the earlier rules, and new ones wait for that. A
    /// transaction is finished too, and so is a command of which only a part has come.
    pub fn waits_for_new_rules(&self) -> bool {
        self.is_replaced()
            && self.profile.transaction.is_none()
            && self.client.input.progress != Progress::Streaming
            && !self.client.is_evicted()
    }

    /// Moves requests to the server, and replies to the client. It takes no new commands.
    pub fn pump(&mut self) -> Result<bool, End> {
        if self.open.is_outdated() {
            self.end_outdated()?;
        }
        let mut moved = self.send_requests();
        moved |= self.take_replies()?;
        moved |= self.give_replies()?;
        if self.client.reservation.is_some() {
            self.tend_reservation();
        }
        if self.client.may_need_backlog() {
            let budget = self.env.gate.listener.added.max_pipeline_bytes;
            moved |= self.client.tend_backlog(budget, self.intake());
        }
        if let Some(spare) = self.server.spare {
            self.release_spare(spare)?;
        }
        let input = &self.client.input;
        let ends = self.is_ending || input.has_ended && input.is_idle();
        if ends && self.pending.is_empty() && self.client.has_all_replies() {
            return Err(End::Order);
        }
        Ok(moved)
    }

    /// Whether there may be something to do at once, which no socket would report.
    pub fn may_go_on(&self) -> bool {
        !self.server.is_connected()
            || self.server.has_replies()
            || self.server.has_requests()
            || !self.client.has_all_replies()
            || !self.client.input.is_empty()
    }

    pub fn send_requests(&mut self) -> bool {
        if !self.server.has_requests() {
            return false;
        }
        match self.server.send(self.pending.unsent()) {
            None | Some(Sent::Blocked) => return false,
            Some(Sent::All | Sent::Part) => {
                let now = Instant::now();
                self.server.taken_at = Some(now);
                if self.pending.note_sent(self.server.sent(), now) {
                    self.server.heard_at = Some(now);
                }
            }
            Some(Sent::Cut(cut)) => self.cut_next(cut),
            Some(Sent::Broken(error)) => {
                tracing::debug!(%error, "no more commands can be sent to the store");
                // It may have sent replies before that, so reading goes on until the end.
                self.server.drop_requests();
                self.is_ending = true;
            }
        }
        true
    }

    /// Puts a request behind the earlier ones. If the connection is about to end, the request is dropped, and
    /// this returns `None`: an earlier request may have been cut in the middle.
    pub fn send(
        &mut self,
        kind: ReplyKind,
        flight: Flight<'a>,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Option<&mut PendingReply<'a>> {
        if self.is_ending {
            return None;
        }
        let in_transaction =
            self.profile.transaction.is_some() && matches!(kind, ReplyKind::Plain | ReplyKind::Listing(_));
        if let (Some(transaction), true) = (&mut self.profile.transaction, in_transaction) {
            transaction.note_command();
        }
        let place = match kind {
            ReplyKind::AssumedMulti => {
                self.profile.transaction = Some(Transaction::default());
                self.server.hold(write)
            }
            ReplyKind::Exec => {
                self.profile.end_transaction();
                self.server.queue(write)
            }
            _ => self.server.queue(write),
        };
        let reply = self.pending.push(kind, flight, place);
        reply.in_transaction = in_transaction;
        Some(reply)
    }

    /// Sends a command of the gate's own.
    pub fn send_own(&mut self, kind: ReplyKind, words: &[&[u8]]) {
        self.send(kind, Flight::unfenced(), |out| {
            write_command(out, words.iter().copied());
        });
    }

    /// Answers the next command without the server. The answer keeps its place among the replies.
    pub fn answer(&mut self, answer: Vec<u8>) {
        if self.outage.is_some() {
            // The client would take it for the reply to an earlier command.
            return;
        }
        let muted = self.profile.mutes(&ReplyKind::Own(Vec::new()));
        self.pending.push_own(answer, muted);
        self.give_own_answers();
    }

    /// Refuses the next command. That aborts a transaction.
    pub fn refuse(&mut self, error: &ErrorReply) {
        let Some(answer) = self.error_for(error) else {
            return;
        };
        if let Some(transaction) = &mut self.profile.transaction {
            transaction.refuse(&answer);
        }
        self.answer(answer);
        // An `ASKING` before the refused command must not count for the next one.
        let asking_ends = self.server.state.asking_at.take().map(|at| at + ASKING_BYTES);
        if asking_ends == Some(self.server.end()) && self.profile.transaction.is_none() {
            self.send_own(ReplyKind::Ignored, &[b"PING"]);
        }
        if error.refusal.reason == Reason::NotOwner
            && !Arc::ptr_eq(&self.env.gate.current_keeper.get(), self.env.keeper)
        {
            // There is a new keeper by now. Only new connections use it.
            self.is_ending = true;
        }
    }

    /// A reload ends the session. Fenced writes that the server has got are answered first, because they
    /// would otherwise be in doubt.
    #[cold]
    fn end_outdated(&mut self) -> Result<(), End> {
        if !std::mem::replace(&mut self.is_ending, true) {
            self.log_close(OUTDATED);
        }
        match self.pending.is_empty() || self.pending.has_committed_write() {
            true => Ok(()),
            false => Err(End::Lost(Reason::Draining)),
        }
    }

    pub fn log_close(&self, why: &str) {
        paced!(info, listener = self.env.listener(), client = %self.env.peer.ip, why, "a connection is closed");
    }

    /// Gives a spare connection back: by taking a place that is free, or by ending the session.
    #[cold]
    fn release_spare(&mut self, spare: Spare) -> Result<(), End> {
        let wanted = self.profile.wanted(self.env.rules());
        if let Some(slot) = self.env.core().pool.free_slot(wanted) {
            self.server.count_in(slot);
            self.server.spare = None;
            return Ok(());
        }
        let is_over = spare.until <= Instant::now();
        match self.is_resting() {
            true if is_over || spare.is_refused && self.profile.transaction.is_none() => {
                self.log_close("it has found no place among max_connections");
                self.is_ending = true;
                Err(End::Order)
            }
            false if is_over => Err(End::Lost(Reason::Overloaded)),
            true | false => Ok(()),
        }
    }
}

const ASKING_BYTES: u64 = b"*1\r\n$6\r\nASKING\r\n".len() as u64;
