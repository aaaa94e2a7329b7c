//! The JSON field `raiser` in the etcd values that hold a resource's highest token: its *mark*, and a *pending change*
//! of the mark. The field tells operators where the token came from: which client, at which gate, and when. Older
//! versions of the gate ignore it.
//!
//! Every gate replaces a value as a whole. So the field always belongs to the token beside it, and a gate that doesn't
//! know the field drops it with its next write.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::marks::ledger::{Mark, RaiseRecord};
use crate::observe::events::{LastRaise, RaiseSource};
use crate::observe::statement::{ClientStatement, sanitize_for_display};

#[derive(Serialize, Deserialize)]
pub(super) struct RaiserValue {
    /// A client's address, `operator`, or `watch` (the gate itself, after the lock service has shown a holder gone).
    by: String,
    at_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    gate: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    login: Option<Box<str>>,
    /// The name that the client has given for itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    says: Option<Box<str>>,
    /// The lock that the client claims to hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    says_lock: Option<Box<str>>,
}

impl RaiserValue {
    pub(super) fn of(record: &RaiseRecord) -> RaiserValue {
        let statement = record.statement.as_deref();
        RaiserValue {
            by: record.raise.by.to_string(),
            at_ms: record.raise.at_ms,
            gate: record.gate.as_deref().map(str::to_owned),
            login: statement.and_then(|statement| statement.login.clone()),
            says: statement.and_then(|statement| statement.holder.clone()),
            says_lock: statement.and_then(|statement| statement.lock.clone()),
        }
    }

    /// The record for the token of this mark. `None` if `by` is of a kind that this version doesn't know.
    pub(super) fn record(&self, mark: Mark) -> Option<RaiseRecord> {
        let by = match &*self.by {
            "operator" => RaiseSource::Operator,
            "watch" => RaiseSource::Watch,
            address => RaiseSource::Client(address.parse().ok()?),
        };
        let [says, says_lock, login] =
            [&self.says, &self.says_lock, &self.login].map(|text| text.as_deref().unwrap_or_default());
        Some(RaiseRecord {
            token: mark.token,
            format: mark.format,
            raise: LastRaise {
                by,
                at_ms: self.at_ms,
            },
            gate: self.gate.as_deref().and_then(sanitize_for_display).map(Arc::from),
            statement: ClientStatement::of(says, says_lock, login),
        })
    }
}
