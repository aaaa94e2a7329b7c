//! The etcd keys and JSON values that exist only with `store.active: all`, where several gates admit writes at once.
//! `contributing/marks.md` describes each key.
//!
//! There are the records of the gates, the sessions whose response was lost, and two kinds of keys for a resource. A
//! *usage record* says that a gate uses the resource. A *pending change* is a new mark (highest token) that waits for
//! other gates.

use std::time::Duration;

use etcd_client::{Compare, CompareOp, DeleteOptions, KeyValue, TxnOp, TxnOpResponse, TxnResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::clock::wall_ms;
use crate::base::{Token, TokenFormat};
use crate::decide::membership::{GateId, MarkLevel, PendingChange};
use crate::decide::proof::{ProbeResult, ResourceId, StoreSession, UpstreamReach};
use crate::marks::ledger::etcd::EtcdOpenError;
use crate::marks::ledger::etcd::raiser_value::RaiserValue;
use crate::marks::ledger::etcd::values::{self, FORMAT_ALL, PrefixKeys, ValueDecodeError};
use crate::marks::ledger::{Mark, RaiseRecord, ceil_millis};

// The colon keeps these keys apart from those of another gate whose `store.prefix` begins with this gate's prefix.
/// The common beginning of the keys that all gates watch.
pub(super) const WATCHED: &str = "all:";
/// Each gate's [`GateValue`].
pub(super) const GATE: &str = "all:gate/";
/// A key for each gate that exists while the gate has a lease.
pub(super) const ALIVE: &str = "all:alive/";
pub(super) const PENDING_CHANGE: &str = "all:want/";
pub(super) const LOST: &str = "all:lost/";
/// This key is written each time an operator sets a floor (the lowest valid token where marks were deleted), so that
/// the other gates' watches report the change.
pub(super) const FLOORS: &str = "all:floors";
/// Each gate's [`AboutValue`].
pub(super) const ABOUT: &str = "about:";
/// A key for each gate that orders its transactions. Deleting it stops the gate.
pub(super) const TURN: &str = "turn:";
/// The usage records.
pub(super) const USE: &str = "use:";
/// The gates' recorded sessions at the store.
pub(super) const SESSION: &str = "session:";
/// The value of a key that only has to exist.
pub(super) const EMPTY: &[u8] = br#"{"format":3}"#;

impl PrefixKeys {
    /// The key of a gate in a folder such as [`GATE`] or [`TURN`].
    pub(super) fn of_gate(&self, folder: &str, gate: GateId) -> String {
        self.at(&format!("{folder}{gate}"))
    }

    pub(super) fn pending_change(&self, name: ResourceId) -> String {
        self.at(&format!("{PENDING_CHANGE}{name}"))
    }

    /// The common beginning of all usage records of a resource.
    pub(super) fn usage_prefix(&self, name: ResourceId) -> String {
        self.at(&format!("{USE}{name}/"))
    }

    pub(super) fn usage_record(&self, name: ResourceId, gate: GateId) -> String {
        format!("{}{gate}", self.usage_prefix(name))
    }

    pub(super) fn sessions_of(&self, gate: GateId) -> String {
        self.at(&format!("{SESSION}{gate}/"))
    }

    pub(super) fn session(&self, gate: GateId, number: u64) -> String {
        format!("{}{number}", self.sessions_of(gate))
    }

    pub(super) fn lost(&self, gate: GateId, number: u64) -> String {
        format!("{}/{number}", self.of_gate(LOST, gate))
    }

    /// The gate and the number in the key of a lost session.
    pub(super) fn parse_lost_key(&self, key: &[u8]) -> Option<(GateId, u64)> {
        let (gate, number) = self.strip_folder(LOST, key)?.split_once('/')?;
        GateId::parse(gate).zip(number.parse().ok())
    }

    /// The rest of a key after `folder`. `None` if the key is not in that folder.
    pub(super) fn strip_folder<'k>(&self, folder: &str, key: &'k [u8]) -> Option<&'k str> {
        std::str::from_utf8(key).ok()?.strip_prefix(&self.at(folder))
    }

    /// The resource and the gate in the key of a usage record.
    pub(super) fn parse_usage_key(&self, key: &[u8]) -> Option<(ResourceId, GateId)> {
        let (name, gate) = self.strip_folder(USE, key)?.split_once('/')?;
        ResourceId::parse(name).zip(GateId::parse(gate))
    }
}

