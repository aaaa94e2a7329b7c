//! Takes the client's commands: decides about each one, and then sends or answers it.

use super::backend::{catch_up, reach, table};
use super::client::{Disposition, Intake, Progress, ReceivedCommand};
use super::decision::{Decided, Decision, NotSent};
use super::fast_path::FastPath;
use super::judge::Judge;
use super::pending::ReplyKind;
use super::record::Record;
use super::relay::Relay;
use super::{End, RULES_CHANGED, access, connection, report};
use crate::base::Reason;
use crate::decide::rules::redis::Notes;
use crate::marks::keeper::Flight;
use crate::observe::paced;
use crate::protocols::redis::command::{ConnectionCommand, SubscriptionKind};
use crate::protocols::redis::credentials::{TOUCHES_SECRETS, touches_secrets};
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::sentinel::{NO_SENTINEL, asks_for_addresses, may_be_an_event};
use crate::wire::resp::{BULK_BYTES_MAX, ProtocolError, WORDS_MAX, write_command, write_error};

/// Takes what the client has sent. False if there was nothing to take.
pub(super) async fn take_commands(relay: &mut Relay<'_>, judge: &mut Judge) -> Result<bool, End> {
    let mut moved = !relay.is_ending && relay.client.read();
    relay
        .pending
        .widen(relay.env.gate.listener.added.max_pipeline_bytes);
    while may_take(relay) {
        let took = match relay.client.input.progress {
            Progress::Commands if relay.is_stopped() => {
                relay.is_ending = true;
                true
            }
            // The fast path would keep the memory of a large command's words and claims.
            Progress::Commands if relay.client.reservation.is_some() => take_command(relay, judge).await?,
            Progress::Commands => {
                FastPath::default().take(relay, judge) || take_command(relay, judge).await?
            }
            Progress::Streaming | Progress::Skipping => take_piece(relay),
        };
        moved |= took;
        if !took || relay.waits_for_new_rules() {
            break;
        }
        relay
            .pending
            .widen(relay.env.gate.listener.added.max_pipeline_bytes);
    }
    // Its `EXEC` has not come with it, or was refused.
    relay.server.release_multi();
    let input = &relay.client.input;
    if input.has_ended && !relay.client.is_gone {
        // Don't wait if the rest of a command will never come, or if the client of a blocked command has
        // left.
        let is_cut_off = input.progress != Progress::Commands && may_take_rest(relay) && !moved;
        if is_cut_off || relay.pending.is_blocked() {
            relay.client.is_gone = true;
            return Ok(true);
        }
    }
    Ok(moved)
}

/// Takes the next command, if enough of it has come.
async fn take_command(relay: &mut Relay<'_>, judge: &mut Judge) -> Result<bool, End> {
    let command = match relay.client.input.next_command() {
        Ok(Some(command)) => command,
        Ok(None) => return Ok(false),
        Err(error) => {
            relay.refuse(&unreadable(error));
            relay.is_ending = true;
            return Ok(true);
        }
    };
    let decided = decide(relay, judge, &command).await;
    let comes_again = matches!(decided, Ok(Decision::Again));
    let is_multi = matches!(decided, Ok(Decision::Send(ReplyKind::Multi, ..)));
    let disposition = match decided {
        Ok(decision) => carry_out(relay, decision, &command),
        Err(not_sent) => hold_back(relay, not_sent, &command)?,
    };
    if command.is_large() {
        judge.notes = Notes::default();
    }
    relay.client.input.take_back(command, disposition);
    if comes_again {
        relay.resume_pop();
    }
    if is_multi {
        Box::pin(catch_up(relay, &mut judge.record)).await?;
    }
    if disposition == Disposition::Postponed {
        ask_for_auth(relay, judge).await?;
    }
    let is_taken = matches!(disposition, Disposition::Sent | Disposition::Answered);
    if is_taken {
        judge.ahead.next_command();
    }
    Ok(is_taken)
}

