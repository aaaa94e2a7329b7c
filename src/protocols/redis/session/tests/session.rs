//! Drives the real state machine of a Redis session in the seeded simulation, in place of the shell that does the real I/O.
//! The real shell takes its steps in a fixed order. This one takes them in any order.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::checker::{Checker, RareEvent};
use super::client::Client;
use super::fences::{Flight, Gate};
use super::redis::Connection;
use super::socket::ServerSocket;
use crate::base::seeded_rng::SeededRng;
use crate::base::{ByteBuf, Reason};
use crate::decide::rules::ClientIdentity;
use crate::decide::rules::redis::{CommandTable, RedisRules};
use crate::gate::upstream::SendOutcome;
use crate::gate::upstream::queued::{self, SendSocket};
use crate::protocols::redis::error_reply::RedisRefusal;
use crate::protocols::redis::session::machine::{
    AdmissionRequest, ClientIdState, ClientPresence, CommandNeed, InputProgress, MachineConfig,
    MachineContext, MachineFlight, NeedResult, NotSent, PendingReload, RecordStage, RedisMachine,
    RedisSessionEnd, SavedMachineState, ServerConnKind, WaitingCommand,
};
use crate::wire::resp::addresses::ReplyPiece;

pub(crate) struct Session {
    pub(crate) machine: RedisMachine<'static, Gate>,
    pub(crate) rules: &'static Arc<RedisRules>,
    pub(crate) waiting: Option<Box<WaitingCommand<Flight>>>,
    pub(crate) client: Client,
    socket: ServerSocket,
    inbox: ByteBuf,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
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
pub(crate) struct StepEnv<'w> {
    pub(crate) server: &'w mut Connection,
    pub(crate) table: &'w Arc<CommandTable>,
    pub(crate) latest_rules: &'static Arc<RedisRules>,
    pub(crate) checker: &'w mut Checker,
    pub(crate) rng: &'w mut SeededRng,
    pub(crate) now: Instant,
    /// Nothing fails, and each socket takes all.
    pub(crate) is_calm: bool,
}

impl Step {
    pub(crate) const ALL: [Step; 9] = [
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

impl StepEnv<'_> {
    fn fails(&mut self, odds: usize) -> bool {
        !self.is_calm && self.rng.one_in(odds)
    }

    /// How many bytes a socket moves.
    fn chunk(&mut self) -> usize {
        match self.fails(3) {
            true => self.rng.pick(&[0, 1, 7, 20, 45, 90, 70_000]),
            false => 160_000,
        }
    }
}

impl Session {
    pub(crate) fn new(gate: Gate, env: &mut StepEnv<'_>) -> Session {
        let config = config(env.latest_rules);
        let mut socket = ServerSocket::default();
        socket.has_tls = env.rng.one_in(2);
        Session {
            machine: RedisMachine::new(gate, config, SavedMachineState::default(), env.now),
            rules: env.latest_rules,
            waiting: None,
            client: Client::default(),
            socket,
            inbox: ByteBuf::default(),
        }
    }

    /// After [`RedisSessionEnd::Replaced`].
    pub(crate) fn renew(mut self, env: &StepEnv<'_>) -> Session {
        self.rules = env.latest_rules;
        let config = config(self.rules);
        self.machine = RedisMachine::new(self.machine.context.clone(), config, self.machine.save(), env.now);
        self
    }

