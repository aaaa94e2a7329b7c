//! The messages of the log lines that `fencegate fences history` reads. Logs are kept for a long time: if a
//! text here changes, add the earlier one to `cli/fences/history/legacy.rs`.
//!
//! A *mark* is a resource's highest stored token. The *owner* is the instance that may admit writes.

/// A higher mark is durable.
pub(crate) const RAISED: &str = "raised: a new holder has taken over";
/// A higher mark is durable, because a lock service said that the holder is gone.
pub(crate) const SHUT_OUT: &str = "raised: the holder has lost its lock";
/// The number of raises (changes to a higher mark) that have no line of their own.
pub(crate) const RAISED_AGAIN: &str =
    "raised again and again: log.max_raises_per_second leaves these raises out";
/// An operator's change of a mark is durable.
pub(crate) const RESET: &str = "an operator has reset a fence";
/// One refusal.
pub(crate) const REFUSED: &str = "refused";
/// The number of refusals that have no line of their own.
pub(crate) const REFUSED_AGAIN: &str = "refused again and again";
/// [`REFUSED`] under `mode: observe`.
pub(crate) const OBSERVED: &str = "observed: would be refused";
/// [`REFUSED_AGAIN`] under `mode: observe`.
pub(crate) const OBSERVED_AGAIN: &str = "observed: would be refused again and again";
/// The backend has failed.
pub(crate) const RESPONSE_LOST: &str = "the store's answer is lost";
/// The process has started.
pub(crate) const READY: &str = "ready";
/// The process ends, and none of its writes can still take effect.
pub(crate) const STOPPED: &str = "stopped cleanly";
/// A new configuration is in use.
pub const RELOADED: &str = "the configuration was read again: new requests use it";
/// A new configuration is wrong.
pub(crate) const NOT_RELOADED: &str = "the new configuration is refused: the earlier one stays in use";
/// A term of ownership begins.
pub(crate) const ELECTED: &str = "this instance is the owner now";
/// A term of ownership begins after a crash, so higher tokens wait until the old writes can no longer take effect.
pub(crate) const ELECTED_AFTER_CRASH: &str = "this instance is the owner now; the owner before did not stop cleanly: raises wait until its last writes can no longer take effect";
/// The lease was not renewed in time.
pub const LEASE_EXPIRED: &str =
    "this instance may no longer be the owner: all connections to the stores are reset";
/// The lease was renewed after all.
pub(crate) const REGAINED: &str = "this instance is still the owner, and goes on";
/// A term of ownership ends.
pub(crate) const STANDBY: &str = "this instance is no longer the owner: it is on standby";
/// The process starts after a crash, so higher tokens wait as for [`ELECTED_AFTER_CRASH`].
pub(crate) const STARTED_AFTER_CRASH: &str =
    "the earlier run did not stop cleanly: raises wait until its last writes can no longer take effect";
/// The first gate after `fencegate store create` waits in the same way as after a crash.
pub(crate) const STARTED_AFTER_LOSS: &str =
    "these marks replace lost ones: raises wait until earlier writes can no longer take effect";
/// The process has begun without any mark.
pub(crate) const NEW_STORE: &str =
    "the gate has no marks yet: this is only safe if its stores were never fenced before";
/// Lines were dropped before this one.
pub(crate) const DROPPED: &str =
    "log lines are missing: the log could not be written fast enough, or not at all";
/// Lines are left out after this one.
pub(crate) const QUIET: &str =
    "log.level hides raises and refusals: `fencegate fences history` needs the level info";
