//! One client connection, and the server's connection that belongs to it. One task drives both.
//!
//! A session has three parts: `client/` reads the client's commands, `pending.rs` holds the replies that the
//! client still has to get, and `server/` sends requests and reads replies. [`Session::run`] connects them.
//! `commands.rs` takes a command, `connection.rs` and `admit.rs` decide about it, `replies.rs` handles its
//! reply, and `cut.rs` takes back a command that may not be sent any more. `fast_path.rs` does all of that in
//! one step for the usual commands, and `steady.rs` is the loop around that step. `ahead.rs` starts the
//! raises of a pipeline together. `room.rs` lets a new holder in while all connections are in use.
//! `record.rs` records the connection before its first fenced write. `pop.rs` keeps the workers of queues waiting.

mod admit;
mod ahead;
mod background;
mod client;
mod cluster;
mod commands;
mod connection;
mod cut;
mod fast_path;
mod fence;
mod login;
mod pending;
mod pop;
mod record;
mod replies;
mod report;
mod resource;
mod room;
mod server;
mod steady;
#[cfg(test)]
mod tests;
mod used;
mod wait;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use self::ahead::RaisedAhead;
use self::client::{Client, Profile, Progress};
use self::pending::{PendingReplies, PendingReply, ReplyKind};
use self::pop::Pop;
use self::record::Record;
pub use self::resource::Resource;
use self::room::Room;
use self::server::Server;
use super::error_reply::ErrorReply;
use super::{Core, Gate, Peer, Redis, Settings};
use crate::base::{Idle, Reason};
use crate::decide::rules::redis::Notes;
use crate::decide::rules::{Rules, changes_locks};
use crate::gate::upstream::Sent;
use crate::gate::{CurrentGate, GateOnCore, OUTDATED, OpenSession, Protocol};
use crate::marks::keeper::{Flight, Keeper};
use crate::net::{Alarm, Stream};
use crate::observe::paced;
use crate::wire::resp::write_command;

/// A client connection.
pub struct Session<'a> {
    current_gate: &'a CurrentGate<Redis>,
    /// The gate with which the session has begun. When a new configuration replaces it, this session ends,
    /// and another one goes on with the connection.
    serving: &'a Arc<GateOnCore<Redis>>,
    /// Tells that a reload ends the session.
    open: OpenSession<Settings>,
    gate: &'a Gate,
    core: &'a Core,
    keeper: &'a Arc<Keeper>,
    peer: &'a Peer,
    idle: &'a Idle,
    client: Client,
    profile: Profile,
    pending: PendingReplies<'a>,
    server: Server,
    /// It stands behind `server`, so that the connection is closed first.
    record: Record,
    room: Room,
    alarm: Alarm,
    /// What the rules have said about the command that was judged last.
    notes: Notes,
    /// The rule of the commands that were admitted last, and how many of them are not counted yet. The
    /// commands of a pipeline are counted together, before they are sent.
    admitted: (usize, u64),
    ahead: RaisedAhead,
    /// No more commands are taken. The connection ends once the client has got all its replies.
    is_ending: bool,
    /// The last command is a write outside a transaction, and the gate compares no token for one of its keys.
    writes_without_token: bool,
    /// The last command is a write outside a transaction, and its token names a lock.
    writes_by_lock: bool,
    /// The last blocking command may belong to a module that goes on with it after `CLIENT UNBLOCK`.
    blocks_in_module: bool,
    /// The last blocking command, if it writes without a token.
    pop: Option<Pop>,
}

/// The parts of a session that stay when there is a new configuration.
pub struct Connection {
    client: Client,
    profile: Profile,
    server: Server,
    /// It stands behind `server`, so that the connection is closed first.
    record: Record,
    room: Room,
    alarm: Alarm,
}

impl Connection {
    /// A new connection.
    pub fn new(client: Stream) -> Connection {
        Connection {
            client: Client::new(client),
            profile: Profile::default(),
            server: Server::default(),
            record: Record::default(),
            room: Room::default(),
            alarm: Alarm::default(),
        }
    }
}

