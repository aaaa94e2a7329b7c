//! Takes the client's commands: decides about each one, and then sends or answers it.

use std::borrow::Cow;

use super::client::{Disposition, Progress, ReceivedCommand};
use super::pending::ReplyKind;
use super::resource::Resources;
use super::{End, RULES_CHANGED, Session};
use crate::base::Reason;
use crate::decide::rules::redis::{Carrier, Identity, NoToken, Notes, RedisRules};
use crate::marks::keeper::Flight;
use crate::observe::paced;
use crate::protocols::redis::command::{ConnectionCommand, lower};
use crate::protocols::redis::credentials::{TOUCHES_SECRETS, touches_secrets};
use crate::protocols::redis::error_reply::ErrorReply;
use crate::wire::resp::{write_command, write_error};

/// What to do with a command.
pub(super) enum Decision<'a> {
    /// Send it to the server.
    Send(ReplyKind, Flight<'a>, Resources),
    /// Send this request in its place. It touches no data.
    Replace(ReplyKind, Vec<u8>),
    /// Give this answer.
    Answer(Vec<u8>),
    /// Nothing: it has no reply.
    Done,
    /// It is a blocking pop that waits on, and is decided again.
    Again,
}

/// Why a command is not sent, or not yet.
pub(super) enum NotSent {
    /// The gate refuses it.
    Refused(ErrorReply),
    /// The client gets an error, as the server would write it.
    Error(Cow<'static, str>),
    /// Its keys have not come yet.
    NeedsMore,
    /// It is not known yet whether the client is authenticated.
    AwaitsAuth,
    /// The whole session ends.
    End(End),
}

impl From<End> for NotSent {
    fn from(end: End) -> NotSent {
        NotSent::End(end)
    }
}

impl From<ErrorReply> for NotSent {
    fn from(error: ErrorReply) -> NotSent {
        NotSent::Refused(error)
    }
}

impl<'a> Session<'a> {
    /// Takes what the client has sent. False if there was nothing to take.
    pub(super) async fn take_commands(&mut self) -> Result<bool, End> {
        let mut moved = !self.is_ending && self.client.read();
        while self.may_take() {
            let took = match self.client.input.progress {
                Progress::Commands => self.take_usual_commands() || self.take_command().await?,
                Progress::Streaming | Progress::Skipping => self.take_piece(),
            };
            moved |= took;
            if !took || self.waits_for_new_rules() {
                break;
            }
        }
        let input = &self.client.input;
        if input.has_ended && !self.client.is_gone {
            // Don't wait if the rest of a command will never come, or if the client of a blocked command has
            // left.
            let is_cut_off = input.progress != Progress::Commands && self.may_take_rest() && !moved;
            if is_cut_off || self.pending.is_blocked() {
                self.client.is_gone = true;
                return Ok(true);
            }
        }
        Ok(moved)
    }

    /// Whether another command may be taken, or more of the present one.
    pub(super) fn may_take(&self) -> bool {
        let input = &self.client.input;
        // The rest of a command does not have to wait for earlier replies.
        let is_free = input.progress != Progress::Commands || !self.pending.ends_with_barrier();
        !input.is_empty() && is_free && self.may_take_rest()
    }

    /// Whether there is room for more: among the pending replies, and in the buffers for the client and the
    /// server.
    fn may_take_rest(&self) -> bool {
        !self.is_ending
            && !self.client.is_gone
            && self.client.takes_replies()
            && !self.pending.is_full()
            && self.server.room() > 0
    }

    /// Takes the next command, if enough of it has come.
    async fn take_command(&mut self) -> Result<bool, End> {
        let command = match self.client.input.next_command() {
            Ok(Some(command)) => command,
            Ok(None) => return Ok(false),
            Err(error) => {
                self.answer_error(&format!("ERR Protocol error: {error}"));
                self.is_ending = true;
                return Ok(true);
            }
        };
        let words = command.words();
        let decided = self.decide(&words, command.count(), command.behind()).await;
        drop(words);
        let comes_again = matches!(decided, Ok(Decision::Again));
        let disposition = match decided {
            Ok(decision) => self.carry_out(decision, &command),
            Err(not_sent) => self.hold_back(not_sent, &command)?,
        };
        if command.is_large() {
            self.notes = Notes::default();
        }
        self.client.input.take_back(command, disposition);
        if comes_again {
            self.resume_pop();
        }
        if disposition == Disposition::Postponed {
            self.ask_for_auth().await?;
        }
        let is_taken = matches!(disposition, Disposition::Sent | Disposition::Answered);
        if is_taken {
            self.ahead.next_command();
        }
        Ok(is_taken)
    }