async fn decide<'a>(relay: &mut Relay<'a>, judge: &mut Judge, received: &ReceivedCommand) -> Decided<'a> {
    let (words, count, behind) = (&received.words()[..], received.count(), received.behind());
    let is_whole = words.len() == count;
    let command = ConnectionCommand::read(words);
    if relay.server.state.is_replica {
        return pass_ack(
            relay,
            words,
            is_whole && command == Some(ConnectionCommand::ReplicaAck),
        );
    }
    let leaves_monitor = matches!(command, Some(ConnectionCommand::Quit | ConnectionCommand::Reset));
    if relay.server.state.is_monitor && !leaves_monitor {
        let detail = "only QUIT and RESET are allowed after MONITOR";
        return Err(ErrorReply::new(Reason::NotAllowed, detail).into());
    }
    if access::is_stranger(relay)
        && let Some(decision) = access::decide_for_stranger(relay, command, is_whole)?
    {
        return Ok(decision);
    }
    if relay.profile.is_reader() && command.is_some_and(|command| !access::suits_a_reader(command, words)) {
        return Err(access::only_reads(words[0]));
    }
    let has_credentials = relay.env.gate.settings.credentials().is_some();
    if has_credentials && touches_secrets(words, is_whole) {
        return Err(ErrorReply::new(Reason::NotAllowed, TOUCHES_SECRETS).into());
    }
    check_discovery(relay, &mut judge.record, command, words).await?;
    if let Some(command) = command.filter(|_| is_whole) {
        connection::check_misplaced_token(relay, command, words)?;
    }
    let has_fenced_write = relay.profile.transaction.as_ref().is_some_and(|open| open.write);
    match command {
        Some(ConnectionCommand::Exec) if has_fenced_write && relay.is_too_far_ahead(received.len) => {
            Err(NotSent::AwaitsReplies)
        }
        Some(ConnectionCommand::Fence)
            if is_whole
                && relay.profile.transaction.is_none()
                && let [_, b"REPORT", arguments @ ..] = words =>
        {
            Box::pin(report::decide(relay, &mut judge.record, arguments)).await
        }
        Some(login @ (ConnectionCommand::Auth(_) | ConnectionCommand::Hello { .. }))
            if is_whole && has_credentials =>
        {
            connection::decide_login(relay, judge, login, words).await
        }
        Some(command) if is_whole => connection::decide(relay, judge, command, words, behind).await,
        None if !words.is_empty() => judge.decide(relay, words, received).await,
        Some(_) | None => Err(NotSent::NeedsMore),
    }
}

/// Finds out whether the client is authenticated. Any reply of the server tells that, so a `PING` is sent
/// only if no reply is to come.
async fn ask_for_auth(relay: &mut Relay<'_>, judge: &mut Judge) -> Result<(), End> {
    if relay.pending.awaits_server() {
        return Ok(());
    }
    match reach(relay, &mut judge.record, false).await {
        Ok(()) => relay.send_own(ReplyKind::AuthProbe, &[b"PING"]),
        Err(NotSent::End(end)) => return Err(end),
        Err(not_sent) => {
            if let NotSent::Refused(error) = not_sent {
                relay.refuse(&error);
            }
            relay.is_ending = true;
        }
    }
    Ok(())
}

/// Whether another command may be taken, or more of the present one.
pub(super) fn may_take(relay: &Relay<'_>) -> bool {
    let input = &relay.client.input;
    // The rest of a command does not have to wait for earlier replies.
    let is_free = input.progress != Progress::Commands
        || !(relay.pending.ends_with_barrier() || relay.waits_for_multi());
    !input.is_empty() && is_free && may_take_rest(relay)
}

/// Whether there is room for more: among the pending replies, and in the buffers for the client and the
/// server.
fn may_take_rest(relay: &Relay<'_>) -> bool {
    !relay.is_ending
        && !relay.client.is_gone
        && (relay.client.takes_replies() || relay.intake() == Intake::LargeCommand)
        && !relay.pending.is_full()
        && relay.server.room() > 0
}

/// Refuses commands by which a client would learn addresses that the gate doesn't translate.
async fn check_discovery(
    relay: &mut Relay<'_>,
    record: &mut Record,
    command: Option<ConnectionCommand<'_>>,
    words: &[&[u8]],
) -> Result<(), NotSent> {
    let is_refused = match (command, words) {
        (None, _) => asks_for_addresses(words),
        (
            Some(ConnectionCommand::Subscription(
                SubscriptionKind::Subscribe | SubscriptionKind::PatternSubscribe,
                _,
            )),
            [_, names @ ..],
        ) if names.iter().any(|name| may_be_an_event(name)) => {
            reach(relay, record, false).await?;
            table(relay).await?.knows(b"sentinel")
        }
        // Managed services would push the address of a server's successor. Clients do without it.
        (Some(ConnectionCommand::Harmless), [first, second, ..])
            if first.eq_ignore_ascii_case(b"client")
                && second.eq_ignore_ascii_case(b"maint_notifications") =>
        {
            relay.profile.abort_transaction();
            return Err(NotSent::Error(
                "ERR unknown subcommand 'MAINT_NOTIFICATIONS'".into(),
            ));
        }
        _ => false,
    };
    match is_refused {
        true => {
            let error = ErrorReply::new(Reason::NotAllowed, NO_SENTINEL);
            relay.env.object(
                error.for_command(&String::from_utf8_lossy(words[0])),
                &relay.profile,
            )
        }
        false => Ok(()),
    }
}

/// A replica only reports how far it has come.
fn pass_ack<'a>(relay: &mut Relay<'a>, words: &[&[u8]], is_ack: bool) -> Decided<'a> {
    if !is_ack {
        paced!(
            info,
            listener = relay.env.listener(),
            client = %relay.env.peer.ip,
            "a replica sent a command; its connection ends"
        );
        return Err(End::Gone.into());
    }
    let words = words.iter().copied();
    relay.server.queue(|out| write_command(out, words));
    Ok(Decision::Done)
}

