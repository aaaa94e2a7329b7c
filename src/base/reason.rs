//! All reasons for which the gate refuses a request or fails to answer it. Clients see the reason as a fixed word,
//! such as `stale-token`, and a free text, the *detail*. Several reasons refer to a resource's *mark*, which is the
//! highest token that the gate has stored for it.
//!
//! Match on [`Reason`] without a catch-all, so that a new reason gets its status, its metric and its reply in each
//! protocol.

/// The start of the detail of `stale-token` if the mark is above the tokens that the lock service issues now.
/// `fencegate hold` and the admin page search for these words.
pub(crate) const TOKENS_WENT_BACK_DETAIL: &str = "tokens went back in the lock service";
/// The start of the detail of `upstream-failed` if the gate has stopped a statement for a temporary cause. `hold`
/// searches for these words.
pub(crate) const INTERRUPTED_DETAIL: &str =
    "the gate has interrupted the statement, and a part of it may be committed";

/// Why a request was refused or has failed. Over HTTP, this is the value of the header field `Fencegate-Reason`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Reason {
    /// The token is lower than the resource's mark.
    StaleToken,
    /// The rule asks for a token, and the request has none.
    MissingToken,
    /// The request's token is not written in the rule's format.
    MalformedToken,
    /// The backend could read the path differently than the gate.
    AmbiguousPath,
    /// A header field asks the backend to use another method.
    MethodOverride,
    /// The request is not well-formed HTTP, or was not sent in time.
    BadRequest,
    /// The token is higher than the mark by more than the rule's `max_step`.
    StepTooLarge,
    /// The lock service says that the token is not the present holder's.
    UnknownToken,
    /// No rule matches this write.
    UnmatchedWrite,
    /// This client may not present tokens here.
    NotAllowed,
    /// The request asks for an upgrade, and an upgraded connection can't be fenced.
    UpgradeRefused,
    /// Older writes had not ended within `drain_timeout`, or the wait after a crash is not over.
    Draining,
    /// The mark could not be made durable.
    StoreUnavailable,
    /// This instance is not the active gate for these marks, so it may not admit writes.
    NotOwner,
    /// Too many requests are waiting.
    Overloaded,
    /// The gate could not connect to the backend; nothing was sent.
    UpstreamUnreachable,
    /// At least a part of the request was sent, and the response was lost.
    UpstreamFailed,
    /// The backend did not answer in time.
    UpstreamTimeout,
    /// A write only has tokens of other locks than the one that guards its resource.
    WrongLock,
}

impl Reason {
    /// Whether clients retry after this reason. The gate may give such a reason only if the request had no effect.
    pub(crate) fn invites_retry(self) -> bool {
        match self {
            Reason::Draining
            | Reason::StoreUnavailable
            | Reason::NotOwner
            | Reason::Overloaded
            | Reason::UpstreamUnreachable => true,
            Reason::StaleToken
            | Reason::MissingToken
            | Reason::MalformedToken
            | Reason::AmbiguousPath
            | Reason::MethodOverride
            | Reason::BadRequest
            | Reason::StepTooLarge
            | Reason::UnknownToken
            | Reason::UnmatchedWrite
            | Reason::NotAllowed
            | Reason::UpgradeRefused
            | Reason::UpstreamFailed
            | Reason::UpstreamTimeout
            | Reason::WrongLock => false,
        }
    }

    /// Whether a correct client can get this reason just by hitting a configured limit. Only the detail names the limit.
    pub(crate) fn may_be_a_limit(self) -> bool {
        matches!(
            self,
            Reason::BadRequest | Reason::Overloaded | Reason::UpstreamTimeout
        )
    }

    /// The word on the wire, as in `Fencegate-Reason`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::StaleToken => "stale-token",
            Reason::MissingToken => "missing-token",
            Reason::MalformedToken => "malformed-token",
            Reason::AmbiguousPath => "ambiguous-path",
            Reason::MethodOverride => "method-override",
            Reason::BadRequest => "bad-request",
            Reason::StepTooLarge => "step-too-large",
            Reason::UnmatchedWrite => "unmatched-write",
            Reason::UnknownToken => "unknown-token",
            Reason::NotAllowed => "not-allowed",
            Reason::UpgradeRefused => "upgrade-refused",
            Reason::Draining => "draining",
            Reason::StoreUnavailable => "store-unavailable",
            Reason::NotOwner => "not-owner",
            Reason::Overloaded => "overloaded",
            Reason::UpstreamUnreachable => "upstream-unreachable",
            Reason::UpstreamFailed => "upstream-failed",
            Reason::UpstreamTimeout => "upstream-timeout",
            Reason::WrongLock => "wrong-lock",
        }
    }
}
