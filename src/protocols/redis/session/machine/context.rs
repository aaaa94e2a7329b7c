//! What the machine asks of its shell, and the effects that the shell carries out at once. Nothing here waits: for that, a
//! command stops with a `Need`.

use std::time::{Duration, Instant};

use super::permit::Permit;
use super::profile::Profile;
use super::resource::Resource;
use crate::decide::rules::redis::{Act, Key};
use crate::decide::rules::verdict::{Claims, Merged};
use crate::gate::admission::Refusal;
use crate::marks::keeper::{Cut, Refused};
use crate::protocols::redis::credentials::{LoggedIn, User};
use crate::protocols::redis::error_reply::ErrorReply;
use crate::wire::resp::ProtocolError;

/// The gate, as the machine sees it.
pub(crate) trait Context {
    type Flight: Permit;

    /// A flight, if the tokens for all these resources are open.
    fn admit(&mut self, resources: &[Resource], write: bool) -> Option<Self::Flight>;

    /// The same for one claim, and an unfenced flight that stands in its final place. `before` has the same claim.
    fn admit_into(
        &mut self,
        flight: &mut Self::Flight,
        claim: Merged<'_>,
        write: bool,
        before: Option<&Self::Flight>,
    ) -> bool;

    /// Why the marks would refuse these tokens at this moment. This raises nothing.
    fn look(&self, resources: &[Resource]) -> Option<Refused>;

    /// The refusal that the client and the log get for this denial.
    fn describe(&self, denial: Denial, resources: &[Resource]) -> Refusal;

    /// Whether requests for this resource wait for what a crash has left behind, or for another gate.
    fn is_recovering(&self, resource: &str) -> bool;

    /// Whether only new connections can use the gate's present keeper.
    fn has_new_keeper(&self) -> bool;

    /// The write has its reply, and may still take effect. Returns the time at which its doubt ends.
    fn leave_in_doubt(&mut self, flight: Self::Flight, resources: &[Resource]) -> Instant;

    /// Checks a login against the listener's `clients`. With `reports`, a failure is counted and logged.
    fn check_login(&self, user: Option<User>, reports: bool) -> Option<LoggedIn>;

    /// The `AUTH` with the gate's credentials, if it has any.
    fn own_login(&self) -> Option<Vec<u8>>;

    /// Counts and logs what the rules have found in a command, whether it `passes` or is refused.
    fn report_command<'k>(
        &mut self,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>> + Clone,
        claims: &Claims,
        profile: &Profile,
        passes: bool,
    );

    fn report(&mut self, event: Event<'_>);
}

/// Why the fences stop a command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Denial {
    Refused(Refused),
    Cut(Cut),
}

/// Something for the metrics or the log. No decision depends on it.
pub(crate) enum Event<'e> {
    /// With `is_observed`, the listener only observes, and the command goes on.
    Refused {
        error: &'e ErrorReply,
        profile: &'e Profile,
        is_observed: bool,
    },
    /// A command has passed its fences. Those of the fast loop have no number.
    Admitted {
        resources: &'e [Resource],
        number: Option<u64>,
        has_raised: bool,
    },
    /// `count` commands with one claim under this rule have passed, and have raised nothing.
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
    /// The server has needed this time for fenced writes on a connection that has no proof.
    TimeWithoutProof {
        writes: u64,
        took: Duration,
    },
    /// The server has needed this time for a write without a fence.
    TimeWithoutFence(Duration),
    Notice(Notice),
}

/// Something unusual that has happened on the connection.
#[derive(Debug)]
pub(crate) enum Notice {
    CommandWithoutLogin,
    CommandOfReplica,
    /// A reload has brought settings that the connection could write past.
    Outdated,
    /// The client reads no replies, and a reload waits for its write.
    DelaysReload,
    /// The client reads no replies, and a new holder waits for its write.
    DelaysHolder,
    UnreadableReply(ProtocolError),
    /// The server and the gate disagree on whether a command is a part of a transaction.
    TransactionMismatch,
    /// The server has refused `EXEC`, and may still have the transaction.
    TransactionLeftOpen,
    OwnLoginRefused,
}
