//! The command `FENCE`, which the gate answers itself: `FENCE token`, with labels behind it, or `FENCE TOKENS list`.
//! In a transaction, `ENFORCED` may stand before either.

use super::client::Transaction;
use super::decision::{Decided, Decision, NotSent};
use super::relay::{QUEUED, Relay};
use crate::base::{Labels, Reason};
use crate::decide::rules::redis::{Carrier, Change, Misplaced, Place, RedisRules, Unread};
use crate::decide::rules::{BY_LOCK, Scope};
use crate::protocols::redis::error_reply::ErrorReply;

/// Why the arguments of a `FENCE` present nothing.
pub(super) enum BadArguments<'w> {
    Empty,
    /// The words behind the token are wrong. This is the error.
    Words(&'static str),
    /// No rule reads this token, or its labels are malformed.
    Text(&'w [u8], Unread),
}

/// Reads the arguments of a `FENCE`.
pub(super) fn read<'w>(rules: &RedisRules, arguments: &[&'w [u8]]) -> Result<Change, BadArguments<'w>> {
    let (text, rest) = match arguments {
        [] => return Err(BadArguments::Empty),
        [first, _, ..] if first.eq_ignore_ascii_case(b"tokens") => (BY_LOCK.as_bytes(), arguments),
        [token, rest @ ..] => (*token, rest),
    };
    let labels = Labels::read(rest.iter().copied()).ok_or(BadArguments::Words(match rest.len() % 2 {
        1 => WRONG_COUNT,
        _ => WRONG_WORDS,
    }))?;
    let change = rules.read_labelled(Carrier::Fence, text, labels);
    change.map_err(|unread| BadArguments::Text(text, unread))
}

/// Decides about a `FENCE`. In a transaction it is answered like a command that the server has queued.
pub(super) fn decide<'a>(relay: &mut Relay<'a>, arguments: &[&[u8]]) -> Decided<'a> {
    if let Err(not_sent) = present(relay, arguments) {
        relay.profile.abort_transaction();
        return Err(not_sent);
    }
    relay.profile.is_holder = true;
    let Some(transaction) = &mut relay.profile.transaction else {
        return Ok(Decision::Answer(b"+OK\r\n".to_vec()));
    };
    match transaction.count_fence() {
        true => Ok(Decision::Answer(QUEUED.to_vec())),
        false => Err(ErrorReply::new(Reason::BadRequest, TOO_OFTEN).into()),
    }
}

fn present(relay: &mut Relay<'_>, arguments: &[&[u8]]) -> Result<(), NotSent> {
    let arguments = match arguments {
        [first, rest @ ..] if first.eq_ignore_ascii_case(b"enforced") => {
            require_enforcing(relay)?;
            rest
        }
        _ => arguments,
    };
    let rules = relay.env.rules();
    let transaction = relay.profile.transaction.as_ref();
    let place = transaction.map_or(Place::Outside, Transaction::place);
    // After a malformed token the connection has none, unless that token was meant for a transaction.
    let is_for_connection = place == Place::Outside || !rules.has_scope(Scope::Transaction);
    let change = read(rules, arguments).map_err(|bad| match bad {
        BadArguments::Empty => NotSent::Error(WRONG_COUNT.into()),
        BadArguments::Words(error) => {
            if is_for_connection {
                relay.profile.identity.fail(Carrier::Fence);
            }
            NotSent::Error(error.into())
        }
        BadArguments::Text(text, unread) if is_for_connection => {
            refuse_token(relay, Carrier::Fence, text, unread).into()
        }
        BadArguments::Text(text, unread) => {
            ErrorReply::new(Reason::MalformedToken, why_unread(text, unread)).into()
        }
    })?;
    let presented = rules.present(&mut relay.profile.identity, &change, place);
    presented.map_err(|misplaced| {
        if misplaced == Misplaced::NoTransaction && !relay.profile.wants_all_replies() {
            // The client doesn't get the error.
            relay.profile.identity.fail(Carrier::Fence);
        }
        let (reason, detail) = misplaced.words();
        ErrorReply::new(reason, detail).into()
    })
}

fn require_enforcing(relay: &mut Relay<'_>) -> Result<(), NotSent> {
    let Some(transaction) = &mut relay.profile.transaction else {
        return Err(ErrorReply::new(Reason::NotAllowed, "send FENCE ENFORCED right after MULTI").into());
    };
    transaction.needs_enforcing = true;
    match relay.env.rules().enforces_some_fence() {
        true => Ok(()),
        false => Err(ErrorReply::new(Reason::NotAllowed, NOT_ENFORCED).into()),
    }
}

/// The error for a malformed token of the connection.
pub(super) fn refuse_token(
    relay: &mut Relay<'_>,
    carrier: Carrier,
    text: &[u8],
    unread: Unread,
) -> ErrorReply {
    // A client that has turned replies off doesn't get the error.
    match relay.profile.wants_all_replies() {
        true => relay.profile.identity.clear(),
        false => relay.profile.identity.fail(carrier),
    }
    let detail = why_unread(text, unread) + "; the connection now has no token";
    ErrorReply::new(Reason::MalformedToken, detail)
}

fn why_unread(text: &[u8], unread: Unread) -> String {
    let shown: String = text.escape_ascii().map(char::from).take(60).collect();
    match unread {
        Unread::Token => format!("{shown:?} contains no token that a rule of this listener reads"),
        Unread::Locks(why) => why.to_owned(),
    }
}

pub(super) const NOT_ENFORCED: &str =
    "FENCE ENFORCED needs a rule that refuses stale tokens; set mode: enforce";
const WRONG_COUNT: &str = "ERR wrong number of arguments for 'fence' command";
const WRONG_WORDS: &str = "ERR syntax error; write FENCE token [LOCK name] [HOLDER text], or FENCE TOKENS name=token,name=token [HOLDER text]";
const TOO_OFTEN: &str = "the transaction has FENCE more than 100000 times; split it";