pub(super) fn revision_is(key: String, revision: i64) -> Compare {
    Compare::mod_revision(key, CompareOp::Equal, revision)
}

/// Holds if no key begins with `prefix`.
pub(super) fn none_with_prefix(prefix: String) -> Compare {
    revision_is(prefix, 0).with_prefix()
}

/// Holds if no key that begins with `prefix` was written after `revision`.
pub(super) fn none_newer(prefix: String, revision: i64) -> Compare {
    Compare::mod_revision(prefix, CompareOp::Less, revision + 1).with_prefix()
}

pub(super) fn delete_with_prefix(prefix: String) -> TxnOp {
    TxnOp::delete(prefix, Some(DeleteOptions::new().with_prefix()))
}

/// The responses of the transactions that are nested directly in this one.
pub(super) fn nested(response: &TxnResponse) -> impl Iterator<Item = TxnResponse> + use<> {
    response
        .op_responses()
        .into_iter()
        .filter_map(|response| match response {
            TxnOpResponse::Txn(nested) => Some(nested),
            TxnOpResponse::Get(_) | TxnOpResponse::Put(_) | TxnOpResponse::Delete(_) => None,
        })
}

/// The value of `all:gate/ID`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(super) struct GateValue {
    pub(crate) format: u32,
    pub(crate) state: RegistrationState,
    pub(crate) who: String,
    pub(crate) version: String,
    pub(crate) since_ms: u64,
    pub(crate) owner_ttl_ms: u64,
    pub(crate) settle_after_ms: u64,
    /// The record stands for an earlier owner with `store.active: one`. That owner may have used every resource.
    #[serde(default)]
    pub(crate) uses_all: bool,
    /// The gate was told to stop. It is only a hint for other gates that stop.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) stopping: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub(super) enum RegistrationState {
    Active,
    /// The gate has stopped, and none of its writes can take effect any more.
    Stopped,
    /// The gate has announced that it sends no more writes. Earlier writes may still take effect.
    Ended,
    /// Another gate has declared this one dead. It may still send writes until its `owner_ttl` has passed.
    Retired,
}

impl GateValue {
    pub(super) fn new(who: &str, owner_ttl: Duration, settle_after: Duration) -> GateValue {
        GateValue {
            format: FORMAT_ALL,
            state: RegistrationState::Active,
            who: who.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            since_ms: wall_ms(),
            owner_ttl_ms: ceil_millis(owner_ttl),
            settle_after_ms: ceil_millis(settle_after),
            uses_all: false,
            stopping: false,
        }
    }

    pub(super) fn with_state(&self, state: RegistrationState) -> GateValue {
        GateValue {
            state,
            ..self.clone()
        }
    }

    /// How long the gate may still send writes after its key `turn:ID` was deleted.
    pub(super) fn overlap(&self) -> Duration {
        match self.state {
            RegistrationState::Active | RegistrationState::Retired => {
                Duration::from_millis(self.owner_ttl_ms)
            }
            RegistrationState::Stopped | RegistrationState::Ended => Duration::ZERO,
        }
    }

    pub(super) fn settle_after(&self) -> Duration {
        Duration::from_millis(self.settle_after_ms)
    }
}

/// The value of `about:ID`. It can be large, so the gates don't watch this key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(super) struct AboutValue {
    pub(crate) format: u32,
    /// How the gate names resources, for other gates to compare.
    pub(crate) rules: String,
    /// The gate's backends, each with the resources that it can write.
    pub(crate) reaches: Vec<UpstreamReach>,
}

/// The value of `all:lost/ID/NUMBER`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(super) struct LostSessionValue {
    pub(crate) format: u32,
    pub(crate) session: StoreSession,
    /// The hashes of the resources that the session has written to.
    pub(crate) resources: Vec<String>,
    /// The latest result of a probe for the session at the store.
    pub(crate) sighting: Option<ProbeResult>,
}

/// The value of `all:want/HASH`: a pending change of a mark.
#[derive(Serialize, Deserialize)]
struct PendingChangeValue {
    format: u32,
    resource: String,
    token: String,
    token_format: String,
    vacant: bool,
    /// The gate at which an operator has ordered this mark, which may be lower. `None` for a raise to a higher token.
    reset_by: Option<String>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    raiser: Option<RaiserValue>,
}

