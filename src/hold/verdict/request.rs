//! The protocol-independent description of a request that the job (the user's command) sends through `fencegate hold`.
//! `hold` keeps it until the response has come. It says whether the request writes, and has a hash by which `--strict`
//! recognises that the job has sent a failed write again.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::base::Moment;

#[derive(Clone, Debug)]
pub(in crate::hold) struct JobRequest {
    /// A description for messages, as `PUT /a/b`. It has nothing secret.
    pub(in crate::hold) what: String,
    /// If true, a refusal for the token fails the job, also without `--strict`. This is coarser than `effect`.
    pub(in crate::hold) is_write: bool,
    pub(in crate::hold) effect: RequestEffect,
    pub(in crate::hold) target: Option<JobRequestTarget>,
    /// The gate has said that the request needs no token. So its success is no evidence for `--strict`, and can make up
    /// only for a failure of the same request.
    pub(in crate::hold) is_exempt: bool,
    /// The gate has said that the request only reads, whatever `effect` is.
    pub(in crate::hold) is_read: bool,
}

/// A request that waits for its response.
#[derive(Clone, Debug)]
pub(in crate::hold) struct SentRequest {
    pub(in crate::hold) request: JobRequest,
    pub(in crate::hold) at: Moment,
}

/// How `--strict` counts a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::hold) enum RequestEffect {
    /// Its success is no evidence that the store was reached, and its failure doesn't count.
    None,
    /// A setup request, such as a login or a `BEGIN`. If it fails, the client may give up a write that `hold`
    /// never sees.
    SetupRequest,
    Read,
    Write(WriteFingerprint),
    /// The request may or may not write. Its failure counts as that of a write. Its success can make up only for a
    /// failure of the same request.
    Unknown(WriteFingerprint),
    /// A blocking write that waits for data, such as `BLPOP`. An idle worker always has one without a response.
    Pop(WriteFingerprint),
    /// A write that changes nothing if its folder or bucket exists.
    NewFolder(WriteFingerprint),
}

/// A hash that stays the same if a client sends a write again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(in crate::hold) struct WriteFingerprint(pub(super) u64);

/// The path, key or database that a request goes to. Only the gate knows which resource that is.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub(in crate::hold) struct JobRequestTarget {
    pub(in crate::hold) name: String,
    /// The `Host` of an HTTP request.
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
    /// The fingerprint, if the effect is any kind of write.
    pub(in crate::hold) fn fingerprint(self) -> Option<WriteFingerprint> {
        match self {
            RequestEffect::Write(own)
            | RequestEffect::Unknown(own)
            | RequestEffect::Pop(own)
            | RequestEffect::NewFolder(own) => Some(own),
            RequestEffect::None | RequestEffect::SetupRequest | RequestEffect::Read => None,
        }
    }

    /// The combined effect of a request that has both parts. The first write's fingerprint stands for all.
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

    /// Hashes the first 1024 bytes, because only the start of a long message is always buffered.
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
