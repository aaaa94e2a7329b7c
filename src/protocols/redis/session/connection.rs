//! Decides about commands that change the connection, so that the gate itself has to understand them: names
//! and tokens, transactions, subscriptions, `QUIT`, `CLIENT REPLY`.

use super::access;
use super::backend::{reach, reach_for_multi};
use super::decision::{Decided, Decision, NotSent};
use super::fence::{self, refuse_token};
use super::judge::Judge;
use super::login::login_for_proof;
use super::pending::{Naming, ReplyKind};
use super::relay::Relay;
use super::resource::Resources;
use super::room::need_place;
use crate::base::Reason;
use crate::decide::rules::Policy;
use crate::decide::rules::redis::{Carrier, Misplaced, NoToken, RedisRules};
use crate::marks::keeper::Flight;
use crate::protocols::redis::command::{ConnectionCommand, lower};
use crate::protocols::redis::credentials::hello_without_auth;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::wire::resp::write_command;

pub(super) async fn decide<'a>(
    relay: &mut Relay<'a>,
    judge: &mut Judge,
    command: ConnectionCommand<'_>,
    words: &[&[u8]],
    behind: &[u8],
) -> Decided<'a> {
    if relay.profile.transaction.is_some() && !command.fits_a_transaction() {
        relay.profile.abort_transaction();
        let detail = "the gate does not take this command inside a transaction; send it before MULTI";
        return Err(ErrorReply::new(Reason::NotAllowed, detail)
            .for_command(&String::from_utf8_lossy(words[0]))
            .into());
    }
    let mut kind = match command {
        ConnectionCommand::Fence => return fence::decide(relay, &words[1..]),
        ConnectionCommand::ClientReply(how) => return set_replies(relay, how),
        ConnectionCommand::ReplicaAck => return Ok(Decision::Done),
        ConnectionCommand::Exec => return decide_exec(relay, judge, behind).await,
        ConnectionCommand::Sync if relay.env.rules().unmatched.reads == Policy::Deny => {
            let detail = "a replica reads every key, and unmatched.reads is deny";
            relay
                .env
                .object(ErrorReply::new(Reason::UnmatchedWrite, detail), &relay.profile)?;
            ReplyKind::Sync
        }
        ConnectionCommand::Sync => ReplyKind::Sync,
        ConnectionCommand::SetName(name) => naming(relay, [None, Some(name)], words)?,
        ConnectionCommand::Auth(user) => naming(relay, [Some(user), None], words)?,
        ConnectionCommand::Hello { user, name } => naming(relay, [user, name], words)?,
        ConnectionCommand::Multi => {
            // The server refuses a second `MULTI` and goes on. It may come from the next user of a pool.
            if relay.profile.identity.is_of_transaction() {
                relay.profile.abort_transaction();
            }
            ReplyKind::Multi
        }
        ConnectionCommand::Discard => ReplyKind::Discard,
        ConnectionCommand::Reset => ReplyKind::Reset,
        ConnectionCommand::Quit => ReplyKind::Quit,
        ConnectionCommand::Monitor => ReplyKind::Monitor,
        ConnectionCommand::Subscription(kind, names) => {
            match relay.server.state.subscriptions.confirmations(kind, names) {
                Some(left) => ReplyKind::Subscriptions { kind, left },
                None => ReplyKind::ShardSubscriptions {
                    confirmed: false,
                    failed: false,
                },
            }
        }
        ConnectionCommand::Harmless => ReplyKind::Plain,
    };
    let logs_in = matches!(kind, ReplyKind::Naming(_));
    let lasts = kind.is_subscription() || matches!(kind, ReplyKind::Sync | ReplyKind::Monitor);
    let mut reached = match kind {
        ReplyKind::Multi => reach_for_multi(relay, &mut judge.record).await,
        _ => reach(relay, &mut judge.record, logs_in).await,
    };
    if lasts && reached.is_ok() {
        reached = need_place(relay).await;
    }
    if let Err(not_sent) = reached {
        // The next commands are meant for a transaction, a database or a user that the connection doesn't
        // have. They must not reach the server if it is back by then.
        relay.is_ending = true;
        return Err(not_sent);
    }
    if matches!((&kind, words), (ReplyKind::Multi, [_]))
        && relay.may_assume_multi()
        && !judge.record.is_asking()
    {
        kind = ReplyKind::AssumedMulti;
    } else if is_caching(words) {
        judge.record.identify_before_prefix(relay).await?;
    }
    Ok(Decision::Send(kind, Flight::unfenced(), Resources::new()))
}

/// Decides about `AUTH` and `HELLO` if the gate has credentials. The password is dropped.
/// A token in the user's name counts.
pub(super) async fn decide_login<'a>(
    relay: &mut Relay<'a>,
    judge: &mut Judge,
    command: ConnectionCommand<'_>,
    words: &[&[u8]],
) -> Decided<'a> {
    let decision = decide(relay, judge, command, words, &[]).await?;
    let Decision::Send(ReplyKind::Naming(naming), ..) = decision else {
        unreachable!("AUTH and HELLO name the connection, or are refused");
    };
    let malformed = NotSent::Error("ERR syntax error".into());
    if naming.hello {
        let mut request = Vec::new();
        let words = hello_without_auth(words).ok_or(malformed)?;
        write_command(&mut request, words.into_iter());
        return Ok(Decision::Replace(ReplyKind::Naming(naming), request));
    }
    if !matches!(words.len(), 2 | 3) {
        return Err(malformed);
    }
    for change in &naming.changes {
        relay.profile.identity.apply(change);
    }
    relay.profile.login = naming.checked;
    Ok(Decision::Answer(b"+OK\r\n".to_vec()))
}