pub(super) fn write_pending_change(
    resource: &str,
    pending_change: PendingChange,
    raised_by: Option<&RaiseRecord>,
) -> Vec<u8> {
    let (level, reset_by) = match pending_change {
        PendingChange::Raise(level) => (level, None),
        PendingChange::Reset(level, gate) => (level, Some(gate.to_string())),
    };
    values::json(&PendingChangeValue {
        format: FORMAT_ALL,
        resource: resource.to_owned(),
        token: level.format.show(level.token).to_string(),
        token_format: level.format.as_str().to_owned(),
        vacant: level.is_vacant,
        reset_by,
        raiser: raised_by.map(RaiserValue::of),
    })
}

/// Decodes a pending change, and the name of its resource.
pub(super) fn read_pending_change(kv: &KeyValue) -> Result<(PendingChange, String), EtcdOpenError> {
    values::read_key(kv, |value| {
        let value: PendingChangeValue = values::read_up_to(FORMAT_ALL, value)?;
        let level = level_of(
            values::mark_of(&value.token, &value.token_format, 0)?,
            value.vacant,
        );
        let pending_change = match value.reset_by.as_deref().map(GateId::parse) {
            None => PendingChange::Raise(level),
            Some(Some(gate)) => PendingChange::Reset(level, gate),
            Some(None) => {
                return Err(ValueDecodeError::Unreadable(
                    "reset_by is not the id of a gate".to_owned(),
                ));
            }
        };
        Ok((pending_change, value.resource))
    })
}

/// The additional fields of a mark's value with `store.active: all`. Other readers ignore them.
#[derive(Deserialize)]
struct MarkExtras {
    #[serde(default)]
    vacant: bool,
}

pub(super) fn mark_of(level: MarkLevel) -> Mark {
    Mark {
        token: level.token,
        format: level.format,
        raised_at_ms: wall_ms(),
    }
}

/// Encodes a mark. The usual JSON object gets the field `order` in front (see [`order_prefix`]), so that the values
/// sort like their tokens. A transaction can then compare the mark with a token.
pub(super) fn write_level(level: MarkLevel, raised_by: Option<&RaiseRecord>) -> Vec<u8> {
    let vacant = if level.is_vacant { r#""vacant":true,"# } else { "" };
    let head = format!(r#"{}",{vacant}"#, order_prefix(level.format, level.token));
    [
        head.as_bytes(),
        &values::write_mark(&mark_of(level), raised_by)[1..],
    ]
    .concat()
}

/// The beginning of a mark's value. It sorts before the value with this token, and after all with lower tokens.
pub(super) fn order_prefix(format: TokenFormat, token: Token) -> String {
    let kind = if format == TokenFormat::Pair { 'p' } else { 'n' };
    format!(r#"{{"order":"{kind}{:032x}"#, { token.0 })
}

pub(super) fn read_level(kv: &KeyValue) -> Result<MarkLevel, EtcdOpenError> {
    let mark = values::read_key(kv, values::read_mark)?;
    Ok(level_of(mark, read::<MarkExtras>(kv)?.vacant))
}

fn level_of(mark: Mark, is_vacant: bool) -> MarkLevel {
    MarkLevel {
        token: mark.token,
        format: mark.format,
        is_vacant,
    }
}

pub(super) fn read<T: DeserializeOwned>(kv: &KeyValue) -> Result<T, EtcdOpenError> {
    values::read_key(kv, |value| values::read_up_to(FORMAT_ALL, value))
}

#[cfg(test)]
mod tests {
    use super::{MarkLevel, Token, TokenFormat, order_prefix, values, write_level};

    #[test]
    fn marks_sort_like_their_tokens_and_the_other_mode_reads_them() {
        let format = TokenFormat::Integer;
        for token in [0, 9, 10, 255, 256, u128::from(u64::MAX) - 1].map(Token) {
            for is_vacant in [false, true] {
                let level = MarkLevel {
                    token,
                    format,
                    is_vacant,
                };
                let value = write_level(level, None);
                assert!(order_prefix(format, token).as_bytes() < &value[..]);
                assert!(&value[..] < order_prefix(format, Token(token.0 + 1)).as_bytes());
                assert!(&value[..] < order_prefix(TokenFormat::Pair, Token(0)).as_bytes());
                let mark = values::read_mark(&value).unwrap();
                assert_eq!(mark.token, token);
                assert!(&values::write_mark(&mark, None)[..] < order_prefix(format, Token(0)).as_bytes());
            }
        }
    }
}
