//! The state that a Redis client has set on its connection: its login at the gate, its tokens, its `CLIENT REPLY` mode,
//! and its open transaction. The gate needs it to judge the client's next command.

use super::pending::{ReloadExposure, ReplyKind};
use crate::decide::rules::redis::{ConnectionTokens, FencePosition};
use crate::decide::rules::verdict::{RequestClaims, RuleObjection};
use crate::observe::statement::RawStatement;
use crate::protocols::redis::credentials::CheckedRedisLogin;

/// The client's settings. Those that the server has to accept are noted after its reply.
#[derive(Debug, Default)]
pub(crate) struct ClientProfile {
    pub(super) login: ClientLoginState,
    /// The tokens that the connection presents.
    pub(crate) identity: ConnectionTokens,
    /// The client has presented a token at some time. So it may use the connections reserved for fenced writes.
    pub(crate) is_holder: bool,
    /// The client has sent `FENCE REPORT ON`, and all its writes since have had a fence.
    pub(super) wants_fencing_reports: bool,
    /// The client has sent `FENCE REPORT OUTAGES`.
    pub(super) wants_outage_reports: bool,
    pub(crate) transaction: Option<MultiTransaction>,
    pub(super) replies: ReplyMode,
}

/// The client's login at the gate.
#[derive(Debug, Default)]
pub(super) enum ClientLoginState {
    /// The listener has no `clients`.
    #[default]
    NotNeeded,
    Missing,
    Accepted(CheckedRedisLogin),
}

/// `CLIENT REPLY`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum ReplyMode {
    #[default]
    On,
    SkipNext,
    Off,
}

/// The commands between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct MultiTransaction {
    stage: MultiStage,
    /// The client has sent `FENCE ENFORCED`, so no command of the transaction may fall under a rule that only observes.
    pub(super) needs_enforcing: bool,
    /// The claims of the commands: each resource, with the token that the connection had when the command came.
    pub(super) claims: RequestClaims,
    /// How much memory the claims need.
    pub(super) held: usize,
    /// One of the commands with claims may change something.
    pub(super) write: bool,
    pub(super) exposure: ReloadExposure,
    /// One of the commands could block if it stood outside a transaction.
    pub(super) may_block: bool,
    pub(super) is_timed: bool,
    /// The session has registered the transaction, so that a graceful shutdown waits for it.
    pub(crate) is_tracked: bool,
    has_commands: bool,
    /// How many `FENCE` commands it has.
    fences: usize,
}

#[derive(Debug, Default)]
enum MultiStage {
    #[default]
    Open,
    /// A command has failed, so the transaction must not be executed.
    Aborted,
    /// The transaction is aborted, and this was the gate's first refusal, as the client got it.
    Refused(Box<[u8]>),
}

/// How many times a transaction may have `FENCE`.
const FENCES_MAX: usize = 100_000;

/// About the memory for a claim, without its name.
const CLAIM_BYTES: usize = 128;

impl ClientProfile {
    /// `RESET`.
    pub(crate) fn reset(&mut self) {
        *self = ClientProfile {
            is_holder: self.is_holder,
            login: match self.login {
                ClientLoginState::NotNeeded => ClientLoginState::NotNeeded,
                ClientLoginState::Missing | ClientLoginState::Accepted(_) => ClientLoginState::Missing,
            },
            ..ClientProfile::default()
        };
    }

    /// The holder, the lock and the login that the client has named, for the log.
    pub(crate) fn stated(&self) -> RawStatement {
        self.stated_with(&self.identity)
    }

    /// Like [`ClientProfile::stated`], with the tokens that the client will have later.
    pub(crate) fn stated_with(&self, identity: &ConnectionTokens) -> RawStatement {
        let mut stated = RawStatement::of(identity.holder(), identity.lock());
        if let ClientLoginState::Accepted(login) = &self.login {
            stated.set_login(&login.client.name);
        }
        stated
    }

    #[inline]
    pub(crate) fn is_reader(&self) -> bool {
        matches!(&self.login, ClientLoginState::Accepted(login) if login.client.is_read_only)
    }

    /// Whether the connection has yet to log in at the gate.
    #[inline]
    pub(crate) fn needs_login(&self) -> bool {
        matches!(self.login, ClientLoginState::Missing)
    }

    /// Whether the client needs an error reply, and not a closed connection, in an outage. Fencegate's client libraries
    /// send `FENCE ENFORCED`, and only a refusal tells them that the transaction has not run.
    pub(crate) fn needs_error_reply(&self) -> bool {
        self.transaction.as_ref().is_some_and(|open| open.needs_enforcing)
    }

