//! Keeps the requests of one connection until they have ended, and passes each end on: to the [`Contact`] with its
//! gate, and under `--strict` to its [`Transaction`] and its [`Writes`].

use std::collections::VecDeque;

use super::cause::Warning;
use super::contact::Contact;
use super::content::Part;
use super::event::{End, Event, Outcome};
use super::evidence::Evidence;
use super::failure::Failure;
use super::repetitions::CommandLine;
use super::request::{Effect, Request, Sent, Target};
use super::series::{Series, Unread};
use super::transaction::Transaction;
use super::turns::Turns;
use super::writes::{Client, Writes};
use crate::base::Moment;

pub(in crate::hold) struct Connection {
    /// The requests without an answer, the oldest first.
    waiting: VecDeque<Sent>,
    /// Those behind them. The oldest request is never among these.
    unread: VecDeque<Unread>,
    /// The bytes are not requests and answers. Only a reset tells the gate that they are not whole.
    is_opaque: bool,
    has_client_ended: bool,
    is_closed: bool,
    transaction: Transaction,
    writes: Writes,
    /// For plain TCP under `--strict`.
    turns: Option<Turns>,
}

/// What an event can change beside its connection, and when it has happened.
pub(super) struct Context<'w> {
    pub(super) contact: &'w mut Contact,
    /// Only under `--strict`.
    pub(super) evidence: Option<&'w mut Evidence>,
    pub(super) now: Moment,
}

impl Connection {
    pub(super) fn new(port: u16) -> Connection {
        Connection {
            waiting: VecDeque::new(),
            unread: VecDeque::new(),
            is_opaque: false,
            has_client_ended: false,
            is_closed: false,
            transaction: Transaction::new(port),
            writes: Writes::default(),
            turns: None,
        }
    }

    pub(super) fn note(&mut self, event: Event, context: &mut Context<'_>) -> Option<Warning> {
        let spares_later_requests = match &event {
            Event::Finished(outcome) => outcome.failure_kind().is_none(),
            other => matches!(other, Event::Command(_)),
        };
        while !spares_later_requests && !self.unread.is_empty() {
            self.read_next(usize::MAX, context);
        }
        let warning = self.follow(event, context);
        self.read_oldest(context);
        warning
    }

    pub(super) fn note_series(&mut self, series: Series, context: &mut Context<'_>) {
        self.unread.push_back(Unread::new(series, context.now));
        self.read_oldest(context);
    }

    /// Takes up to `count` unread requests that stand right behind the oldest one, because they have succeeded.
    pub(super) fn skip_behind_oldest(&mut self, count: usize) -> Option<(Unread, CommandLine)> {
        (count > 0 && self.waiting.len() == 1).then_some(())?;
        Some((self.take_unread(count)?, self.transaction.command))
    }

    fn take_unread(&mut self, count: usize) -> Option<Unread> {
        let taken = self.unread.front_mut()?.take(count);
        self.unread.pop_front_if(|rest| rest.len() == 0);
        Some(taken)
    }

    fn read_oldest(&mut self, context: &mut Context<'_>) {
        if self.waiting.is_empty() {
            self.read_next(1, context);
        }
    }

    /// Notes up to `count` unread requests, as of the time when they were sent.
    fn read_next(&mut self, count: usize, context: &mut Context<'_>) {
        let Some(requests) = self.take_unread(count) else {
            return;
        };
        let now = std::mem::replace(&mut context.now, requests.at);
        for (sent, bytes) in requests.read() {
            let has_parts = context.evidence.is_some() && sent.request.effect.fingerprint().is_some();
            self.send(sent, context);
            if has_parts {
                requests.parts(bytes, &mut |part| self.note_part(part, context));
            }
        }
        context.now = now;
    }