/// Why a session ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    /// There is a new configuration, and no command is under way.
    Replaced,
    /// The client has got all its replies.
    Order,
    /// The client has left, or doesn't read.
    Gone,
    /// Some replies can't be given any more.
    Lost(Reason),
}

/// Why a transaction, a blocking command or a large one doesn't go on under the rules that it began with.
const RULES_CHANGED: &str = "a reload has brought stricter rules since this began; send it again";

/// After so many turns in which something was moved, other tasks get their turn.
const BUSY_TURNS_MAX: u32 = 16;

impl<'a> Session<'a> {
    /// Goes on with a connection under the current gate.
    pub fn new(
        (current_gate, serving): (&'a CurrentGate<Redis>, &'a Arc<GateOnCore<Redis>>),
        keeper: &'a Arc<Keeper>,
        (peer, idle): (&'a Peer, &'a Idle),
        mut connection: Connection,
    ) -> Self {
        let rules = &serving.gate.settings.rules;
        connection.profile.identity.read_again(rules);
        connection.record.adopt_settings(&serving.gate.settings);
        Session {
            current_gate,
            serving,
            open: serving.gate.sessions.open(),
            gate: &serving.gate,
            core: &serving.core,
            keeper,
            peer,
            idle,
            client: connection.client,
            profile: connection.profile,
            pending: PendingReplies::default(),
            server: connection.server,
            record: connection.record,
            room: connection.room,
            alarm: connection.alarm,
            notes: Notes::default(),
            admitted: (0, 0),
            ahead: RaisedAhead::default(),
            is_ending: false,
            writes_without_token: false,
            writes_by_lock: false,
            blocks_in_module: false,
            pop: None,
        }
    }

    /// Takes no more commands. The client still gets the replies that wait for it.
    pub fn end(&mut self) {
        self.is_ending = true;
    }

    /// Serves the connection until it ends, and closes both sides. Returns the connection if it has to go on
    /// under a new configuration.
    pub async fn run(mut self) -> Option<Connection> {
        self.check_client();
        let Err(end) = self.serve().await;
        self.count_admitted();
        if end == End::Replaced {
            return Some(Connection {
                client: self.client,
                profile: self.profile,
                server: self.server,
                record: self.record,
                room: self.room,
                alarm: self.alarm,
            });
        }
        // The server's connection is closed before the flights end, so that no rest of a write is sent after
        // that.
        self.server.close(end == End::Order && self.pending.is_empty());
        let reason = match end {
            End::Order | End::Gone | End::Replaced => "given-up",
            End::Lost(reason) => reason.as_str(),
        };
        let is_kept = self.record.is_kept();
        let mut recorded = self.record.into_recorded();
        self.pending.give_up(reason, recorded.as_mut());
        if let Some(recorded) = recorded.filter(|_| !is_kept) {
            recorded.ended();
        }
        match end {
            End::Order if self.is_ending => self.client.linger(&mut self.alarm).await,
            End::Order | End::Replaced => self.client.stream.close(),
            End::Gone => self.client.stream.reset(),
            End::Lost(reason) => {
                paced!(
                    info,
                    listener = &*self.gate.listener.name,
                    reason = reason.as_str(),
                    "a connection is reset, and its unfinished commands get no reply"
                );
                self.client.stream.reset();
            }
        }
        None
    }

