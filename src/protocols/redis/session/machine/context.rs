//! The interface through which the pure state machine of a Redis session reaches the rest of the gate: fences, logins,
//! metrics and the log. The shell, which does the session's I/O, implements it. A simulation implements it for tests.
//!
//! No method here waits. A command that has to wait stops with a `CommandNeed` instead.

use std::time::{Duration, Instant};

use super::flight::MachineFlight;
use super::profile::ClientProfile;
use super::resource::CommandResource;
use crate::decide::rules::redis::{CommandKey, RedisRuleInput};
use crate::decide::rules::verdict::{MergedClaim, RequestClaims};
use crate::gate::admission::Refusal;
use crate::marks::keeper::{AdmissionError, FlightCut};
use crate::protocols::redis::credentials::{CheckedRedisLogin, RedisUser};
use crate::protocols::redis::error_reply::RedisRefusal;
use crate::wire::resp::RespError;

/// The gate, as the machine sees it.
pub(crate) trait MachineContext {
    type Flight: MachineFlight;

    /// A flight (the permit to send a command), if the tokens for all these resources can pass without a wait.
    fn admit(&mut self, resources: &[CommandResource], write: bool) -> Option<Self::Flight>;

    /// Like [`MachineContext::admit`] for one claim (a resource with its token). It turns the unfenced `flight` into a
    /// fenced one in place, and returns whether that has succeeded. `before` is an earlier flight with the same claim.
    fn admit_into(
        &mut self,
        flight: &mut Self::Flight,
        claim: MergedClaim<'_>,
        write: bool,
        before: Option<&Self::Flight>,
    ) -> bool;

    /// Why these tokens would be refused at this moment. This changes no resource's highest token.
    fn check_tokens(&self, resources: &[CommandResource]) -> Option<AdmissionError>;

    /// The refusal that the client and the log get for this denial.
    fn describe(&self, denial: FenceDenial, resources: &[CommandResource]) -> Refusal;

    /// Whether requests for this resource wait for the writes of a crashed gate, or for another gate.
    fn is_recovering(&self, resource: &str) -> bool;

    /// Whether the gate has replaced the keeper (the object that holds all fences) since this connection got it.
    fn has_new_keeper(&self) -> bool;

    /// Records that a write may still take effect although it has its reply. Returns the time at which that doubt ends.
    fn leave_in_doubt(&mut self, flight: Self::Flight, resources: &[CommandResource]) -> Instant;

    /// Checks a login against the listener's `clients`. With `reports`, a failure is counted and logged.
    fn check_login(&self, user: Option<RedisUser>, reports: bool) -> Option<CheckedRedisLogin>;

    /// The `AUTH` with the gate's credentials, if it has any.
    fn own_login(&self) -> Option<Vec<u8>>;

    /// Counts and logs what the rules have found in a command, whether it `passes` or is refused.
    fn report_command<'k>(
        &mut self,
        act: &RedisRuleInput<'_>,
        keys: impl Iterator<Item = CommandKey<'k>> + Clone,
        claims: &RequestClaims,
        profile: &ClientProfile,
        passes: bool,
    );

    fn report(&mut self, event: MachineEvent<'_>);
}

/// Why the fences stop a command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FenceDenial {
    Refused(AdmissionError),
    Cut(FlightCut),
}

/// Something for the metrics or the log. No decision depends on it.
pub(crate) enum MachineEvent<'e> {
    /// A command is refused. With `is_observed`, the listener only logs the refusal, and the command goes on.
    Refused {
        error: &'e RedisRefusal,
        profile: &'e ClientProfile,
        is_observed: bool,
    },
    /// A command has passed its fences. Commands of the fast loop (`pipeline.rs`) have no `number`.
    Admitted {
        resources: &'e [CommandResource],
        number: Option<u64>,
        has_raised: bool,
    },
    /// The fast loop has admitted `count` commands under this rule. Each had one claim, and none had a new highest token.
    AdmittedUsual {
        rule: usize,
        has_token: bool,
        count: u64,
    },
    /// A number of fenced writes have got their replies after this time.
    Answered {
        writes: u64,
        took: Duration,
    },
    /// The server's latency for fenced writes, on a connection where a kill wouldn't prove that its writes are over.
    TimeWithoutProof {
        writes: u64,
        took: Duration,
    },
    /// The server's latency for a write without a fence.
    TimeWithoutFence(Duration),
    Notice(SessionNotice),
}

/// Something unusual that has happened on the connection.
#[derive(Debug)]
pub(crate) enum SessionNotice {
    CommandWithoutLogin,
    CommandOfReplica,
    /// After a reload, this connection has to end, because its writes could bypass the new settings.
    Outdated,
    /// The client reads no replies, and a reload waits for its write.
    DelaysReload,
    /// The client reads no replies, and a new holder waits for its write.
    DelaysHolder,
    UnreadableReply(RespError),
    /// The server and the gate disagree on whether a command is a part of a transaction.
    TransactionMismatch,
    /// The server has refused `EXEC`, and may still have the transaction.
    TransactionLeftOpen,
    OwnLoginRefused,
}
