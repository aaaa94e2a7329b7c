//! What the user asks of `hold`, before anything is checked.

use std::ffi::OsString;
use std::time::Duration;

/// What the user asks for. `cli/job/definition.rs` describes each option.
pub(crate) struct HoldOptions {
    /// At least one.
    pub(crate) locks: Vec<LockSpec>,
    pub(crate) no_lock_name: bool,
    /// `--lease`
    pub(crate) uses_leases: bool,
    /// With it, the only entry of `locks` is the election that is followed.
    pub(crate) identity: Option<String>,
    /// Only a barrier has parties.
    pub(crate) parties: Option<usize>,
    /// `--try`
    pub(crate) once: bool,
    /// `--if-busy skip`. It comes with `once`.
    pub(crate) skips_if_busy: bool,
    pub(crate) wait: Option<Duration>,
    pub(crate) at_least: Option<Duration>,
    pub(crate) at_most: Option<Duration>,
    /// `--signals`
    pub(crate) receivers: SignalReceivers,
    pub(crate) ttl: Duration,
    /// What the ttl of an `exec:` grows to if its command is slow.
    pub(crate) command_ttl_max: Duration,
    pub(crate) grace: Option<Duration>,
    pub(crate) via: Vec<String>,
    pub(crate) catch: Vec<String>,
    pub(crate) direct: Vec<String>,
    pub(crate) header: String,
    pub(crate) claim: Vec<String>,
    pub(crate) strict: bool,
    pub(crate) exact: bool,
    /// `--may-skip`
    pub(crate) skippable: Vec<String>,
    pub(crate) no_via: bool,
    pub(crate) command: Vec<OsString>,
}

/// One lock, as the arguments name it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LockSpec {
    /// The URL of the lock, or of the barrier.
    pub(crate) url: String,
    /// The URL stands in the arguments of the process, where other users can read it.
    pub(crate) is_in_arguments: bool,
    /// `--name`
    pub(crate) name: Option<String>,
    /// `--lock-name`
    pub(crate) lock_name: Option<String>,
}

/// Who gets the signals that `hold` passes on.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum SignalReceivers {
    All,
    Command,
}