    pub(crate) fn step(&mut self, step: Step, env: &mut StepEnv<'_>) -> Result<(), RedisSessionEnd> {
        self.machine.reload = (!Arc::ptr_eq(self.rules, env.latest_rules)).then(|| PendingReload {
            rules: Arc::clone(env.latest_rules),
            keeps_session: true,
        });
        match step {
            Step::ReadCommands => self.read_commands(env.chunk()),
            Step::TakeCommands => self.take_commands(env)?,
            Step::MeetNeed => self.meet_need(env)?,
            Step::Send => self.send(env),
            Step::TakeReplies => self.take_replies(env)?,
            Step::WatchFences => self.watch_fences(env)?,
            Step::Unblock => self.unblock(env)?,
            Step::AdmitAgain => self.admit_again(env),
            Step::ClientReads => self.client.read(env.checker),
        }
        if self.machine.input.presence == ClientPresence::Gone {
            self.client.unread.clear();
            self.machine.on_client_gone(env.now)?;
        }
        match self.machine.is_finished() {
            true => Err(RedisSessionEnd::Graceful),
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

    fn take_commands(&mut self, env: &mut StepEnv<'_>) -> Result<(), RedisSessionEnd> {
        if self.waiting.is_some() {
            return Ok(());
        }
        if self.machine.waits_for_new_rules() && self.machine.pending.is_empty() {
            return Err(RedisSessionEnd::Replaced);
        }
        if let InputProgress::Waiting(waiting) = self.machine.take_commands(self.takes_replies(), env.now)? {
            self.waiting = Some(waiting);
        }
        Ok(())
    }

    fn meet_need(&mut self, env: &mut StepEnv<'_>) -> Result<(), RedisSessionEnd> {
        let Some(waiting) = self.waiting.take() else {
            return Ok(());
        };
        let Some(reply) = self.answer(&waiting, env) else {
            self.waiting = Some(waiting);
            return Ok(());
        };
        match self
            .machine
            .resume(*waiting, reply.map_err(NotSent::from), env.now)?
        {
            InputProgress::Waiting(next) => self.waiting = Some(next),
            InputProgress::Something | InputProgress::Nothing => {}
        }
        Ok(())
    }

    /// `None` if the command has to wait on.
    fn answer(
        &mut self,
        waiting: &WaitingCommand<Flight>,
        env: &mut StepEnv<'_>,
    ) -> Option<Result<NeedResult<Flight>, RedisRefusal>> {
        let server = &mut self.machine.server;
        match waiting.need {
            CommandNeed::Server(_) | CommandNeed::Slot | CommandNeed::Record if env.fails(40) => {
                let reason = env.rng.pick(&[Reason::StoreUnavailable, Reason::Overloaded]);
                return Some(Err(RedisRefusal::new(reason, "")));
            }
            CommandNeed::Server(_) if server.conn_kind == ServerConnKind::Closed => {
                server.conn_kind = if env.fails(8) {
                    ServerConnKind::Spare
                } else {
                    ServerConnKind::Open
                };
                server.table = Some(Arc::clone(env.table));
                server.record = RecordStage::Answered;
                server.is_killable = env.rng.one_in(2);
                // The gate's own login.
                self.socket.sent = env.rng.pick(&[0, 60]);
                self.machine.outbox.begin_at(self.socket.sent);
            }
            CommandNeed::Slot => server.conn_kind = ServerConnKind::Open,
            CommandNeed::Record => server.record = RecordStage::Done,
            CommandNeed::Pause { .. } => env.checker.record(RareEvent::PopIsRetried),
            CommandNeed::Flight => {
                self.raise_ahead(waiting, env);
                let outcome = self.arrive(waiting.request(), env)?;
                return Some(outcome.map(|flight| NeedResult::Flight {
                    flight,
                    has_raised: false,
                }));
            }
            need => unreachable!("no command of the clients has {need:?}"),
        }
        Some(Ok(NeedResult::Ready))
    }

    fn raise_ahead(&mut self, waiting: &WaitingCommand<Flight>, env: &mut StepEnv<'_>) {
        let gate = self.machine.context.clone();
        if self.machine.may_look_ahead(waiting) && env.rng.one_in(2) {
            let is_not_stale = |request: &AdmissionRequest| gate.check_tokens(&request.resources).is_none();
            for upcoming in self.machine.look_ahead(waiting, 4, is_not_stale) {
                env.checker.record(RareEvent::RaisedAhead);
                gate.raise(&upcoming.request.resources);
            }
        }
    }

    /// `None` while the request waits at its fences.
    fn arrive(
        &mut self,
        request: &AdmissionRequest,
        env: &mut StepEnv<'_>,
    ) -> Option<Result<Flight, RedisRefusal>> {
        let gate = &mut self.machine.context;
        if gate.check_tokens(&request.resources).is_some() {
            return Some(Err(RedisRefusal::new(Reason::StaleToken, "")));
        }
        gate.raise(&request.resources);
        match gate.admit(&request.resources, request.write) {
            Some(flight) => Some(Ok(flight)),
            None => env
                .fails(10)
                .then(|| Err(RedisRefusal::new(Reason::Draining, ""))),
        }
    }

    fn admit_again(&mut self, env: &mut StepEnv<'_>) {
        if self.machine.outbox.is_paused
            && let Some(outcome) = self.arrive(&self.machine.paused_request(), env)
        {
            env.checker.record(RareEvent::AdmittedAgain);
            self.machine.on_admitted_again(Some(outcome));
        }
    }

    fn send(&mut self, env: &mut StepEnv<'_>) {
        if !self.machine.outbox.is_ready() {
            return;
        }
        self.socket.room = env.chunk();
        let (requests, outbox) = self.machine.unsent(self.socket.sent());
        let result = queued::send(&mut self.socket, requests, outbox);
        let is_cut = matches!(result, SendOutcome::Cut(_));
        let is_sealed = self.socket.sealed_len() > 0;
        self.machine
            .on_sent(result, self.socket.sent(), is_sealed, env.now);
        let marks = self.machine.context.fences.borrow().marks;
        env.server.receive(&mut self.socket.taken, &marks);
        match (is_cut, is_sealed, self.machine.is_ending()) {
            (false, ..) => {}
            (true, true, _) => env.checker.record(RareEvent::CutInTlsRecord),
            (true, false, true) => env.checker.record(RareEvent::CutInTheMiddle),
            (true, false, false) => env.checker.record(RareEvent::CutBeforeSending),
        }
    }

    fn take_replies(&mut self, env: &mut StepEnv<'_>) -> Result<(), RedisSessionEnd> {
        let len = env.server.replies.len().min(env.chunk());
        if self.takes_replies() && len > 0 {
            self.inbox.end().extend(env.server.replies.drain(..len));
            self.machine.on_read(env.now);
        }
        self.machine
            .take_replies(&mut self.inbox, &mut |piece| match piece {
                ReplyPiece::Plain(bytes) => self.client.unread.extend(bytes),
                ReplyPiece::Listing(..) => unreachable!("the server is in no cluster"),
            })?;
        match env.server.is_closed() && env.server.replies.is_empty() {
            true => self.machine.on_server_closed(),
            false => Ok(()),
        }
    }

    fn watch_fences(&mut self, env: &mut StepEnv<'_>) -> Result<(), RedisSessionEnd> {
        let takes_replies = self.takes_replies();
        if self
            .machine
            .flights_to_watch(takes_replies)
            .any(|flight| !flight.is_current())
        {
            self.machine.on_fence_shut(env.now);
            if self.machine.input.presence == ClientPresence::Gone && !takes_replies {
                env.checker.record(RareEvent::SlowReaderIsDropped);
            }
        }
        self.machine.on_stall(takes_replies, env.now).map(drop)
    }

    fn unblock(&mut self, env: &mut StepEnv<'_>) -> Result<(), RedisSessionEnd> {
        match self.machine.server.client_id {
            _ if self.machine.pending.unblocking_since().is_none() => {}
            ClientIdState::Known(_) => env.server.unblock(env.checker),
            ClientIdState::NotAsked | ClientIdState::Unknown => {
                return Err(RedisSessionEnd::Lost(Reason::UpstreamFailed));
            }
        }
        Ok(())
    }
}

fn config(rules: &'static RedisRules) -> MachineConfig<'static> {
    MachineConfig {
        rules,
        sender: ClientIdentity::at(Ipv4Addr::LOCALHOST.into()),
        checks_logins: false,
        has_credentials: false,
        has_proof: true,
        response_timeout: Duration::from_secs(60),
    }
}
