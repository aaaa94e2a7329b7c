//! A second shell around the machine. The real one takes its steps in a fixed order, and this one in any.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::checker::{Checker, Scene};
use super::client::Client;
use super::fences::{Flight, Gate};
use super::redis::Connection;
use super::socket::ServerSocket;
use crate::base::dice::Dice;
use crate::base::{Buf, Reason};
use crate::decide::rules::Sender;
use crate::decide::rules::redis::{RedisRules, Table};
use crate::gate::upstream::Sent;
use crate::gate::upstream::queued::{self, Socket};
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::session::machine::{
    Answer, ClientId, Config, Context, End, Link, Machine, Need, NotSent, Permit, Presence, RecordStage,
    Reload, Request, SavedState, Taken, Waiting,
};
use crate::wire::resp::addresses::Piece;

pub struct Session {
    pub machine: Machine<'static, Gate>,
    pub rules: &'static Arc<RedisRules>,
    disconnects_in_outages: bool,
    pub waiting: Option<Box<Waiting<Flight>>>,
    pub client: Client,
    socket: ServerSocket,
    inbox: Buf,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    ReadCommands,
    TakeCommands,
    MeetNeed,
    Send,
    TakeReplies,
    WatchFences,
    Unblock,
    AdmitAgain,
    ClientReads,
}

/// What a step can use.
pub struct Surroundings<'w> {
    pub server: &'w mut Connection,
    pub table: &'w Arc<Table>,
    pub latest_rules: &'static Arc<RedisRules>,
    pub checker: &'w mut Checker,
    pub dice: &'w mut Dice,
    pub now: Instant,
    /// Nothing fails, and each socket takes all.
    pub is_calm: bool,
}

impl Step {
    pub const ALL: [Step; 9] = [
        Step::ReadCommands,
        Step::TakeCommands,
        Step::MeetNeed,
        Step::Send,
        Step::TakeReplies,
        Step::WatchFences,
        Step::Unblock,
        Step::AdmitAgain,
        Step::ClientReads,
    ];
}

impl Surroundings<'_> {
    fn fails(&mut self, cases: usize) -> bool {
        !self.is_calm && self.dice.one_in(cases)
    }

    /// How many bytes a socket moves.
    fn chunk(&mut self) -> usize {
        match self.fails(3) {
            true => self.dice.pick(&[0, 1, 7, 20, 45, 90, 70_000]),
            false => 160_000,
        }
    }
}

impl Session {
    pub fn new(gate: Gate, around: &mut Surroundings<'_>) -> Session {
        let disconnects_in_outages = around.dice.one_in(2);
        let config = config(around.latest_rules, disconnects_in_outages);
        let mut socket = ServerSocket::default();
        socket.has_tls = around.dice.one_in(2);
        Session {
            machine: Machine::new(gate, config, SavedState::default(), around.now),
            rules: around.latest_rules,
            disconnects_in_outages,
            waiting: None,
            client: Client::default(),
            socket,
            inbox: Buf::default(),
        }
    }

    /// After [`End::Replaced`].
    pub fn renew(mut self, around: &Surroundings<'_>) -> Session {
        self.rules = around.latest_rules;
        let config = config(self.rules, self.disconnects_in_outages);
        self.machine = Machine::new(
            self.machine.context.clone(),
            config,
            self.machine.save(),
            around.now,
        );
        self
    }

    pub fn step(&mut self, step: Step, around: &mut Surroundings<'_>) -> Result<(), End> {
        self.machine.reload = (!Arc::ptr_eq(self.rules, around.latest_rules)).then(|| Reload {
            rules: Arc::clone(around.latest_rules),
            keeps_session: true,
        });
        match step {
            Step::ReadCommands => self.read_commands(around.chunk()),
            Step::TakeCommands => self.take_commands(around)?,
            Step::MeetNeed => self.meet_need(around)?,
            Step::Send => self.send(around),
            Step::TakeReplies => self.take_replies(around)?,
            Step::WatchFences => self.watch_fences(around)?,
            Step::Unblock => self.unblock(around)?,
            Step::AdmitAgain => self.admit_again(around),
            Step::ClientReads => self.client.read(around.checker),
        }
        if self.machine.input.presence == Presence::Gone {
            self.client.unread.clear();
            self.machine.on_client_gone(around.now)?;
        }
        match self.machine.is_finished() {
            true => Err(End::Order),
            false => Ok(()),
        }
    }

