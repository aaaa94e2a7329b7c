//! Handles the Redis commands by which a client presents a fencing token: in a user's name (`AUTH`, `HELLO`), in a
//! client's name (`CLIENT SETNAME`, `HELLO`), or with `FENCE`.
//!
//! The gate answers `FENCE` itself. Its forms are `FENCE token [LOCK name] [HOLDER text]` and `FENCE TOKENS list`. `LOCK`
//! and `HOLDER` are the token's *labels*. In a transaction, `ENFORCED` may follow `FENCE` in both forms.
//!
//! After a bad token, the connection's older token must not count. `identity.clear` only forgets the tokens. If the client
//! may miss the error, `identity.fail` also has its commands refused until it presents another token. `identity.refuse`
//! is like `fail`, unless the refused text only repeats the present token.

use std::sync::Arc;

use super::RedisMachine;
use super::command::{NotSent, StageResult};
use super::context::MachineContext;
use super::pending::{IdentityChange, IdentityCommand, QUEUED, ReplyKind};
use super::profile::{ClientLoginState, MultiTransaction, ReplyMode};
use crate::base::{Reason, TokenLabels};
use crate::decide::rules::redis::{
    FencePosition, MisplacedTokenError, NoTokenError, RedisRules, RedisTokenCarrier, TokenChange,
    TokenTextError,
};
use crate::decide::rules::{BY_LOCK, TokenScope};
use crate::protocols::redis::command::{ConnectionCommand, lower};
use crate::protocols::redis::credentials::login_in;
use crate::protocols::redis::error_reply::RedisRefusal;

