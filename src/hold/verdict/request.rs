//! What `hold` keeps of a request until its answer has come.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::base::Moment;

#[derive(Clone, Debug)]
pub(in crate::hold) struct JobRequest {
    /// For messages, as `PUT /a/b`. It has nothing secret.
    pub(in crate::hold) what: String,
    /// A refusal for its token fails the job, also without `--strict`. This is coarser than `effect`.
    pub(in crate::hold) is_write: bool,
    pub(in crate::hold) effect: RequestEffect,
    pub(in crate::hold) target: Option<JobRequestTarget>,
    /// The gate has said that it needs no fence. So its success is no evidence, and repeats only itself.
    pub(in crate::hold) is_exempt: bool,
    /// The gate has said that it only reads, whatever `effect` is.
    pub(in crate::hold) is_read: bool,
}

/// A request that waits for its answer.
#[derive(Clone, Debug)]
pub(in crate::hold) struct SentRequest {
    pub(in crate::hold) request: JobRequest,
    pub(in crate::hold) at: Moment,
}

/// What a request means for `--strict`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::hold) enum RequestEffect {
    /// It is no evidence, and its failure doesn't count.
    None,
    /// A login, a `BEGIN` or the like. If it fails, the client may give up a write that `hold` never sees.
    SetupRequest,
    Read,
    Write(WriteFingerprint),
    /// It can't be read for sure. If it fails, it counts as a write. If it succeeds, it repeats only itself.
    Unknown(WriteFingerprint),
    /// A write that waits for data. An idle worker always has one without an answer.
    Pop(WriteFingerprint),
    /// A write that changes nothing if its folder or bucket exists.
    NewFolder(WriteFingerprint),
}

/// Stays the same if a client sends a write again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(in crate::hold) struct WriteFingerprint(pub(super) u64);

/// A path, a key or a database. Only the gate knows its resource.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub(in crate::hold) struct JobRequestTarget {
    pub(in crate::hold) name: String,
    /// For HTTP.
    pub(in crate::hold) host: Option<String>,
}

impl JobRequest {
    pub(in crate::hold) fn new(what: String, is_write: bool) -> JobRequest {
        JobRequest {
            what,
            is_write,
            effect: RequestEffect::None,
            target: None,
            is_exempt: false,
            is_read: false,
        }
    }

    pub(in crate::hold) fn setup_request(what: &str) -> JobRequest {
        JobRequest::new(what.into(), false).with(RequestEffect::SetupRequest, None)
    }

    pub(in crate::hold) fn with(self, effect: RequestEffect, target: Option<JobRequestTarget>) -> JobRequest {
        JobRequest {
            effect,
            target,
            ..self
        }
    }
}

impl RequestEffect {
    /// `Some` for each kind of write.
    pub(in crate::hold) fn fingerprint(self) -> Option<WriteFingerprint> {
        match self {
            RequestEffect::Write(own)
            | RequestEffect::Unknown(own)
            | RequestEffect::Pop(own)
            | RequestEffect::NewFolder(own) => Some(own),
            RequestEffect::None | RequestEffect::SetupRequest | RequestEffect::Read => None,
        }
    }

    /// The effect of a request with both parts. The first write stands for all.
    pub(in crate::hold) fn and(self, next: RequestEffect) -> RequestEffect {
        match (self, next) {
            (_, RequestEffect::None) | (RequestEffect::Read, RequestEffect::SetupRequest) => self,
            (RequestEffect::Unknown(own), RequestEffect::Write(_)) => RequestEffect::Write(own),
            _ if self.fingerprint().is_some() => self,
            _ => next,
        }
    }
}

impl WriteFingerprint {
    pub(in crate::hold) fn of(parts: impl Hash) -> WriteFingerprint {
        let mut hasher = DefaultHasher::new();
        parts.hash(&mut hasher);
        WriteFingerprint(hasher.finish())
    }

    /// Only the start of a long message is always at hand.
    pub(in crate::hold) fn of_start(bytes: &[u8]) -> WriteFingerprint {
        WriteFingerprint::of(&bytes[..bytes.len().min(1024)])
    }
}

impl JobRequestTarget {
    pub(in crate::hold) fn named(name: &[u8]) -> JobRequestTarget {
        JobRequestTarget {
            name: String::from_utf8_lossy(&name[..name.len().min(1024)]).into_owned(),
            host: None,
        }
    }
}
