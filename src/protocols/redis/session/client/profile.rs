//! What a client has set for its connection: its token, whether it wants replies, and its transaction.

use crate::decide::rules::redis::{Identity, Place, RedisRules};
use crate::decide::rules::verdict::{Claims, Objection};
use crate::gate::TrackedSession;
use crate::gate::upstream::Use;
use crate::observe::statement::Stated;
use crate::protocols::redis::credentials::LoggedIn;
use crate::protocols::redis::session::pending::ReplyKind;

/// The client's settings. Those that the server has to accept are noted after its reply.
#[derive(Debug, Default)]
pub struct Profile {
    /// Only at a listener with `clients`.
    pub login: Option<LoggedIn>,
    /// The tokens that the connection presents.
    pub identity: Identity,
    /// It has presented a token at some time. Then it may use the connections that are reserved for fenced
    /// writes.
    pub is_holder: bool,
    /// It has sent `FENCE REPORT ON`, and all its writes since have had a fence.
    pub wants_fencing: bool,
    /// It has sent `FENCE REPORT OUTAGES`.
    pub wants_outages: bool,
    pub transaction: Option<Transaction>,
    /// `CLIENT REPLY OFF`.
    replies_off: bool,
    /// `CLIENT REPLY SKIP`.
    skips_next: bool,
}

/// The commands between `MULTI` and `EXEC`. Their tokens are compared as they come, and raise no mark before
/// `EXEC`.
#[derive(Debug, Default)]
pub struct Transaction {
    /// A command was refused, or `EXEC` was tried already, so the transaction must not be executed.
    aborted: bool,
    /// The gate's first refusal of a command, as the client got it.
    first_refusal: Option<Box<[u8]>>,
    /// It has sent `FENCE ENFORCED`, so no rule that only observes may take one of its commands.
    pub needs_enforcing: bool,
    /// The claims of the commands, each with the token that the connection had then.
    pub claims: Claims,
    /// How much memory the claims need.
    pub held: usize,
    /// One of the commands with claims may change something.
    pub write: bool,
    /// One of the commands may change something without a token that is compared.
    pub writes_without_token: bool,
    /// One of the commands may change something with a token that names its lock.
    pub writes_by_lock: bool,
    has_commands: bool,
    /// One of the commands could block if it stood outside a transaction.
    pub may_block: bool,
    /// Lets a stop wait for the transaction. One that arrives whole never has this.
    pub(crate) tracked: Option<TrackedSession>,
    fences: usize,
}

/// How many times a transaction may have `FENCE`.
const FENCES_MAX: usize = 100_000;

/// About the memory for a claim, without its name.
const CLAIM_BYTES: usize = 128;

impl Profile {
    /// `RESET`.
    pub fn reset(&mut self) {
        *self = Profile {
            is_holder: self.is_holder,
            ..Profile::default()
        };
    }

    /// Which of the connections to the server it may use.
    pub fn wanted(&self, rules: &RedisRules) -> Use {
        // If only transactions have tokens, no client can present one before it has a connection.
        match !self.is_reader() && (self.is_holder || !rules.takes_tokens_of_connections()) {
            true => Use::FencedWrite,
            false => Use::Other,
        }
    }

    /// Who the client says it is.
    pub fn stated(&self) -> Stated {
        self.stated_with(&self.identity)
    }

    /// The same for the tokens that it will have later.
    pub fn stated_with(&self, identity: &Identity) -> Stated {
        let mut stated = Stated::of(identity.holder(), identity.lock());
        if let Some(login) = &self.login {
            stated.set_login(&login.client.name);
        }
        stated
    }

    #[inline]
    pub fn is_reader(&self) -> bool {
        self.login.as_ref().is_some_and(|login| login.client.is_read_only)
    }

    /// Our libraries send `FENCE ENFORCED`. Only a refusal tells them that the transaction has not run.
    pub fn reads_refusals(&self) -> bool {
        self.transaction.as_ref().is_some_and(|open| open.needs_enforcing)
    }

    /// Whether the client wants the replies to all commands.
    pub fn wants_all_replies(&self) -> bool {
        !self.replies_off && !self.skips_next
    }

    /// `CLIENT REPLY OFF` and `ON`.
    pub fn want_replies(&mut self, on: bool) {
        (self.replies_off, self.skips_next) = (!on, false);
    }

    /// `CLIENT REPLY SKIP`.
    pub fn skip_next_reply(&mut self) {
        self.skips_next = !self.replies_off;
    }

