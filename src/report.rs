//! The report in which a gate says what it would do with a write: whether it would fence it, on which resources,
//! and what a new holder would wait for.
//!
//! The commands `hold` and `verify` query a gate for this report. It is JSON, and the two sides may have different
//! versions. `wire/report.rs` says how each protocol carries it.
//!
//! A resource's *mark* is its highest stored token. *Proof* is the store's confirmation that an older holder's session
//! has ended, so that its writes can no longer take effect.

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::base::percent;
pub(crate) use crate::wire::refusal::{GateRefusal, RefusalKind};
use crate::wire::report::FencingStatus;

/// What a gate would do with a write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GateReport {
    #[serde(with = "FencingWord")]
    pub(crate) fencing: FencingStatus,
    /// `REASON: DETAIL`, if the write is refused whatever its token is.
    pub(crate) refusal: Option<String>,
    /// If no rule matches: the nearest rule, and why it doesn't match.
    pub(crate) nearest: Option<String>,
    /// The resources whose marks the write's token would raise.
    pub(crate) resources: Vec<ReportedResource>,
    /// Some rule of the listener enforces a fence.
    pub(crate) has_fences: bool,
    pub(crate) is_standby: bool,
    /// The [`server_id`] of each server behind the listener.
    pub(crate) servers: Vec<String>,
    /// The listener's configuration has the key `s3`.
    pub(crate) knows_s3: bool,
    /// The listener relies on the store to drop an upload that the gate breaks off.
    pub(crate) cuts_uploads: bool,
    /// Whether the gate could end the client's session at the store. It is only set if the query has asked for this.
    pub(crate) proof: Option<ProofStatus>,
    /// The kinds of the listener's `clients`. Empty if it checks no login.
    pub(crate) logins: Vec<LoginKind>,
    /// What a new holder of the write's resources waits for at this moment.
    pub(crate) wait: Option<ReportedWait>,
    /// Set if the write's rule has `scope: transaction`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) per_transaction: Option<PerTransaction>,
    /// The gate's user for S3 [has a copy of the job's rights](is_copied_user).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_copied_user: bool,
    /// The HTTP requests that may count as writes despite their method.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) writing_reads: Vec<WritingRead>,
}

/// HTTP requests that the rules may treat as writes, although their method usually only reads.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct WritingRead {
    pub(crate) method: String,
    /// The prefix of their paths, not percent-encoded.
    pub(crate) path_start: String,
}

impl WritingRead {
    /// Whether a request is one of these. Letter case is ignored, because the rule may ignore it. A path that can't be
    /// decoded counts too.
    pub(crate) fn includes(&self, method: &str, encoded_path: &str) -> bool {
        let start = self.path_start.to_lowercase();
        let begins_so = |path: Vec<u8>| String::from_utf8_lossy(&path).to_lowercase().starts_with(&start);
        self.method == method && percent::decoded(encoded_path).is_none_or(begins_so)
    }
}

/// What a rule with `scope: transaction` requires from each transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PerTransaction {
    pub(crate) passes_without_token: bool,
    /// The database's settings or variables from which the rule reads tokens.
    pub(crate) token_names: Vec<String>,
    /// The settings or variables in which the client names a resource.
    pub(crate) resource_names: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ReportedWait {
    OlderWrites,
    OldSession,
    /// The gate's previous run has not stopped cleanly.
    EarlierRun,
    OtherGates,
    /// The new mark isn't durable yet.
    Marks,
    /// A cause that only a later version knows.
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LoginKind {
    Password,
    Bearer,
    S3,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ReportedResource {
    pub(crate) name: String,
    /// The lock that guards the resource, if the gate knows one.
    pub(crate) lock: Option<String>,
    pub(crate) passes_without_token: bool,
    /// The mark's order of magnitude (its decimal logarithm, rounded down), if this gate has seen a token.
    pub(crate) magnitude: Option<u32>,
}

/// Whether the gate could end the querying client's session at the store. Each variant has the reason.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ProofStatus {
    Works(String),
    Fails(String),
    /// The gate uses no proof here, whatever its rights are. It waits for a fixed time instead.
    Unused(String),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "FencingStatus", rename_all = "kebab-case")]
enum FencingWord {
    Ok,
    Exempt,
    Unmatched,
    Observed,
    Unread,
}

impl GateReport {
    /// Removes what the report reveals about the marks. A client that has not logged in must not see that.
    pub(crate) fn hide_marks(&mut self) {
        for resource in &mut self.resources {
            resource.magnitude = None;
        }
    }

    /// Encodes the report as one word of ASCII, so that every protocol can carry it.
    pub(crate) fn text(&self) -> String {
        let json = serde_json::to_string(self).expect("texts and flags can be written");
        format!("{START}{}", percent::encoded(&json))
    }

    pub(crate) fn read(text: &str) -> Option<GateReport> {
        serde_json::from_slice(&percent::decoded(text.strip_prefix(START)?)?).ok()
    }
}

/// A hash of `HOST:PORT`. A client can recognise an address that it knows, but the report reveals no address.
pub(crate) fn server_id(address: &str) -> String {
    let hash = digest(&SHA256, address.to_ascii_lowercase().as_bytes());
    hash.as_ref()[..8]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Whether this is the access key of a MinIO user that the lock-down of 0.7.0 or 0.8.0 has made, with a copy of the job's
/// rights. Such a user stays at the store until an operator removes it.
pub(crate) fn is_copied_user(access_key: &str) -> bool {
    let id = access_key.strip_prefix("fencegate-");
    id.is_some_and(|id| id.len() == 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// The prefix of an encoded report.
const START: &str = "fencegate-report:";