/// Why the arguments of a `FENCE` give no token.
pub(super) enum FenceArgumentsError<'w> {
    Empty,
    /// The words behind the token are wrong. The text is the error reply.
    Words(&'static str),
    /// No rule reads this token, or its labels are malformed.
    Text(&'w [u8], TokenTextError),
}

impl<C: MachineContext> RedisMachine<'_, C> {
    /// In a transaction, `FENCE` is answered like a command that the server has queued.
    pub(super) fn handle_fence_command(&mut self, arguments: &[&[u8]]) -> StageResult {
        self.present(arguments)
            .inspect_err(|_| self.profile.abort_transaction())?;
        self.profile.is_holder = true;
        match self
            .profile
            .transaction
            .as_mut()
            .map(MultiTransaction::count_fence)
        {
            None => Ok(self.answer_and_finish(b"+OK\r\n")),
            Some(true) => Ok(self.answer_and_finish(QUEUED)),
            Some(false) => Err(RedisRefusal::new(Reason::BadRequest, TOO_MANY_FENCES).into()),
        }
    }

    fn present(&mut self, arguments: &[&[u8]]) -> Result<(), NotSent> {
        let arguments = match arguments {
            [first, rest @ ..] if first.eq_ignore_ascii_case(b"enforced") => {
                self.require_enforcing()?;
                rest
            }
            _ => arguments,
        };
        let rules = self.config.rules;
        let transaction = self.profile.transaction.as_ref();
        let place = transaction.map_or(FencePosition::Outside, MultiTransaction::fence_position);
        // After a malformed token the connection has none, unless that token was meant for a transaction.
        let is_for_connection = place == FencePosition::Outside || !rules.has_scope(TokenScope::Transaction);
        let change = read_fence(rules, arguments).map_err(|bad| match bad {
            FenceArgumentsError::Empty => NotSent::Error(WRONG_COUNT.into()),
            FenceArgumentsError::Words(error) => {
                if is_for_connection {
                    self.profile.identity.fail(RedisTokenCarrier::Fence);
                }
                NotSent::Error(error.into())
            }
            FenceArgumentsError::Text(text, unread) if is_for_connection => {
                self.refuse_token(RedisTokenCarrier::Fence, text, unread).into()
            }
            FenceArgumentsError::Text(text, unread) => {
                RedisRefusal::new(Reason::MalformedToken, why_unparsable(text, unread)).into()
            }
        })?;
        let presented = rules.present(&mut self.profile.identity, &change, place);
        presented.map_err(|misplaced| {
            if misplaced == MisplacedTokenError::NoTransaction && self.profile.replies != ReplyMode::On {
                // The client doesn't get the error.
                self.profile.identity.fail(RedisTokenCarrier::Fence);
            }
            let (reason, detail) = misplaced.reason_and_hint();
            RedisRefusal::new(reason, detail).into()
        })
    }

    fn require_enforcing(&mut self) -> Result<(), NotSent> {
        let Some(transaction) = &mut self.profile.transaction else {
            return Err(
                RedisRefusal::new(Reason::NotAllowed, "send FENCE ENFORCED right after MULTI").into(),
            );
        };
        transaction.needs_enforcing = true;
        match self.config.rules.enforces_some_fence() {
            true => Ok(()),
            false => Err(RedisRefusal::new(Reason::NotAllowed, NOT_ENFORCED).into()),
        }
    }

    /// Reads the tokens in a user's name and in a client's name. They count once the server has accepted the names.
    pub(super) fn read_names(
        &mut self,
        by: IdentityCommand,
        user: Option<&[u8]>,
        name: Option<&[u8]>,
        words: &[&[u8]],
    ) -> Result<ReplyKind, NotSent> {
        let checked = user.map_or(Ok(None), |_| self.check_login(words));
        let mut changes = Vec::new();
        for (carrier, text) in [(RedisTokenCarrier::User, user), (RedisTokenCarrier::Name, name)] {
            match text.map(|text| self.read_name(carrier, text)) {
                Some(Ok(change)) => changes.push(change),
                Some(Err(error)) => {
                    self.refuse_unless_observing(error.for_command(&String::from_utf8_lossy(words[0])))?
                }
                None => {}
            }
        }
        // If the gate refuses the login, the older token must stop counting, just as when the server refuses it.
        let checked = checked.inspect_err(|_| self.refuse_names(&changes))?;
        Ok(ReplyKind::Naming(Box::new(IdentityChange {
            changes,
            by,
            login: self
                .config
                .keeps_logins()
                .then(|| login_in(words))
                .flatten()
                .map(Arc::new),
            checked,
        })))
    }

    fn read_name(&mut self, carrier: RedisTokenCarrier, text: &[u8]) -> Result<TokenChange, RedisRefusal> {
        let rules = self.config.rules;
        let change = rules.read_presented(carrier, text);
        let change = change.map_err(|unread| self.refuse_token(carrier, text, unread))?;
        if change.has_token() && !rules.accepts_connection_tokens() {
            // Some libraries ignore an error for a name, so refuse the client's later commands too.
            self.profile.identity.fail(carrier);
            let (reason, detail) = MisplacedTokenError::NoTransaction.reason_and_hint();
            return Err(RedisRefusal::new(reason, detail));
        }
        self.profile.is_holder |= change.has_token();
        Ok(change)
    }

    pub(super) fn accept_names(&mut self, naming: &IdentityChange) {
        for change in &naming.changes {
            self.profile.identity.apply(change);
        }
        if naming.login.is_some() {
            self.server.login.clone_from(&naming.login);
        }
        if let Some(checked) = &naming.checked {
            self.profile.login = ClientLoginState::Accepted(checked.clone());
        }
    }

    pub(super) fn refuse_names(&mut self, changes: &[TokenChange]) {
        for change in changes {
            self.profile.identity.refuse(change);
        }
    }

    /// The error for a malformed token of the connection.
    fn refuse_token(
        &mut self,
        carrier: RedisTokenCarrier,
        text: &[u8],
        unread: TokenTextError,
    ) -> RedisRefusal {
        // A client that has turned replies off doesn't get the error.
        match self.profile.replies {
            ReplyMode::On => self.profile.identity.clear(),
            ReplyMode::SkipNext | ReplyMode::Off => self.profile.identity.fail(carrier),
        }
        let detail = why_unparsable(text, unread) + "; the connection now has no token";
        RedisRefusal::new(Reason::MalformedToken, detail)
    }

    /// Checks for a token in a command that can't present one. After such a token, the older token stops counting.
    pub(super) fn check_misplaced_token(
        &mut self,
        known: ConnectionCommand<'_>,
        words: &[&[u8]],
    ) -> Result<(), NotSent> {
        let rules = self.config.rules;
        let (user, name) = match known {
            ConnectionCommand::Harmless if has_token_in_client_info(words) => {
                return self.refuse_misplaced_token(words[0]);
            }
            ConnectionCommand::SetName(name) => (None, Some(name)),
            ConnectionCommand::Auth(user) => (Some(user), None),
            ConnectionCommand::Hello { user, name } => (user, name),
            _ => return Ok(()),
        };
        let is_ignored = |user| {
            let change = rules.read_token(RedisTokenCarrier::User, user);
            change.is_ok_and(|change| !change.has_token())
        };
        if user.is_some_and(|user| RedisRules::is_meant_as_token(user) && is_ignored(user)) {
            return self.refuse_misplaced_token(words[0]);
        }
        // These commands are refused inside a transaction, so their tokens count as refused.
        if self.profile.transaction.is_some() {
            for (carrier, text) in [(RedisTokenCarrier::User, user), (RedisTokenCarrier::Name, name)] {
                match text.map(|text| rules.read_token(carrier, text)) {
                    Some(Ok(change)) => self.profile.identity.refuse(&change),
                    Some(Err(NoTokenError)) => self.profile.identity.fail(carrier),
                    None => {}
                }
            }
        }
        Ok(())
    }

    fn refuse_misplaced_token(&mut self, command: &[u8]) -> Result<(), NotSent> {
        self.profile.identity.fail(RedisTokenCarrier::Name);
        let detail = "no rule reads a token in this place; send it with CLIENT SETNAME or FENCE";
        let error = RedisRefusal::new(Reason::MalformedToken, detail);
        self.refuse_unless_observing(error.for_command(&String::from_utf8_lossy(command)))
    }
}

