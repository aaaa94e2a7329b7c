//! The values that `fencegate hold` adds for the gate to the requests of its job (the user's command): the fencing
//! token, the name of its lock, and a description of the holder. With several locks, a list of names and tokens
//! replaces the first two.
//!
//! The texts are the same in every protocol. They have no white space, quote or backslash, so no protocol has to
//! escape them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use percent_encoding::{AsciiSet, percent_encode};

use super::HoldOptions;
use crate::base::percent;
use crate::decide::rules::BY_LOCK;
use crate::locks::LockToken;

/// The tokens of the held locks and the description of their holder, encoded as they are sent to a gate.
#[derive(Debug)]
pub(super) struct PresentedTokens {
    token: String,
    name: Option<String>,
    list: Option<String>,
    holder: String,
}

/// One acquired lock, with its token.
#[derive(Clone, Debug)]
pub(super) struct HeldLock {
    /// The name by which a gate knows the lock. It can be `None` only if the job has a single lock.
    pub(super) name: Option<String>,
    pub(super) token: LockToken,
}

impl PresentedTokens {
    pub(super) fn new(locks: &[HeldLock], options: &HoldOptions) -> PresentedTokens {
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
            token,
            name,
            list,
            holder: holder(&options.command[0]),
        }
    }

    /// Presents the token 1, without any acquired lock.
    pub(super) fn with_dummy_token(lock: Option<&str>, program: &OsStr) -> PresentedTokens {
        PresentedTokens {
            token: "1".into(),
            name: lock.map(|name| encoded(name.as_bytes())),
            list: None,
            holder: holder(program),
        }
    }

    /// The text for the token's usual field: the token of a single lock, or `by-lock` if there are several.
    pub(super) fn token(&self) -> &str {
        &self.token
    }

    /// The token of a single lock, or the list of several, for messages.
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

    /// The words that follow the token in the Redis command `FENCE`, and in the first line of plain TCP.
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
}

/// Whether the text has the form of [`PresentedTokens::holder`].
pub(super) fn is_holder_description(text: &str) -> bool {
    let keys = text
        .split(',')
        .map(|part| part.split('=').next().unwrap_or_default());
    keys.take(3).eq(["host", "pid", "program"])
}

/// Describes this process as `host=HOST,pid=PID,program=NAME`. `program` is the command without its arguments.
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
/// The job's environment variables for the token, the lock's name, and the list of tokens.
pub(super) const VARIABLES: [&str; 3] = ["FENCING_TOKEN", "FENCING_LOCK", "FENCING_TOKENS"];