    fn takes_replies(&self) -> bool {
        self.client.unread.len() < 200
    }

    fn read_commands(&mut self, chunk: usize) {
        let unsent = &mut self.client.unsent;
        let len = unsent.len().min(chunk);
        if len > 0 && self.waiting.is_none() && self.machine.input.wants_bytes() {
            let read = self.machine.input.fill(|bytes| {
                bytes.end().extend_from_slice(&unsent.make_contiguous()[..len]);
                unsent.drain(..len);
                Ok::<_, ()>(len)
            });
            assert_eq!(read, Ok(len));
        }
    }

    fn take_commands(&mut self, around: &mut Surroundings<'_>) -> Result<(), End> {
        if self.waiting.is_some() {
            return Ok(());
        }
        if self.machine.waits_for_new_rules() && self.machine.pending.is_empty() {
            return Err(End::Replaced);
        }
        if let Taken::Waiting(waiting) = self.machine.take_commands(self.takes_replies(), around.now)? {
            self.waiting = Some(waiting);
        }
        Ok(())
    }

    fn meet_need(&mut self, around: &mut Surroundings<'_>) -> Result<(), End> {
        let Some(waiting) = self.waiting.take() else {
            return Ok(());
        };
        let Some(answer) = self.answer(&waiting, around) else {
            self.waiting = Some(waiting);
            return Ok(());
        };
        match self
            .machine
            .resume(*waiting, answer.map_err(NotSent::from), around.now)?
        {
            Taken::Waiting(next) => self.waiting = Some(next),
            Taken::Something | Taken::Nothing => {}
        }
        Ok(())
    }

    /// `None` if the command has to wait on.
    fn answer(
        &mut self,
        waiting: &Waiting<Flight>,
        around: &mut Surroundings<'_>,
    ) -> Option<Result<Answer<Flight>, ErrorReply>> {
        let server = &mut self.machine.server;
        match waiting.need {
            Need::Server(_) | Need::Place | Need::Record if around.fails(40) => {
                let reason = around.dice.pick(&[Reason::StoreUnavailable, Reason::Overloaded]);
                return Some(Err(ErrorReply::new(reason, "")));
            }
            Need::Server(_) if server.link == Link::Closed => {
                server.link = if around.fails(8) { Link::Spare } else { Link::Open };
                server.table = Some(Arc::clone(around.table));
                server.record = RecordStage::Answered;
                server.is_killable = around.dice.one_in(2);
                // The gate's own login.
                self.socket.sent = around.dice.pick(&[0, 60]);
                self.machine.outbox.begin_at(self.socket.sent);
            }
            Need::Place => server.link = Link::Open,
            Need::Record => server.record = RecordStage::Done,
            Need::Pause { .. } => around.checker.note(Scene::PopIsRetried),
            Need::Flight => {
                self.raise_ahead(waiting, around);
                let outcome = self.arrive(waiting.request(), around)?;
                return Some(outcome.map(|flight| Answer::Flight {
                    flight,
                    has_raised: false,
                }));
            }
            need => unreachable!("no command of the clients has {need:?}"),
        }
        Some(Ok(Answer::Ready))
    }

    fn raise_ahead(&mut self, waiting: &Waiting<Flight>, around: &mut Surroundings<'_>) {
        let gate = self.machine.context.clone();
        if self.machine.may_look_ahead(waiting) && around.dice.one_in(2) {
            let is_not_stale = |request: &Request| gate.look(&request.resources).is_none();
            for upcoming in self.machine.look_ahead(waiting, 4, is_not_stale) {
                around.checker.note(Scene::RaisedAhead);
                gate.raise(&upcoming.request.resources);
            }
        }
    }

