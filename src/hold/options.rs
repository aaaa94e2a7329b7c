//! The options of `fencegate hold`, from the command line or from the file given with `-f`. Nothing is checked yet.

use std::ffi::OsString;
use std::time::Duration;

/// The unchecked options. `cli/job/definition.rs` has the help text of each.
pub(crate) struct HoldOptions {
    /// The locks. There is at least one.
    pub(crate) locks: Vec<LockSpec>,
    pub(crate) no_lock_name: bool,
    /// `--lease`
    pub(crate) uses_leases: bool,
    /// `--identity`. If it is set, `hold` follows an election, which is the only entry of `locks`.
    pub(crate) identity: Option<String>,
    /// The number of parties, if the "lock" is a barrier.
    pub(crate) parties: Option<usize>,
    /// `--try`
    pub(crate) once: bool,
    /// `--if-busy skip`. It implies `once`.
    pub(crate) skips_if_busy: bool,
    pub(crate) wait: Option<Duration>,
    pub(crate) at_least: Option<Duration>,
    pub(crate) at_most: Option<Duration>,
    /// `--signals`
    pub(crate) receivers: SignalReceivers,
    pub(crate) ttl: Duration,
    /// The most to which the ttl of an `exec:` lock grows if its command is slow.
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
    /// Whether the URL was given on the command line, where other users can read it.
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