    /// Decides about a command of `count` words. `words` are those that have come, and `behind` are the bytes
    /// after the command.
    async fn decide(
        &mut self,
        words: &[&[u8]],
        count: usize,
        behind: &[u8],
    ) -> Result<Decision<'a>, NotSent> {
        let is_whole = words.len() == count;
        let command = ConnectionCommand::read(words);
        if self.server.state.is_replica {
            return self.pass_ack(words, is_whole && command == Some(ConnectionCommand::ReplicaAck));
        }
        let leaves_monitor = matches!(command, Some(ConnectionCommand::Quit | ConnectionCommand::Reset));
        if self.server.state.is_monitor && !leaves_monitor {
            return Err(NotSent::Error(
                "ERR only QUIT and RESET are allowed after MONITOR".into(),
            ));
        }
        let has_credentials = self.gate.settings.credentials().is_some();
        if has_credentials && touches_secrets(words, is_whole) {
            return Err(ErrorReply::new(Reason::NotAllowed, TOUCHES_SECRETS).into());
        }
        self.check_discovery(command, words).await?;
        if let Some(command) = command.filter(|_| is_whole) {
            self.check_misplaced_token(command, words)?;
        }
        match command {
            Some(ConnectionCommand::Fence)
                if is_whole
                    && self.profile.transaction.is_none()
                    && let [_, b"REPORT", arguments @ ..] = words =>
            {
                Box::pin(self.report(arguments)).await
            }
            Some(login @ (ConnectionCommand::Auth(_) | ConnectionCommand::Hello { .. }))
                if is_whole && has_credentials =>
            {
                self.decide_login(login, words).await
            }
            Some(command) if is_whole => self.decide_connection_command(command, words, behind).await,
            None if !words.is_empty() => self.decide_by_keys(words, count, behind).await,
            Some(_) | None => Err(NotSent::NeedsMore),
        }
    }

    /// Finds a token in a command that can't present it. The older token must not count after that.
    fn check_misplaced_token(
        &mut self,
        command: ConnectionCommand<'_>,
        words: &[&[u8]],
    ) -> Result<(), NotSent> {
        let (rules, identity) = (&self.gate.settings.rules, &mut self.profile.identity);
        let (user, name) = match command {
            ConnectionCommand::Harmless if is_label_with_token(words) => return Err(misplaced(identity)),
            ConnectionCommand::SetName(name) => (None, Some(name)),
            ConnectionCommand::Auth(user) => (Some(user), None),
            ConnectionCommand::Hello { user, name } => (user, name),
            _ => return Ok(()),
        };
        let is_unread = |user| {
            rules
                .read_token(Carrier::User, user)
                .is_ok_and(|change| !change.has_token())
        };
        if user.is_some_and(|user| RedisRules::is_meant_as_token(user) && is_unread(user)) {
            return Err(misplaced(identity));
        }
        // A transaction takes no names.
        if self.profile.transaction.is_some() {
            for (carrier, text) in [(Carrier::User, user), (Carrier::Name, name)] {
                match text.map(|text| rules.read_token(carrier, text)) {
                    Some(Ok(change)) => identity.refuse(&change),
                    Some(Err(NoToken)) => identity.fail(carrier),
                    None => {}
                }
            }
        }
        Ok(())
    }