    fn follow(&mut self, event: Event, context: &mut Context<'_>) -> Option<Warning> {
        let now = context.now;
        match event {
            Event::Opened => context
                .if_strict(|evidence| self.transaction.may_wait = !evidence.waiting_commands.is_empty()),
            Event::Delayed(delay) => self.transaction.delay = delay,
            Event::Command(command) => self.transaction.command = Some(command),
            Event::LogsIn { database, effect } => self.log_in(database, effect),
            Event::Sent(request) => self.send(Sent { request, at: now }, context),
            Event::Extended { what, effect } => self.extend(what, effect),
            Event::AnswerBegan => self.begin_answer(context),
            Event::PathExists => self.note_path(context),
            Event::Exempt => self.waiting.front_mut()?.request.is_exempt = true,
            Event::IsWrite(effect) => {
                let request = &mut self.waiting.front_mut()?.request;
                request.is_write = true;
                request.effect = effect;
            }
            Event::IsRead => self.waiting.front_mut()?.request.is_read = true,
            Event::Finished(outcome) => return self.finish(&outcome, context),
            Event::Unsent => self.drop_unsent(context),
            Event::RolledBack => {
                self.follow_writes(context, Writes::roll_back);
                self.transaction.roll_back();
            }
            Event::Aborted => {
                self.follow_writes(context, Writes::abort);
                context.if_strict(|evidence| self.transaction.abort(evidence, now));
            }
            Event::Upgraded => self.is_opaque = true,
            Event::Plain { what, has_begun } => {
                self.is_opaque = true;
                context.if_strict(|_| self.turns = Some(Turns::new(what, has_begun)));
            }
            Event::BytesSent => self.turns.as_mut()?.note_sent(now),
            Event::BytesReceived => self.receive_bytes(context),
            Event::Probed { is_store_alive } => {
                self.take_turn(context, |turns| turns.conclude(is_store_alive))
            }
            Event::Goodbye => self.transaction.has_left = true,
            Event::ClientEnded => self.end_client(context),
            Event::GateEnded { is_broken, is_reset } => return self.end_gate(is_broken, is_reset, context),
            Event::Closed(end) => self.close(end, context),
        }
        None
    }

    pub(super) fn note_part(&mut self, part: Part<'_>, context: &mut Context<'_>) {
        if let Some(mut client) = context.client(&self.transaction) {
            let newest = self.waiting.back().map(|sent| &sent.request);
            self.writes.note_part(part, newest, &mut client);
        }
    }

    /// Whether the oldest request is a write whose data has not all come. It is known only under `--strict`.
    pub(in crate::hold) fn is_oldest_incomplete(&self) -> bool {
        self.writes.is_oldest_incomplete()
    }

    pub(in crate::hold) fn oldest(&self) -> Option<&Sent> {
        self.waiting.front()
    }

    pub(in crate::hold) fn is_opaque(&self) -> bool {
        self.is_opaque
    }

    pub(in crate::hold) fn has_client_ended(&self) -> bool {
        self.has_client_ended
    }

    /// Whether the rest of the answers can change the verdict, although the client has gone.
    pub(in crate::hold) fn needs_answers(&self, is_strict: bool) -> bool {
        let matters = |Sent { request, .. }: &Sent| {
            request.is_write || is_strict && request.effect.fingerprint().is_some()
        };
        match self.is_opaque {
            true => self.has_client_ended,
            false => !self.has_client_ended || !self.unread.is_empty() || self.waiting.iter().any(matters),
        }
    }

    /// Whether the client's last bytes have arrived only if the store is still alive. They count as lost until
    /// [`Event::Probed`] says so.
    pub(in crate::hold) fn needs_probe(&self) -> bool {
        self.is_closed && self.turns.as_ref().is_some_and(Turns::is_unanswered)
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_closed && !self.needs_probe()
    }

