//! Describes the present holder of a lock, as far as its service knows it: token, host, process and start time.
//! The description is shown to people. No decision depends on it.

use std::fmt;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use super::LockToken;
use crate::base::clock::wall_ms;
use crate::base::time::{parse_rfc3339, rfc3339};

/// The present holder of a lock. All details may be missing if the holder is not a `fencegate hold`.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct LockHolder {
    pub(crate) token: Option<LockToken>,
    pub(crate) process: Option<HolderProcess>,
    pub(crate) start: Option<HolderSince>,
    /// The service's own name for the holder, such as the id of a database session.
    pub(crate) label: Option<String>,
    /// The holder has stopped renewing, but the service keeps the holder's name until the next holder comes.
    pub(crate) seems_abandoned: bool,
}

/// A process of `fencegate hold`. The host name may come from another machine, so escape it before you show it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct HolderProcess {
    pub(crate) host: String,
    pub(crate) pid: u32,
}

/// Since when the holder has the lock, in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HolderSince {
    Acquired(u64),
    /// When the holder joined the queue. A service with a queue doesn't know when the lock was acquired.
    Enqueued(u64),
}

impl LockHolder {
    /// Describes the holder from the value of its key, as [`own_key_value`] writes it. A value in another form is ignored,
    /// since another program may keep a secret in it.
    pub(super) fn from_key_value(
        token: Option<LockToken>,
        value: &[u8],
        start: fn(u64) -> HolderSince,
    ) -> LockHolder {
        let words: Vec<&str> = str::from_utf8(value).unwrap_or_default().split(' ').collect();
        let (process, time) = match words[..] {
            [host, pid] => (HolderProcess::read(host, pid), None),
            [host, pid, time] => (HolderProcess::read(host, pid), parse_rfc3339_ms(time)),
            _ => (None, None),
        };
        LockHolder {
            token,
            start: time.filter(|_| process.is_some()).map(start),
            process,
            ..LockHolder::default()
        }
    }
}

impl HolderProcess {
    pub(super) fn own() -> HolderProcess {
        let host = std::fs::read("/proc/sys/kernel/hostname").unwrap_or_default();
        HolderProcess {
            host: String::from_utf8_lossy(&host).trim().to_owned(),
            pid: std::process::id(),
        }
    }

    pub(super) fn read(host: &str, pid: &str) -> Option<HolderProcess> {
        Some(HolderProcess {
            host: host.to_owned(),
            pid: pid.parse().ok()?,
        })
    }
}

impl fmt::Display for HolderProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, process {}", self.host, self.pid)
    }
}

/// `HOST PID` of this process.
pub(super) fn host_and_pid() -> String {
    let HolderProcess { host, pid } = HolderProcess::own();
    format!("{host} {pid}")
}

/// The value `HOST PID TIME` that this process stores in its lock key, at a service that records no times itself.
/// [`LockHolder::from_key_value`] parses it.
pub(super) fn own_key_value() -> String {
    format!("{} {}", host_and_pid(), rfc3339(wall_ms()))
}

/// Parses a time in the format of RFC 3339 into milliseconds since 1970.
pub(super) fn parse_rfc3339_ms(time: &str) -> Option<u64> {
    let since_1970 = parse_rfc3339(time)?.duration_since(UNIX_EPOCH).ok()?;
    since_1970.as_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::{HolderProcess, HolderSince, LockHolder, host_and_pid, own_key_value};

    #[test]
    fn only_a_note_of_hold_names_a_process() {
        let read = |value: &str| LockHolder::from_key_value(None, value.as_bytes(), HolderSince::Acquired);
        assert_eq!(read(&own_key_value()).process, Some(HolderProcess::own()));
        assert_eq!(read(&host_and_pid()).process, Some(HolderProcess::own()));
        assert_eq!(
            read("a 7 1970-01-01T00:00:02Z").start,
            Some(HolderSince::Acquired(2000))
        );
        for other in ["", "secret", "a secret", "a b 1970-01-01T00:00:02Z", "a 7 b c"] {
            assert_eq!(read(other), LockHolder::default(), "{other}");
        }
    }
}
