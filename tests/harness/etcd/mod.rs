//! Real members of etcd on loopback, the gate's etcd ledger, and a forwarder that can cut off a member.

mod far;
pub mod forwarder;
pub mod instance;
pub mod member;
mod peers;
mod slow_logins;
mod snapshots;
mod users;

use std::time::Duration;

pub use far::far_away;
pub use forwarder::{Forwarder, Mode};
pub use instance::{Instance, brief, mark, raise, reset, settings};
pub use member::{Control, Etcd, Setup};
pub use slow_logins::SlowLogins;
pub use users::PASSWORD;

/// Every wait ends after this time. All steps of these tests are much faster if nothing is wrong.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Calls `look` again and again until it returns a value.
#[track_caller]
pub fn wait_for<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    super::poll::poll(what, TIMEOUT, look)
}
