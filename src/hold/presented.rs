//! All that `hold` presents to a gate, and its texts on the wire. They are the same in every protocol, and have
//! no white space, quote or backslash.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use percent_encoding::{AsciiSet, percent_encode};

use super::HoldOptions;
use crate::base::percent;
use crate::decide::rules::BY_LOCK;
use crate::locks::LockToken;

/// The locks that `hold` has, and who has them.
#[derive(Debug)]
pub(super) struct PresentedTokens {
    token: String,
    name: Option<String>,
    list: Option<String>,
    holder: String,
    is_name_asked_for: bool,
}

/// One lock that `hold` has.
#[derive(Clone, Debug)]
pub(super) struct HeldLock {
    /// The name by which a gate knows the lock. Only a single lock can lack it.
    pub(super) name: Option<String>,
    pub(super) token: LockToken,
}

impl PresentedTokens {
    pub(super) fn new(locks: &[HeldLock], options: &HoldOptions) -> PresentedTokens {
        let has_lock_name = options.locks.iter().any(|lock| lock.lock_name.is_some());
        let name_of = |lock: &HeldLock| lock.name.as_ref().map(|name| encoded(name.as_bytes()));
        let (token, name, list) = match locks {
            [one] => (one.token.to_string(), name_of(one), None),
            several => {
                let entry = |lock: &HeldLock| Some(format!("{}={}", name_of(lock)?, lock.token));
                let entries: Vec<String> = several.iter().filter_map(entry).collect();
                (BY_LOCK.to_owned(), None, Some(entries.join(",")))
            }
        };
        PresentedTokens {
            is_name_asked_for: list.is_some() || has_lock_name && name.is_some(),
            token,
            name,
            list,
            holder: holder(&options.command[0]),
        }
    }

    /// The lowest token of a lock that nobody has taken.
    pub(super) fn made_up(lock: Option<&str>, program: &OsStr) -> PresentedTokens {
        PresentedTokens {
            token: "1".into(),
            name: lock.map(|name| encoded(name.as_bytes())),
            list: None,
            holder: holder(program),
            is_name_asked_for: false,
        }
    }

    /// What stands in the token's usual place: the number of a single lock, else `by-lock`.
    pub(super) fn token(&self) -> &str {
        &self.token
    }

    /// The number of a single lock, or the list.
    pub(super) fn shown(&self) -> &str {
        self.list().unwrap_or(self.token())
    }

    /// The encoded name of a single lock, if it has one.
    pub(super) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// `NAME=TOKEN,NAME=TOKEN`, if there are several locks.
    pub(super) fn list(&self) -> Option<&str> {
        self.list.as_deref()
    }

    /// `host=HOST,pid=PID,program=NAME`
    pub(super) fn holder(&self) -> &str {
        &self.holder
    }

    /// The values of [`VARIABLES`].
    pub(super) fn values(&self) -> [Option<String>; 3] {
        [Some(self.token.clone()), self.name.clone(), self.list.clone()]
    }

    /// The words behind the token, in the command `FENCE` and in the first line of plain TCP.
    pub(super) fn labels(&self) -> String {
        let labels = [
            ("LOCK", self.name()),
            ("TOKENS", self.list()),
            ("HOLDER", Some(self.holder())),
        ];
        let words = labels
            .into_iter()
            .filter_map(|(keyword, value)| Some(format!("{keyword} {}", value?)));
        words.collect::<Vec<_>>().join(" ")
    }

    /// Whether the user has given `--lock-name` or several locks. Only then are names sent in a protocol in
    /// which an older gate would refuse them.
    pub(super) fn is_name_asked_for(&self) -> bool {
        self.is_name_asked_for
    }
}

/// Whether the text has the form of [`PresentedTokens::holder`].
pub(super) fn is_holder(text: &str) -> bool {
    let keys = text
        .split(',')
        .map(|part| part.split('=').next().unwrap_or_default());
    keys.take(3).eq(["host", "pid", "program"])
}

/// `program` is the command without its arguments.
pub(super) fn holder(program: &OsStr) -> String {
    let host = std::fs::read("/proc/sys/kernel/hostname").unwrap_or_default();
    let program = Path::new(program).file_name().unwrap_or(program);
    format!(
        "host={},pid={},program={}",
        encoded(host.trim_ascii()),
        std::process::id(),
        encoded(program.as_bytes())
    )
}

pub(super) fn encoded(bytes: &[u8]) -> String {
    const ENCODED: &AsciiSet = &percent::ENCODED.remove(b'/').remove(b':').remove(b'@');
    percent_encode(bytes, ENCODED).collect()
}

pub(super) const NAME_FIELD: &str = "Fencing-Lock";
pub(super) const LIST_FIELD: &str = "Fencing-Tokens";
pub(super) const HOLDER_FIELD: &str = "Fencing-Holder";
/// The job's variables for the token, the name and the list.
pub(super) const VARIABLES: [&str; 3] = ["FENCING_TOKEN", "FENCING_LOCK", "FENCING_TOKENS"];