    /// `CLIENT REPLY SKIP`.
    pub(crate) fn skip_next_reply(&mut self) {
        if self.replies == ReplyMode::On {
            self.replies = ReplyMode::SkipNext;
        }
    }

    /// Whether the client wants no reply to the next command, whose reply is of this kind. As with Redis, it
    /// always gets confirmations of subscriptions, and `RESET` turns replies on before its own reply.
    pub(crate) fn mutes(&mut self, kind: &ReplyKind) -> bool {
        match self.replies {
            ReplyMode::On => false,
            ReplyMode::SkipNext => {
                self.replies = ReplyMode::On;
                !kind.is_subscription()
            }
            ReplyMode::Off => !kind.is_subscription() && !matches!(kind, ReplyKind::Reset),
        }
    }

    /// A command was refused. If there is a transaction, it must not be executed.
    pub(crate) fn abort_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.abort();
        }
    }

    /// The transaction is over, and a token that was presented only for it counts no more.
    pub(crate) fn end_transaction(&mut self) {
        self.transaction = None;
        self.identity.end_transaction();
    }
}

impl MultiTransaction {
    pub(crate) fn abort(&mut self) {
        if matches!(self.stage, MultiStage::Open) {
            self.stage = MultiStage::Aborted;
        }
    }

    /// The gate has answered a command with this error.
    pub(crate) fn refuse(&mut self, error: &[u8]) {
        if !matches!(self.stage, MultiStage::Refused(_)) {
            self.stage = MultiStage::Refused(error.into());
        }
    }

    /// The reply to `EXEC`, if the transaction is aborted.
    pub(crate) fn abort_error(&self) -> Option<Vec<u8>> {
        match &self.stage {
            MultiStage::Open => None,
            MultiStage::Aborted => Some(MultiTransaction::aborted_by(b"")),
            MultiStage::Refused(refusal) => Some(MultiTransaction::aborted_by(refusal)),
        }
    }

    /// The reply to an `EXEC` after this refusal. Some clients show only this error, so it includes the reason.
    pub(crate) fn aborted_by(refusal: &[u8]) -> Vec<u8> {
        let start = &b"-EXECABORT Transaction discarded because of previous errors."[..];
        match refusal {
            [b'-', line @ ..] => [start, b" ", line].concat(),
            _ => [start, b"\r\n"].concat(),
        }
    }

    /// A command goes to the server, which queues it.
    pub(crate) fn record_command(&mut self) {
        self.has_commands = true;
    }

    /// Counts a `FENCE`. False if there are too many.
    pub(crate) fn count_fence(&mut self) -> bool {
        self.fences += 1;
        self.fences <= FENCES_MAX
    }

    /// The position in the transaction of a `FENCE` that comes now.
    pub(crate) fn fence_position(&self) -> FencePosition {
        if self.has_commands {
            FencePosition::Later
        } else {
            FencePosition::First
        }
    }

    /// Adds a command with these claims. Conflicts with the claims of other commands count at `EXEC`.
    ///
    /// # Errors
    /// The transaction has become too large, so the command must be refused.
    pub(crate) fn add(&mut self, claims: &RequestClaims, write: bool) -> Result<(), RuleObjection> {
        self.write |= write && claims.enforced().next().is_some();
        let known = self.claims.all().len();
        let added = self.claims.absorb(claims);
        for claim in (known..).map_while(|index| self.claims.get(index)) {
            self.held += CLAIM_BYTES + claim.resource.len();
        }
        added
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_reply_is_one_reply() {
        let mut profile = ClientProfile::default();
        profile.skip_next_reply();
        assert!(profile.mutes(&ReplyKind::Plain));
        assert!(!profile.mutes(&ReplyKind::Plain));
        profile.replies = ReplyMode::Off;
        // SKIP does nothing while all replies are off. It must not drop the first reply after they are turned
        // on again.
        profile.skip_next_reply();
        assert!(profile.mutes(&ReplyKind::Plain));
        profile.replies = ReplyMode::On;
        assert!(!profile.mutes(&ReplyKind::Plain));
    }

    #[test]
    fn a_reset_ends_the_transaction_and_takes_the_token() {
        let mut profile = ClientProfile {
            is_holder: true,
            transaction: Some(MultiTransaction::default()),
            ..ClientProfile::default()
        };
        profile.replies = ReplyMode::Off;
        assert!(!profile.mutes(&ReplyKind::Reset), "its own reply comes");
        profile.reset();
        assert!(profile.transaction.is_none() && profile.replies == ReplyMode::On);
        assert!(profile.is_holder, "the connection to the server is the same");
    }
}