    /// A replica only reports how far it has come.
    fn pass_ack(&mut self, words: &[&[u8]], is_ack: bool) -> Result<Decision<'a>, NotSent> {
        if !is_ack {
            paced!(
                info,
                listener = &*self.gate.listener.name,
                client = %self.peer.ip,
                "a replica sent a command; its connection ends"
            );
            return Err(End::Gone.into());
        }
        self.server.queue(|out| write_command(out, words.iter().copied()));
        Ok(Decision::Done)
    }

    fn carry_out(&mut self, decision: Decision<'a>, command: &ReceivedCommand) -> Disposition {
        let (kind, flight, resources) = match decision {
            Decision::Send(kind, flight, resources) => (kind, flight, resources),
            Decision::Replace(kind, request) => {
                let muted = self.profile.mutes(&kind);
                if let Some(reply) = self.send(kind, Flight::unfenced(), |out| out.extend(request)) {
                    reply.muted = muted;
                }
                return Disposition::Sent;
            }
            Decision::Answer(answer) => {
                self.answer(answer);
                return Disposition::Answered;
            }
            Decision::Done | Decision::Again => return Disposition::Answered,
        };
        let muted = self.profile.mutes(&kind);
        // The reply to the PING shows that all confirmations have come.
        let with_ping = matches!(kind, ReplyKind::ShardSubscriptions { .. });
        let reply = self.send(kind, flight, |out| {
            command.write(out);
            if with_ping {
                write_command(out, [&b"PING"[..]].into_iter());
            }
        });
        if let Some(reply) = reply {
            (reply.resources, reply.muted) = (resources, muted);
            if !command.is_whole() {
                reply.request.ends = u64::MAX;
            }
        }
        Disposition::Sent
    }

    fn hold_back(&mut self, not_sent: NotSent, command: &ReceivedCommand) -> Result<Disposition, End> {
        match not_sent {
            NotSent::Refused(error) => self.refuse(&error),
            NotSent::Error(text) => self.answer_error(&text),
            NotSent::AwaitsAuth => return Ok(Disposition::Postponed),
            NotSent::NeedsMore => match self.server.state.is_authenticated {
                None => return Ok(Disposition::Postponed),
                Some(true) if command.may_grow() => return Ok(Disposition::NeedsMore),
                Some(true) => {
                    let detail = "the command's keys are not all within its first 16 MiB; split it";
                    self.refuse(&ErrorReply::new(Reason::BadRequest, detail));
                }
                Some(false) => {
                    // This is the error of Redis. A client without the password must not fill the gate's
                    // memory.
                    self.answer_error("ERR Protocol error: unauthenticated multibulk length");
                    self.is_ending = true;
                    return Ok(Disposition::NeedsMore);
                }
            },
            NotSent::End(end) => return Err(end),
        }
        Ok(Disposition::Answered)
    }

    /// Answers with an error, as the server would write it.
    fn answer_error(&mut self, text: &str) {
        let mut answer = Vec::new();
        write_error(&mut answer, text);
        self.answer(answer);
    }

    /// Finds out whether the client is authenticated. Any reply of the server tells that, so a `PING` is sent
    /// only if no reply is to come.
    async fn ask_for_auth(&mut self) -> Result<(), End> {
        if self.pending.awaits_server() {
            return Ok(());
        }
        match self.reach().await {
            Ok(()) => self.send_own(ReplyKind::AuthProbe, &[b"PING"]),
            Err(NotSent::End(end)) => return Err(end),
            Err(not_sent) => {
                if let NotSent::Refused(error) = not_sent {
                    self.refuse(&error);
                }
                self.is_ending = true;
            }
        }
        Ok(())
    }

    /// Takes more of a large command, and sends it to the server or discards it.
    fn take_piece(&mut self) -> bool {
        if self.cut_if_stale() && self.is_ending {
            return true;
        }
        let is_streaming = self.client.input.progress == Progress::Streaming;
        if is_streaming && self.is_overruled() {
            self.give_up_half_come();
            self.refuse(&ErrorReply::new(Reason::Draining, RULES_CHANGED));
            return true;
        }
        let (len, ends) = match self.client.input.next_piece() {
            Ok((piece, ends)) => {
                if is_streaming {
                    self.server.queue(|out| out.extend_from_slice(piece));
                }
                (piece.len(), ends)
            }
            Err(_) => {
                self.give_up_half_come();
                self.answer_error("ERR Protocol error: a word of a command does not end where it should");
                return true;
            }
        };
        if is_streaming && ends {
            self.pending.end_last_at(self.server.end());
        }
        self.client.input.consume(len);
        len > 0
    }

    /// Drops the command of which only a part has come. The connection ends, because the server may be waiting for
    /// the rest.
    fn give_up_half_come(&mut self) {
        self.server.end_requests();
        self.pending.drop_half_come();
        self.is_ending = true;
    }
}

fn misplaced(identity: &mut Identity) -> NotSent {
    identity.fail(Carrier::Name);
    let detail = "no rule reads a token in this place; send it with CLIENT SETNAME or FENCE";
    ErrorReply::new(Reason::MalformedToken, detail).into()
}

/// Whether this is `CLIENT SETINFO`, or a `CLIENT SETNAME` with too many words, and has a token.
fn is_label_with_token(words: &[&[u8]]) -> bool {
    let [first, second, labels @ ..] = words else {
        return false;
    };
    first.eq_ignore_ascii_case(b"client")
        && matches!(&lower(second)[..], b"setinfo" | b"setname")
        && labels.iter().any(|label| RedisRules::is_meant_as_token(label))
}