/// `EXEC`. All commands of the transaction are admitted together, each with the token that it came with.
async fn decide_exec<'a>(relay: &mut Relay<'a>, judge: &mut Judge, behind: &[u8]) -> Decided<'a> {
    let Some(transaction) = &mut relay.profile.transaction else {
        return Err(NotSent::Error("ERR EXEC without MULTI".into()));
    };
    let answer = match transaction.take() {
        None => transaction.abort_error(),
        Some(queued) => {
            match judge.admit_transaction(relay, &queued, behind).await {
                Ok((flight, resources)) => {
                    // The gate could not end a command that blocks because `MULTI` is refused.
                    if !queued.may_block {
                        relay.release_admitted();
                    }
                    return Ok(Decision::Send(ReplyKind::Exec, flight, resources));
                }
                Err(NotSent::End(end)) => return Err(end.into()),
                Err(NotSent::Refused(error)) => match relay.error_for(&error.for_command("exec")) {
                    Some(answer) => answer,
                    None => return Ok(Decision::Done),
                },
                // These come only from a client without the server's password.
                Err(NotSent::Error(_) | NotSent::NeedsMore | NotSent::AwaitsReplies) => {
                    b"-NOAUTH Authentication required.\r\n".to_vec()
                }
            }
        }
    };
    relay.end_transaction();
    Ok(Decision::Answer(answer))
}

/// Reads the tokens in a user's name and in a client's name. They count once the server has accepted the
/// names.
fn naming(relay: &mut Relay<'_>, names: [Option<&[u8]>; 2], words: &[&[u8]]) -> Result<ReplyKind, NotSent> {
    let checked = match names {
        [Some(_user), _] => access::check(relay, words),
        [None, _] => Ok(None),
    };
    let command = || String::from_utf8_lossy(words[0]);
    let mut changes = Vec::new();
    for (carrier, text) in [Carrier::User, Carrier::Name].into_iter().zip(names) {
        let Some(text) = text else { continue };
        let change = relay.env.rules().read_presented(carrier, text);
        let change = match change {
            Ok(change) => change,
            Err(unread) => {
                let error = refuse_token(relay, carrier, text, unread);
                relay.env.object(error.for_command(&command()), &relay.profile)?;
                continue;
            }
        };
        if change.has_token() {
            if !relay.env.rules().takes_tokens_of_connections() {
                // Some libraries ignore errors for names.
                relay.profile.identity.fail(carrier);
                let (reason, detail) = Misplaced::NoTransaction.words();
                relay.env.object(
                    ErrorReply::new(reason, detail).for_command(&command()),
                    &relay.profile,
                )?;
                continue;
            }
            relay.profile.is_holder = true;
        }
        changes.push(change);
    }
    // As after the server's refusal, an older token must not count in place of a refused one.
    let checked = checked.inspect_err(|_| {
        changes
            .iter()
            .for_each(|change| relay.profile.identity.refuse(change))
    })?;
    Ok(ReplyKind::Naming(Box::new(Naming {
        changes,
        hello: words[0].eq_ignore_ascii_case(b"hello"),
        login: login_for_proof(relay, words),
        checked,
    })))
}

/// `CLIENT REPLY`. The server doesn't get this command and always replies. The gate drops the replies
/// that the client doesn't want.
fn set_replies<'a>(relay: &mut Relay<'a>, how: &[u8]) -> Decided<'a> {
    match &lower(how)[..] {
        b"on" => {
            relay.profile.want_replies(true);
            return Ok(Decision::Answer(b"+OK\r\n".to_vec()));
        }
        b"off" => relay.profile.want_replies(false),
        b"skip" => relay.profile.skip_next_reply(),
        _ => return Err(NotSent::Error("ERR syntax error".into())),
    }
    Ok(Decision::Done)
}

/// Finds a token in a command that can't present it. The older token must not count after that.
pub(super) fn check_misplaced_token(
    relay: &mut Relay<'_>,
    command: ConnectionCommand<'_>,
    words: &[&[u8]],
) -> Result<(), NotSent> {
    let (rules, identity) = (relay.env.rules(), &mut relay.profile.identity);
    let (user, name) = match command {
        ConnectionCommand::Harmless if is_label_with_token(words) => {
            return object_to_misplaced(relay, words[0]);
        }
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
        return object_to_misplaced(relay, words[0]);
    }
    // A transaction takes no names.
    if relay.profile.transaction.is_some() {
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

fn object_to_misplaced(relay: &mut Relay<'_>, command: &[u8]) -> Result<(), NotSent> {
    relay.profile.identity.fail(Carrier::Name);
    let detail = "no rule reads a token in this place; send it with CLIENT SETNAME or FENCE";
    let error =
        ErrorReply::new(Reason::MalformedToken, detail).for_command(&String::from_utf8_lossy(command));
    relay.env.object(error, &relay.profile)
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

fn is_caching(words: &[&[u8]]) -> bool {
    matches!(words, [first, second, ..] if first.eq_ignore_ascii_case(b"client") && second.eq_ignore_ascii_case(b"caching"))
}