    fn follow_writes(&mut self, context: &mut Context<'_>, note: impl FnOnce(&mut Writes, &mut Client<'_>)) {
        if let Some(mut client) = context.client(&self.transaction) {
            note(&mut self.writes, &mut client);
        }
    }

    fn log_in(&mut self, database: Target, effect: Effect) {
        if let Some(login) = self.waiting.front_mut() {
            login.request.target = Some(database.clone());
            login.request.effect = effect;
        }
        self.transaction.database = Some(database);
    }

    fn send(&mut self, sent: Sent, context: &mut Context<'_>) {
        // It may never get an answer. If its token is stale, the gate refuses it at once.
        if let Effect::Pop(_) = sent.request.effect {
            context.contact.note_answer(&sent);
        }
        self.waiting.push_back(sent);
        self.follow_writes(context, Writes::note_request);
    }

    fn extend(&mut self, what: Option<String>, effect: Effect) {
        let Some(Sent { request, .. }) = self.waiting.back_mut() else {
            return;
        };
        request.effect = request.effect.and(effect);
        if let Some(what) = what {
            request.what = what;
        }
    }

    /// If the client leaves now, nobody has to wait for the rest of a long result.
    fn begin_answer(&mut self, context: &mut Context<'_>) {
        let Some(sent) = self.waiting.front_mut() else {
            return;
        };
        sent.request.is_write = false;
        if sent.request.effect == Effect::Read {
            context.if_strict(|evidence| self.transaction.note_answer(sent, evidence));
        }
    }

    fn note_path(&self, context: &mut Context<'_>) {
        if let Some(Sent { request, .. }) = self.oldest()
            && request.effect != Effect::None
            && let Some(target) = &request.target
        {
            let path = target.name.split('?').next().unwrap_or_default();
            context.if_strict(|evidence| evidence.note_existing(path));
        }
    }

    fn finish(&mut self, outcome: &Outcome, context: &mut Context<'_>) -> Option<Warning> {
        let now = context.now;
        let mut sent = self.waiting.pop_front();
        if let Some(sent) = &mut sent {
            if sent.request.is_read {
                self.take_for_read(sent, outcome, context);
            }
            context.if_strict(|evidence| self.transaction.finish(sent, outcome, evidence, now));
            self.follow_writes(context, |writes, client| writes.finish(sent, outcome, client));
        }
        context.contact.note_outcome(sent.as_ref(), outcome, now)
    }

    /// A request that was taken for a write has only read. So its failure doesn't count, and its success makes up only
    /// for a try of which the gate has said nothing.
    fn take_for_read(&mut self, sent: &mut Sent, outcome: &Outcome, context: &mut Context<'_>) {
        if outcome.failure_kind().is_some() {
            self.follow_writes(context, Writes::give_up_oldest);
        } else if let Some(write) = self.transaction.write_of(sent) {
            context.if_strict(|evidence| evidence.note_read(&write));
        }
        sent.request.is_write = false;
        sent.request.effect = Effect::Read;
    }

    /// The bytes may be the start of a write.
    fn drop_unsent(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let unsent = Sent {
            request: Request::prelude("a request"),
            at: now,
        };
        context.if_strict(|evidence| self.transaction.fail(&unsent, &Failure::broken(), evidence, now));
    }

    fn receive_bytes(&mut self, context: &mut Context<'_>) {
        // The session no longer waits for its resource.
        if let Some(session) = self.waiting.front_mut() {
            session.request.target = None;
        }
        self.take_turn(context, Turns::note_received);
    }

    fn take_turn(
        &mut self,
        context: &mut Context<'_>,
        turn: impl FnOnce(&mut Turns) -> Option<(Sent, Outcome)>,
    ) {
        let now = context.now;
        if let Some((sent, outcome)) = self.turns.as_mut().and_then(turn) {
            context.if_strict(|evidence| self.transaction.finish(&sent, &outcome, evidence, now));
        }
    }

    fn end_client(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        if let Some(last) = self.waiting.back() {
            context.if_strict(|evidence| self.transaction.give_up(last, evidence, now));
        }
        self.has_client_ended = true;
        self.transaction.has_left = true;
    }

    fn end_gate(&mut self, is_broken: bool, is_reset: bool, context: &mut Context<'_>) -> Option<Warning> {
        // The gate also resets a client that has left while its command waits.
        let may_be_cut = self.is_opaque || !self.has_client_ended;
        let unanswered = self.lose_unanswered(context);
        for write in unanswered.iter().filter(|sent| sent.request.is_write) {
            if is_reset && may_be_cut {
                context.contact.note_reset(&write.request, context.now);
            } else if self.is_opaque {
                context.contact.note_answer(write);
            }
        }
        (is_broken && may_be_cut).then(Warning::broken_connection)
    }

    fn close(&mut self, end: Option<End>, context: &mut Context<'_>) {
        let now = context.now;
        self.lose_unanswered(context);
        self.follow_writes(context, Writes::end_data);
        self.take_turn(context, |turns| turns.close(end, now));
        context.if_strict(|evidence| self.transaction.close(evidence));
        self.is_closed = true;
    }

    fn lose_unanswered(&mut self, context: &mut Context<'_>) -> Vec<Sent> {
        let now = context.now;
        let unanswered = Vec::from(std::mem::take(&mut self.waiting));
        context.if_strict(|evidence| self.transaction.lose(&unanswered, evidence, now));
        self.follow_writes(context, |writes, client| writes.lose(&unanswered, client));
        unanswered
    }
}

impl Context<'_> {
    /// `None` without `--strict`, and for plain TCP.
    fn client<'c>(&'c mut self, transaction: &'c Transaction) -> Option<Client<'c>> {
        Some(Client {
            repetitions: self.evidence.as_mut()?.repetitions.as_mut()?,
            command: transaction.command,
            database: transaction.database.as_ref(),
            has_left: transaction.has_left,
            last_failure: transaction.last_failure.as_ref(),
            now: self.now,
        })
    }

    fn if_strict(&mut self, note: impl FnOnce(&mut Evidence)) {
        if let Some(evidence) = &mut self.evidence {
            note(evidence);
        }
    }
}