    /// `None` while the request waits at its fences.
    fn arrive(
        &mut self,
        request: &Request,
        around: &mut Surroundings<'_>,
    ) -> Option<Result<Flight, ErrorReply>> {
        let gate = &mut self.machine.context;
        if gate.look(&request.resources).is_some() {
            return Some(Err(ErrorReply::new(Reason::StaleToken, "")));
        }
        gate.raise(&request.resources);
        match gate.admit(&request.resources, request.write) {
            Some(flight) => Some(Ok(flight)),
            None => around
                .fails(10)
                .then(|| Err(ErrorReply::new(Reason::Draining, ""))),
        }
    }

    fn admit_again(&mut self, around: &mut Surroundings<'_>) {
        if self.machine.outbox.is_paused
            && let Some(outcome) = self.arrive(&self.machine.paused_request(), around)
        {
            around.checker.note(Scene::AdmittedAgain);
            self.machine.on_admitted_again(Some(outcome));
        }
    }

    fn send(&mut self, around: &mut Surroundings<'_>) {
        if !self.machine.outbox.is_ready() {
            return;
        }
        self.socket.room = around.chunk();
        let (requests, outbox) = self.machine.unsent(self.socket.sent());
        let result = queued::send(&mut self.socket, requests, outbox);
        let is_cut = matches!(result, Sent::Cut(_));
        let is_sealed = self.socket.sealed() > 0;
        self.machine
            .on_sent(result, self.socket.sent(), is_sealed, around.now);
        let marks = self.machine.context.fences.borrow().marks;
        around.server.receive(&mut self.socket.taken, &marks);
        match (is_cut, is_sealed, self.machine.is_ending()) {
            (false, ..) => {}
            (true, true, _) => around.checker.note(Scene::CutInTlsRecord),
            (true, false, true) => around.checker.note(Scene::CutInTheMiddle),
            (true, false, false) => around.checker.note(Scene::CutBeforeSending),
        }
    }

    fn take_replies(&mut self, around: &mut Surroundings<'_>) -> Result<(), End> {
        let len = around.server.replies.len().min(around.chunk());
        if self.takes_replies() && len > 0 {
            self.inbox.end().extend(around.server.replies.drain(..len));
            self.machine.on_read(around.now);
        }
        self.machine
            .take_replies(&mut self.inbox, &mut |piece| match piece {
                Piece::Plain(bytes) => self.client.unread.extend(bytes),
                Piece::Listing(..) => unreachable!("the server is in no cluster"),
            })?;
        match around.server.is_closed() && around.server.replies.is_empty() {
            true => self.machine.on_server_closed(),
            false => Ok(()),
        }
    }

    fn watch_fences(&mut self, around: &mut Surroundings<'_>) -> Result<(), End> {
        let takes_replies = self.takes_replies();
        if self
            .machine
            .flights_to_watch(takes_replies)
            .any(|flight| !flight.is_current())
        {
            self.machine.on_fence_shut(around.now);
            if self.machine.input.presence == Presence::Gone && !takes_replies {
                around.checker.note(Scene::SlowReaderIsDropped);
            }
        }
        self.machine.on_stall(takes_replies, around.now).map(drop)
    }

    fn unblock(&mut self, around: &mut Surroundings<'_>) -> Result<(), End> {
        match self.machine.server.client_id {
            _ if self.machine.pending.unblocking_since().is_none() => {}
            ClientId::Known(_) => around.server.unblock(around.checker),
            ClientId::NotAsked | ClientId::Unknown => return Err(End::Lost(Reason::UpstreamFailed)),
        }
        Ok(())
    }
}

fn config(rules: &'static RedisRules, disconnects_in_outages: bool) -> Config<'static> {
    Config {
        rules,
        sender: Sender::at(Ipv4Addr::LOCALHOST.into()),
        checks_logins: false,
        has_credentials: false,
        has_proof: true,
        disconnects_in_outages,
        response_timeout: Duration::from_secs(60),
    }
}