/// Reads the arguments of a `FENCE`.
pub(super) fn read_fence<'w>(
    rules: &RedisRules,
    arguments: &[&'w [u8]],
) -> Result<TokenChange, FenceArgumentsError<'w>> {
    let (text, rest) = match arguments {
        [] => return Err(FenceArgumentsError::Empty),
        [first, _, ..] if first.eq_ignore_ascii_case(b"tokens") => (BY_LOCK.as_bytes(), arguments),
        [token, rest @ ..] => (*token, rest),
    };
    let labels =
        TokenLabels::read(rest.iter().copied()).ok_or(FenceArgumentsError::Words(match rest.len() % 2 {
            1 => WRONG_COUNT,
            _ => WRONG_WORDS,
        }))?;
    let change = rules.read_labelled(RedisTokenCarrier::Fence, text, labels);
    change.map_err(|unread| FenceArgumentsError::Text(text, unread))
}

/// Whether this is `CLIENT SETINFO`, or a `CLIENT SETNAME` with too many words, and has a token.
fn has_token_in_client_info(words: &[&[u8]]) -> bool {
    let [first, second, labels @ ..] = words else {
        return false;
    };
    first.eq_ignore_ascii_case(b"client")
        && matches!(&lower(second)[..], b"setinfo" | b"setname")
        && labels.iter().any(|label| RedisRules::is_meant_as_token(label))
}

/// Why no token could be parsed from `text`.
fn why_unparsable(text: &[u8], unread: TokenTextError) -> String {
    let shown: String = text.escape_ascii().map(char::from).take(60).collect();
    match unread {
        TokenTextError::Token => format!("{shown:?} contains no token that a rule of this listener reads"),
        TokenTextError::Locks(why) => why.to_owned(),
    }
}

pub(super) const NOT_ENFORCED: &str =
    "FENCE ENFORCED needs a rule that refuses stale tokens; set mode: enforce";
const WRONG_COUNT: &str = "ERR wrong number of arguments for 'fence' command";
const WRONG_WORDS: &str = "ERR syntax error; write FENCE token [LOCK name] [HOLDER text], or FENCE TOKENS name=token,name=token [HOLDER text]";
const TOO_MANY_FENCES: &str = "the transaction has FENCE more than 100000 times; split it";
