//! What `hold` keeps of a request until its answer has come.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::base::Moment;

#[derive(Clone, Debug)]
pub(in crate::hold) struct Request {
    /// For messages, as `PUT /a/b`. It has nothing secret.
    pub(in crate::hold) what: String,
    /// A refusal for its token fails the job, also without `--strict`. This is coarser than `effect`.
    pub(in crate::hold) is_write: bool,
    pub(in crate::hold) effect: Effect,
    pub(in crate::hold) target: Option<Target>,
    /// The gate has said that it needs no fence. So its success is no evidence, and repeats only itself.
    pub(in crate::hold) is_exempt: bool,
    /// The gate has said that it only reads, whatever `effect` is.
    pub(in crate::hold) is_read: bool,
}

/// A request that waits for its answer.
#[derive(Clone, Debug)]
pub(in crate::hold) struct Sent {
    pub(in crate::hold) request: Request,
    pub(in crate::hold) at: Moment,
}

/// What a request means for `--strict`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::hold) enum Effect {
    /// It is no evidence, and its failure doesn't count.
    None,
    /// A login, a `BEGIN` or the like. If it fails, the client may give up a write that `hold` never sees.
    Prelude,
    Read,
    Write(Fingerprint),
    /// It can't be read for sure. If it fails, it counts as a write. If it succeeds, it repeats only itself.
    Unknown(Fingerprint),
    /// A write that waits for data. An idle worker always has one without an answer.
    Pop(Fingerprint),
    /// A write that changes nothing if its folder or bucket exists.
    NewFolder(Fingerprint),
}

/// Stays the same if a client sends a write again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(in crate::hold) struct Fingerprint(pub(super) u64);

/// A path, a key or a database. Only the gate knows its resource.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub(in crate::hold) struct Target {
    pub(in crate::hold) name: String,
    /// For HTTP.
    pub(in crate::hold) host: Option<String>,
}

impl Request {
    pub(in crate::hold) fn new(what: String, is_write: bool) -> Request {
        Request {
            what,
            is_write,
            effect: Effect::None,
            target: None,
            is_exempt: false,
            is_read: false,
        }
    }

    pub(in crate::hold) fn prelude(what: &str) -> Request {
        Request::new(what.into(), false).with(Effect::Prelude, None)
    }

    pub(in crate::hold) fn with(self, effect: Effect, target: Option<Target>) -> Request {
        Request {
            effect,
            target,
            ..self
        }
    }
}

impl Effect {
    /// `Some` for each kind of write.
    pub(in crate::hold) fn fingerprint(self) -> Option<Fingerprint> {
        match self {
            Effect::Write(own) | Effect::Unknown(own) | Effect::Pop(own) | Effect::NewFolder(own) => {
                Some(own)
            }
            Effect::None | Effect::Prelude | Effect::Read => None,
        }
    }

    /// The effect of a request with both parts. The first write stands for all.
    pub(in crate::hold) fn and(self, next: Effect) -> Effect {
        match (self, next) {
            (_, Effect::None) | (Effect::Read, Effect::Prelude) => self,
            (Effect::Unknown(own), Effect::Write(_)) => Effect::Write(own),
            _ if self.fingerprint().is_some() => self,
            _ => next,
        }
    }
}

impl Fingerprint {
    pub(in crate::hold) fn of(parts: impl Hash) -> Fingerprint {
        let mut hasher = DefaultHasher::new();
        parts.hash(&mut hasher);
        Fingerprint(hasher.finish())
    }

    /// Only the start of a long message is always at hand.
    pub(in crate::hold) fn of_start(bytes: &[u8]) -> Fingerprint {
        Fingerprint::of(&bytes[..bytes.len().min(1024)])
    }
}

impl Target {
    pub(in crate::hold) fn named(name: &[u8]) -> Target {
        Target {
            name: String::from_utf8_lossy(&name[..name.len().min(1024)]).into_owned(),
            host: None,
        }
    }
}