fn carry_out<'a>(relay: &mut Relay<'a>, decision: Decision<'a>, command: &ReceivedCommand) -> Disposition {
    let (kind, flight, resources) = match decision {
        Decision::Send(kind, flight, resources) => (kind, flight, resources),
        Decision::Replace(kind, request) => {
            let muted = relay.profile.mutes(&kind);
            if let Some(reply) = relay.send(kind, Flight::unfenced(), |out| out.extend(request)) {
                reply.muted = muted;
            }
            return Disposition::Sent;
        }
        Decision::Answer(answer) => {
            relay.answer(answer);
            return Disposition::Answered;
        }
        Decision::Done | Decision::Again => return Disposition::Answered,
    };
    let muted = relay.profile.mutes(&kind);
    // The reply to the PING shows that all confirmations have come.
    let with_ping = matches!(kind, ReplyKind::ShardSubscriptions { .. });
    let ends_work =
        relay.profile.transaction.is_none() || matches!(kind, ReplyKind::Exec | ReplyKind::Discard);
    let is_timed = ends_work && std::mem::take(&mut relay.last.is_timed);
    let reply = relay.send(kind, flight, |out| {
        command.write(out);
        if with_ping {
            write_command(out, [&b"PING"[..]].into_iter());
        }
    });
    if let Some(reply) = reply {
        (reply.resources, reply.muted) = (resources, muted);
        reply.is_timed = is_timed;
        if !command.is_whole() {
            reply.request.ends = u64::MAX;
        }
    }
    Disposition::Sent
}

fn hold_back(
    relay: &mut Relay<'_>,
    not_sent: NotSent,
    command: &ReceivedCommand,
) -> Result<Disposition, End> {
    match not_sent {
        NotSent::Refused(error) => relay.refuse(&error),
        NotSent::Error(text) => answer_error(relay, &text),
        NotSent::AwaitsReplies => return Ok(Disposition::Postponed),
        NotSent::NeedsMore => match relay.server.state.is_authenticated {
            None => return Ok(Disposition::Postponed),
            Some(true) if command.may_grow() => return Ok(Disposition::NeedsMore),
            Some(true) => {
                let detail =
                    "the command's keys are not all within its first 16 MiB, and a rule needs them; split it";
                relay.refuse(&ErrorReply::new(Reason::BadRequest, detail));
            }
            Some(false) => {
                // A client without the password must not fill the gate's memory.
                let detail =
                    "Protocol error: unauthenticated multibulk length; log in before a large command";
                relay.refuse(&ErrorReply::new(Reason::BadRequest, detail));
                relay.is_ending = true;
                return Ok(Disposition::NeedsMore);
            }
        },
        NotSent::End(end) => return Err(end),
    }
    Ok(Disposition::Answered)
}

/// The detail begins with the words of Redis. The server's own limits may be higher than the gate's.
#[cold]
fn unreadable(error: ProtocolError) -> ErrorReply {
    let cure = match error {
        ProtocolError::Count => format!("; the gate takes at most {WORDS_MAX} words, so split the command"),
        ProtocolError::Length => format!("; the gate takes at most {BULK_BYTES_MAX} bytes in a word"),
        ProtocolError::LongInline => "; send the command as an array".into(),
        _ => String::new(),
    };
    ErrorReply::new(Reason::BadRequest, format!("Protocol error: {error}{cure}"))
}

/// Answers with an error, as the server would write it.
fn answer_error(relay: &mut Relay<'_>, text: &str) {
    let mut answer = Vec::new();
    write_error(&mut answer, text);
    relay.answer(answer);
}

/// Takes more of a large command, and sends it to the server or discards it.
fn take_piece(relay: &mut Relay<'_>) -> bool {
    if relay.cut_if_stale() && relay.is_ending {
        return true;
    }
    let is_streaming = relay.client.input.progress == Progress::Streaming;
    if is_streaming && relay.is_overruled() {
        give_up_half_come(relay);
        relay.refuse(&ErrorReply::new(Reason::Draining, RULES_CHANGED));
        return true;
    }
    let (len, ends) = match relay.client.input.next_piece() {
        Ok((piece, ends)) => {
            if is_streaming {
                relay.server.queue(|out| out.extend_from_slice(piece));
            }
            (piece.len(), ends)
        }
        Err(error) => {
            give_up_half_come(relay);
            relay.refuse(&unreadable(error));
            return true;
        }
    };
    if is_streaming && ends {
        relay.pending.end_last_at(relay.server.end());
    }
    relay.client.input.consume(len);
    len > 0
}

/// Drops the command of which only a part has come. The connection ends, because the server may be waiting for
/// the rest.
fn give_up_half_come(relay: &mut Relay<'_>) {
    relay.server.end_requests();
    relay.pending.drop_half_come();
    relay.is_ending = true;
}
