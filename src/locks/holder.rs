//! Who has a lock, as far as its service can tell. It is for people: no decision depends on it.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Number;
use crate::base::clock::wall_ms;
use crate::base::time::rfc3339;

/// The present holder of a lock. A holder of another program may have none of these.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Holder {
    pub(crate) token: Option<Number>,
    pub(crate) process: Option<Process>,
    pub(crate) start: Option<Start>,
    /// What the service calls the holder, such as the number of a database's session.
    pub(crate) label: Option<String>,
    /// The holder has stopped renewing, but the service keeps its name until the next one comes.
    pub(crate) seems_abandoned: bool,
}

/// A process of `hold`. Another machine has written the host's name, so escape it before you show it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) host: String,
    pub(crate) pid: u32,
}

/// A time in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Start {
    Took(u64),
    /// A queue knows only when the holder has joined it.
    Asked(u64),
}

impl Holder {
    /// The holder whose key has this value. The value of another program stays unread, since it may be secret.
    pub(super) fn of_note(token: Option<Number>, note: &[u8], start: fn(u64) -> Start) -> Holder {
        let words: Vec<&str> = str::from_utf8(note).unwrap_or_default().split(' ').collect();
        let (process, time) = match words[..] {
            [host, pid] => (Process::read(host, pid), None),
            [host, pid, time] => (Process::read(host, pid), milliseconds(time)),
            _ => (None, None),
        };
        Holder {
            token,
            start: time.filter(|_| process.is_some()).map(start),
            process,
            ..Holder::default()
        }
    }
}

impl Process {
    pub(super) fn own() -> Process {
        let host = std::fs::read("/proc/sys/kernel/hostname").unwrap_or_default();
        Process {
            host: String::from_utf8_lossy(&host).trim().to_owned(),
            pid: std::process::id(),
        }
    }

    pub(super) fn read(host: &str, pid: &str) -> Option<Process> {
        Some(Process {
            host: host.to_owned(),
            pid: pid.parse().ok()?,
        })
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, process {}", self.host, self.pid)
    }
}

/// `HOST PID` of this process.
pub(super) fn owner() -> String {
    let Process { host, pid } = Process::own();
    format!("{host} {pid}")
}

/// `HOST PID TIME`, for a service that keeps no times itself. [`Holder::of_note`] reads it.
pub(super) fn own_note() -> String {
    format!("{} {}", owner(), rfc3339(wall_ms()))
}

/// Reads a time of RFC 3339.
pub(super) fn milliseconds(time: &str) -> Option<u64> {
    let time = chrono::DateTime::parse_from_rfc3339(time).ok()?;
    time.timestamp_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::{Holder, Process, Start, own_note, owner};

    #[test]
    fn only_a_note_of_hold_names_a_process() {
        let read = |note: &str| Holder::of_note(None, note.as_bytes(), Start::Took);
        assert_eq!(read(&own_note()).process, Some(Process::own()));
        assert_eq!(read(&owner()).process, Some(Process::own()));
        assert_eq!(read("a 7 1970-01-01T00:00:02Z").start, Some(Start::Took(2000)));
        for other in ["", "secret", "a secret", "a b 1970-01-01T00:00:02Z", "a 7 b c"] {
            assert_eq!(read(other), Holder::default(), "{other}");
        }
    }
}