    /// Whether the client wants no reply to the next command, whose reply is of this kind. As with Redis, it
    /// always gets confirmations of subscriptions, and `RESET` turns replies on before its own reply.
    pub fn mutes(&mut self, kind: &ReplyKind) -> bool {
        let skipped = std::mem::take(&mut self.skips_next);
        match kind {
            kind if kind.is_subscription() => false,
            ReplyKind::Reset => skipped,
            _ => skipped || self.replies_off,
        }
    }

    /// A command was refused. If there is a transaction, it must not be executed.
    pub fn abort_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.abort();
        }
    }

    /// The transaction is over, and a token that was presented only for it counts no more.
    pub fn end_transaction(&mut self) {
        self.transaction = None;
        self.identity.end_transaction();
    }
}

impl Transaction {
    pub fn abort(&mut self) {
        self.aborted = true;
    }

    /// The gate has answered a command with this error.
    pub fn refuse(&mut self, error: &[u8]) {
        self.abort();
        self.first_refusal.get_or_insert_with(|| error.into());
    }

    /// The answer to the `EXEC` of this transaction, which is aborted.
    pub fn abort_error(&self) -> Vec<u8> {
        Transaction::aborted_by(self.first_refusal.as_deref().unwrap_or_default())
    }

    /// The answer to an `EXEC` after this refusal. Some clients show only this error, so it has the reason.
    pub fn aborted_by(refusal: &[u8]) -> Vec<u8> {
        let start = &b"-EXECABORT Transaction discarded because of previous errors."[..];
        match refusal {
            [b'-', line @ ..] => [start, b" ", line].concat(),
            _ => [start, b"\r\n"].concat(),
        }
    }

    /// A command goes to the server, which queues it.
    pub fn note_command(&mut self) {
        self.has_commands = true;
    }

    /// Counts a `FENCE`. False if there are too many.
    pub fn count_fence(&mut self) -> bool {
        self.fences += 1;
        self.fences <= FENCES_MAX
    }

    /// Where a `FENCE` stands that comes now.
    pub fn place(&self) -> Place {
        if self.has_commands {
            Place::Later
        } else {
            Place::First
        }
    }

    /// Adds a command with these claims. Conflicts with the claims of other commands count at `EXEC`.
    ///
    /// # Errors
    /// The transaction has become too large, so the command must be refused.
    pub fn add(&mut self, claims: &Claims, write: bool) -> Result<(), Objection> {
        self.write |= write && claims.enforced().next().is_some();
        self.writes_without_token |= write && claims.writes_without_token();
        let known = self.claims.all().len();
        let added = self.claims.absorb(claims);
        for claim in (known..).map_while(|index| self.claims.get(index)) {
            self.held += CLAIM_BYTES + claim.resource.len();
        }
        added
    }

    /// For `EXEC`: all that was queued. `None` if the transaction is aborted, and from the second call on.
    pub fn take(&mut self) -> Option<Transaction> {
        let mut queued = std::mem::take(self);
        self.first_refusal = queued.first_refusal.take();
        self.needs_enforcing = queued.needs_enforcing;
        self.aborted = true;
        (!queued.aborted).then_some(queued)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_taken_only_once() {
        let mut transaction = Transaction::default();
        assert!(transaction.take().is_some());
        assert!(transaction.take().is_none(), "nothing of it may go uncompared");
    }

    #[test]
    fn a_skipped_reply_is_one_reply() {
        let mut profile = Profile::default();
        profile.skip_next_reply();
        assert!(!profile.wants_all_replies());
        assert!(profile.mutes(&ReplyKind::Plain));
        assert!(!profile.mutes(&ReplyKind::Plain));
        profile.want_replies(false);
        // SKIP does nothing while all replies are off. It must not drop the first reply after they are turned
        // on again.
        profile.skip_next_reply();
        assert!(profile.mutes(&ReplyKind::Plain));
        profile.want_replies(true);
        assert!(!profile.mutes(&ReplyKind::Plain));
    }

    #[test]
    fn a_reset_ends_the_transaction_and_takes_the_token() {
        let mut profile = Profile {
            is_holder: true,
            transaction: Some(Transaction::default()),
            ..Profile::default()
        };
        profile.want_replies(false);
        assert!(!profile.mutes(&ReplyKind::Reset), "its own reply comes");
        profile.reset();
        assert!(profile.transaction.is_none() && profile.wants_all_replies());
        assert!(profile.is_holder, "the connection to the server is the same");
    }
}