    async fn serve(&mut self) -> Result<Infallible, End> {
        let mut busy_turns = 0;
        loop {
            let relayed = self.relay()?;
            let waits = self.waits_for_new_rules();
            if self.pending.is_empty() {
                self.open.set_loose(false);
                if waits {
                    return Err(End::Replaced);
                }
            }
            let took_commands = !waits && self.take_commands().await?;
            if self.pending.is_unblocking() {
                self.unblock().await?;
            } else if self.server.is_paused {
                Box::pin(self.admit_again()).await?;
            } else if !(took_commands || relayed && self.may_go_on()) {
                match self.is_steady() {
                    true => self.serve_steady().await?,
                    false => self.wait().await?,
                }
                busy_turns = 0;
                continue;
            }
            busy_turns += 1;
            if busy_turns % BUSY_TURNS_MAX == 0 {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Whether there is a new configuration for this connection.
    fn is_replaced(&self) -> bool {
        self.serving.is_replaced()
            && !self.is_ending
            && Redis::follows(self.gate, &self.current_gate.get().gate)
    }

    /// After a reload, the commands under way are finished under the earlier rules, and new ones wait for that. A
    /// transaction is finished too, and so is a command of which only a part has come.
    fn waits_for_new_rules(&self) -> bool {
        self.is_replaced()
            && self.profile.transaction.is_none()
            && self.client.input.progress != Progress::Streaming
    }

    /// Whether the last command could write past rules that a reload has brought.
    fn is_overruled(&self) -> bool {
        if !(self.writes_without_token || self.writes_by_lock) || !self.is_replaced() {
            return false;
        }
        let (latest, own) = (self.current_gate.get(), &*self.gate.settings.rules);
        let rules = &*latest.gate.settings.rules;
        self.writes_without_token && rules.is_stricter_than(own)
            || self.writes_by_lock && changes_locks(rules, own)
    }

    /// A reload ends the session. Fenced writes that the server has got are answered first, because they
    /// would otherwise be in doubt.
    #[cold]
    fn end_outdated(&mut self) -> Result<(), End> {
        if !std::mem::replace(&mut self.is_ending, true) {
            paced!(info, listener = &*self.gate.listener.name, client = %self.peer.ip, why = OUTDATED, "a connection is closed");
        }
        match self.pending.is_empty() || self.pending.has_committed_write() {
            true => Ok(()),
            false => Err(End::Lost(Reason::Draining)),
        }
    }

    /// Moves requests to the server, and replies to the client. It takes no new commands.
    fn relay(&mut self) -> Result<bool, End> {
        if self.open.is_outdated() {
            self.end_outdated()?;
        }
        let mut moved = self.send_requests();
        moved |= self.take_replies()?;
        moved |= self.give_replies()?;
        if self.room.is_spare() {
            self.release_spare()?;
        }
        let input = &self.client.input;
        let ends = self.is_ending || input.has_ended && input.is_idle();
        if ends && self.pending.is_empty() && self.client.has_all_replies() {
            return Err(End::Order);
        }
        Ok(moved)
    }

    /// Whether there may be something to do at once, which no socket would report.
    fn may_go_on(&self) -> bool {
        !self.server.is_connected()
            || self.server.has_replies()
            || self.server.has_requests()
            || !self.client.has_all_replies()
            || !self.client.input.is_empty()
    }

    fn send_requests(&mut self) -> bool {
        if !self.server.has_requests() {
            return false;
        }
        self.count_admitted();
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
                tracing::debug!(%error, "no more commands can be sent to the backend");
                // It may have sent replies before that, so reading goes on until the end.
                self.server.drop_requests();
                self.is_ending = true;
            }
        }
        true
    }

    /// Puts a request behind the earlier ones. If the connection is about to end, the request is dropped, and
    /// this returns `None`: an earlier request may have been cut in the middle.
    fn send(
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
        let place = self.server.queue(write);
        let reply = self.pending.push(self.gate, kind, flight, place);
        reply.in_transaction = in_transaction;
        Some(reply)
    }

    /// Sends a command of the gate's own.
    fn send_own(&mut self, kind: ReplyKind, words: &[&[u8]]) {
        self.send(kind, Flight::unfenced(), |out| {
            write_command(out, words.iter().copied());
        });
    }

    /// Answers the next command without the server. The answer keeps its place among the replies.
    fn answer(&mut self, answer: Vec<u8>) {
        let muted = self.profile.mutes(&ReplyKind::Own(Vec::new()));
        self.pending.push_own(self.gate, answer, muted);
        self.give_own_answers();
    }

    /// Refuses the next command. That aborts a transaction.
    fn refuse(&mut self, error: &ErrorReply) {
        self.profile.abort_transaction();
        let answer = self
            .gate
            .refuse(error, self.peer, &self.profile.stated(), self.keeper);
        self.answer(answer);
        self.use_up_asking();
        if error.refusal.reason == Reason::NotOwner
            && !Arc::ptr_eq(&self.gate.current_keeper.get(), self.keeper)
        {
            // There is a new keeper by now. Only new connections use it.
            self.is_ending = true;
        }
    }
}
