//! The keys that gates keep in etcd, and the encoding of their values: small JSON objects with a format number. Later
//! releases must still read them. `contributing/marks.md` describes each key. This file does no I/O.
//!
//! A *mark* is a resource's highest token, and a *floor* is the lowest valid token for resources whose marks were
//! deleted. The *owner* is the gate that may admit writes. By an *adoption*, an operator accepts a restored copy.

use std::time::Duration;

use etcd_client::KeyValue;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::EtcdOpenError;
use super::raiser_value::RaiserValue;
use crate::base::{Token, TokenFormat};
use crate::decide::owner::RunMarker;
use crate::decide::proof::{SessionRecord, StoreSession};
use crate::decide::rules::NamePattern;
use crate::locks::random_id;
use crate::marks::ledger::{AuditEntry, Floor, Floors, Mark, RaiseRecord, ResetAudit, ceil_millis};

/// The format number of the values. It names the oldest format whose readers understand them. A new field that older
/// readers may ignore keeps the number, so that an older and a newer gate can hand over to each other.
pub(crate) const FORMAT: u32 = 1;
/// The format of `floors`, and of `identity` once there are floors. Every version reads `identity` first, so
/// a version that would ignore the floors stops there.
pub(crate) const FORMAT_FLOORS: u32 = 2;
/// The format of `marker` with `store.active: all`, and of the keys that exist only in that mode. Every version reads
/// `marker` before it does anything, so a version that doesn't know this mode stops there.
pub(crate) const FORMAT_ALL: u32 = 3;
/// The longest name of a resource, in bytes. The request that raises a mark holds the name three times, and
/// etcd takes requests of 1.5 MiB.
pub const NAME_BYTES_MAX: usize = 128 * 1024;

/// The keys below one prefix.
#[derive(Clone, Debug)]
pub(crate) struct PrefixKeys {
    prefix: String,
}

impl PrefixKeys {
    /// The keys below `prefix`, which ends with a slash.
    pub(crate) fn below(prefix: &str) -> PrefixKeys {
        PrefixKeys {
            prefix: prefix.to_owned(),
        }
    }

    /// Any key below the prefix.
    pub(crate) fn at(&self, rest: &str) -> String {
        format!("{}{rest}", self.prefix)
    }

    /// The key that names the owner of the prefix. etcd deletes it when that gate's lease ends.
    pub(crate) fn owner(&self) -> String {
        format!("{}owner", self.prefix)
    }

    /// The key that says how the last run has ended.
    pub(crate) fn marker(&self) -> String {
        format!("{}marker", self.prefix)
    }

    /// The key that names the cluster which the prefix belongs to.
    pub(crate) fn identity(&self) -> String {
        format!("{}identity", self.prefix)
    }

    /// The key with all floors.
    pub(crate) fn floors(&self) -> String {
        format!("{}floors", self.prefix)
    }

    /// The beginning of the keys of all sessions. The colon keeps them apart from keys below a longer `store.prefix`.
    pub(crate) fn sessions(&self) -> String {
        format!("{}session:", self.prefix)
    }

    /// The stamp of the process `id`: a key that it updates with each important write, so that a restore is noticed.
    pub(super) fn stamp(&self, id: &str) -> String {
        format!("{}stamp:{id}", self.prefix)
    }

    /// The key of the mark of the resource `name`. For a prefix of names, it returns the prefix of their keys.
    pub(crate) fn mark(&self, name: &str) -> String {
        format!("{}mark/{name}", self.prefix)
    }

    /// The name of the resource in a mark's key.
    pub(crate) fn name<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        key.strip_prefix(self.prefix.as_bytes())?.strip_prefix(b"mark/")
    }

    /// One entry of the audit trail. The number has a fixed length, so that the keys are in the right order.
    pub(crate) fn audit(&self, sequence: u64) -> String {
        format!("{}audit/{sequence:020}", self.prefix)
    }

    /// The range of keys that holds the audit trail: its start, and the key after its end.
    pub(crate) fn audit_range(&self) -> (Vec<u8>, Vec<u8>) {
        let start = format!("{}audit/", self.prefix).into_bytes();
        let end = prefix_range_end(&start);
        (start, end)
    }

    /// The number in the key of an audit entry.
    pub(crate) fn sequence(&self, key: &[u8]) -> Option<u64> {
        let digits = key
            .strip_prefix(self.prefix.as_bytes())?
            .strip_prefix(b"audit/")?;
        std::str::from_utf8(digits).ok()?.parse().ok()
    }
}

/// The first key after all keys that start with `prefix`.
pub(crate) fn prefix_range_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    // All bytes are 0xff. For etcd, a single NUL means "to the end".
    vec![0]
}

/// The value of `owner`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct OwnerValue {
    pub(crate) format: u32,
    /// Drawn at random each time a gate tries to become the owner, so that it recognizes its own key.
    pub(crate) id: String,
    /// The gate's display name: host and process.
    pub(crate) who: String,
    pub(crate) since_ms: u64,
}

/// The value of `marker`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct MarkerValue {
    pub(crate) format: u32,
    pub(crate) clean: bool,
    pub(crate) settle_after_ms: u64,
    /// How long an owner may still send writes after its key was deleted. Zero if all owners have recorded their
    /// stop. Earlier versions don't write this field.
    #[serde(default)]
    pub(crate) owner_ttl_ms: Option<u64>,
    /// The [`OwnerValue::id`] of the owner that wrote the marker.
    pub(crate) by: String,
    pub(crate) at_ms: u64,
}

impl MarkerValue {
    pub(crate) fn new(marker: RunMarker, owner_ttl: Duration, by: &str, at_ms: u64) -> MarkerValue {
        MarkerValue {
            format: FORMAT,
            clean: marker.clean,
            settle_after_ms: ceil_millis(marker.settle_after),
            owner_ttl_ms: Some(ceil_millis(owner_ttl)),
            by: by.to_owned(),
            at_ms,
        }
    }

    pub(crate) fn owner_ttl(&self) -> Option<Duration> {
        self.owner_ttl_ms.map(Duration::from_millis)
    }

    pub(crate) fn marker(&self) -> RunMarker {
        RunMarker {
            clean: self.clean,
            settle_after: Duration::from_millis(self.settle_after_ms),
        }
    }
}

/// The value of `identity`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct IdentityValue {
    pub(crate) format: u32,
    /// The id of the etcd cluster that the prefix was made in, or was adopted in, in hex.
    pub(crate) cluster: String,
    /// Drawn at random when the prefix is made, and with each adoption.
    pub(crate) adoption: String,
    /// The adoptions before this one. An older copy of the prefix has one of them as its `adoption`.
    #[serde(default)]
    pub(crate) earlier: Vec<String>,
    pub(crate) at_ms: u64,
}

impl IdentityValue {
    pub(crate) fn new(cluster: u64, at_ms: u64) -> IdentityValue {
        IdentityValue {
            format: FORMAT,
            cluster: format_cluster_id(cluster),
            adoption: random_id(),
            earlier: Vec::new(),
            at_ms,
        }
    }

    /// This identity with a cluster id of zeros. Gates of all versions refuse the prefix until it is adopted.
    pub(super) fn disowned(self) -> IdentityValue {
        let cluster = format_cluster_id(0);
        IdentityValue { cluster, ..self }
    }

    pub(super) fn is_disowned(&self) -> bool {
        self.cluster == format_cluster_id(0)
    }

    /// This identity after an operator has adopted the prefix in `cluster`.
    pub(crate) fn adopted(self, cluster: u64, at_ms: u64) -> IdentityValue {
        let mut earlier = self.earlier;
        earlier.push(self.adoption);
        IdentityValue {
            format: self.format,
            earlier,
            ..IdentityValue::new(cluster, at_ms)
        }
    }
}

/// The value of `mark/NAME`.
#[derive(Serialize, Deserialize)]
struct StoredMarkValue {
    format: u32,
    token: String,
    token_format: String,
    raised_at_ms: u64,
    /// This field is decoded separately, so that it can never make the mark unreadable.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    raiser: Option<RaiserValue>,
}

/// The value of `floors`.
#[derive(Serialize, Deserialize)]
struct FloorsValue {
    format: u32,
    floors: Vec<FloorValue>,
}

#[derive(Serialize, Deserialize)]
struct FloorValue {
    pattern: String,
    token: String,
    token_format: String,
    raised_at_ms: u64,
}

/// The value of `audit/SEQUENCE`.
#[derive(Default, Serialize, Deserialize)]
struct AuditValue {
    format: u32,
    /// `reset` or `adopt`. An adoption has no name, no token and no `from`.
    kind: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    token: String,
    #[serde(default)]
    token_format: String,
    at_ms: u64,
    #[serde(default)]
    from: String,
    reason: String,
    by: String,
}

pub(super) fn write_mark(mark: &Mark, raised_by: Option<&RaiseRecord>) -> Vec<u8> {
    json(&StoredMarkValue {
        format: FORMAT,
        token: mark.format.show(mark.token).to_string(),
        token_format: mark.format.as_str().to_owned(),
        raised_at_ms: mark.raised_at_ms,
        raiser: raised_by.map(RaiserValue::of),
    })
}

pub(crate) fn read_mark(value: &[u8]) -> Result<Mark, ValueDecodeError> {
    let value: StoredMarkValue = read(value)?;
    mark_of(&value.token, &value.token_format, value.raised_at_ms)
}

pub(crate) fn write_floors(floors: &Floors) -> Vec<u8> {
    let value = |Floor { pattern, mark }: &Floor| FloorValue {
        pattern: pattern.to_string(),
        token: mark.format.show(mark.token).to_string(),
        token_format: mark.format.as_str().to_owned(),
        raised_at_ms: mark.raised_at_ms,
    };
    json(&FloorsValue {
        format: FORMAT_FLOORS,
        floors: floors.all().iter().map(value).collect(),
    })
}

pub(crate) fn read_floors(value: &[u8]) -> Result<Floors, ValueDecodeError> {
    let mut floors = Floors::default();
    for value in read_up_to::<FloorsValue>(FORMAT_FLOORS, value)?.floors {
        let pattern = NamePattern::parse(&value.pattern).ok_or_else(|| {
            ValueDecodeError::Unreadable(format!("{:?} is not a valid pattern", value.pattern))
        })?;
        let mark = mark_of(&value.token, &value.token_format, value.raised_at_ms)?;
        floors.raise(&Floor { pattern, mark });
    }
    Ok(floors)
}

pub(crate) fn read_marker(value: &[u8]) -> Result<MarkerValue, ValueDecodeError> {
    let marker: MarkerValue = read_up_to(FORMAT_ALL, value)?;
    match marker.format {
        FORMAT | FORMAT_ALL => Ok(marker),
        other => Err(ValueDecodeError::Format(other.into())),
    }
}

/// The value of `session:RUN/NUMBER`.
#[derive(Serialize, Deserialize)]
struct SessionValue {
    format: u32,
    #[serde(flatten)]
    record: SessionRecord,
}

pub(crate) fn write_session(session: &StoreSession) -> Vec<u8> {
    json(&SessionValue {
        format: FORMAT,
        record: session.clone().into(),
    })
}

pub(crate) fn read_session(value: &[u8]) -> Result<SessionRecord, ValueDecodeError> {
    Ok(read::<SessionValue>(value)?.record)
}

pub(crate) fn read_identity(value: &[u8]) -> Result<IdentityValue, ValueDecodeError> {
    read_up_to(FORMAT_FLOORS, value)
}

pub(crate) fn write_reset(name: &str, mark: &Mark, audit: &ResetAudit) -> Vec<u8> {
    json(&AuditValue {
        format: FORMAT,
        kind: "reset".to_owned(),
        name: name.to_owned(),
        token: mark.format.show(mark.token).to_string(),
        token_format: mark.format.as_str().to_owned(),
        at_ms: mark.raised_at_ms,
        from: audit.from.clone(),
        reason: audit.reason.clone(),
        by: audit.by.clone(),
    })
}

pub(crate) fn write_adoption(reason: &str, by: &str, at_ms: u64) -> Vec<u8> {
    json(&AuditValue {
        format: FORMAT,
        kind: "adopt".to_owned(),
        at_ms,
        reason: reason.to_owned(),
        by: by.to_owned(),
        ..AuditValue::default()
    })
}

/// An entry of the audit trail; `None` if it records an adoption.
pub(crate) fn read_audit(sequence: u64, value: &[u8]) -> Result<Option<AuditEntry>, ValueDecodeError> {
    let value: AuditValue = read(value)?;
    match value.kind.as_str() {
        "adopt" => return Ok(None),
        "reset" => {}
        other => {
            return Err(ValueDecodeError::Unreadable(format!(
                "the kind {other:?} is unknown"
            )));
        }
    }
    Ok(Some(AuditEntry {
        sequence,
        mark: mark_of(&value.token, &value.token_format, value.at_ms)?,
        name: value.name,
        audit: ResetAudit {
            from: value.from,
            reason: value.reason,
            by: value.by,
        },
    }))
}

pub(crate) fn mark_of(token: &str, format: &str, raised_at_ms: u64) -> Result<Mark, ValueDecodeError> {
    let format = TokenFormat::named(format)
        .ok_or_else(|| ValueDecodeError::Unreadable(format!("the token format {format:?} is unknown")))?;
    let token: Token = format.parse(token.as_bytes()).map_err(|_| {
        ValueDecodeError::Unreadable(format!("{token:?} is not a valid {} token", format.as_str()))
    })?;
    Ok(Mark {
        token,
        format,
        raised_at_ms,
    })
}

/// Why a value can't be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ValueDecodeError {
    /// The value has another format.
    Format(u64),
    /// fencegate never writes such a value.
    Unreadable(String),
}

#[derive(Deserialize)]
struct FormatField {
    format: u64,
}

/// Reads a value of the format [`FORMAT`], or of an older one. The format number is read first, because everything else
/// may look different in a newer format.
pub(crate) fn read<T: DeserializeOwned>(value: &[u8]) -> Result<T, ValueDecodeError> {
    read_up_to(FORMAT, value)
}

pub(crate) fn read_up_to<T: DeserializeOwned>(newest: u32, value: &[u8]) -> Result<T, ValueDecodeError> {
    let unreadable = |error: serde_json::Error| ValueDecodeError::Unreadable(error.to_string());
    let versioned: FormatField = serde_json::from_slice(value).map_err(unreadable)?;
    if !(1..=u64::from(newest)).contains(&versioned.format) {
        return Err(ValueDecodeError::Format(versioned.format));
    }
    serde_json::from_slice(value).map_err(unreadable)
}

/// Decodes the value of a key with `read`. The error names the key.
pub(crate) fn read_key<T>(
    kv: &KeyValue,
    read: impl FnOnce(&[u8]) -> Result<T, ValueDecodeError>,
) -> Result<T, EtcdOpenError> {
    let key = || String::from_utf8_lossy(kv.key()).into_owned();
    read(kv.value()).map_err(|error| match error {
        ValueDecodeError::Format(found) => EtcdOpenError::Version { key: key(), found },
        ValueDecodeError::Unreadable(what) => EtcdOpenError::Unreadable { key: key(), what },
    })
}

pub(crate) fn json<T: Serialize>(value: &T) -> Vec<u8> {
    serde_json::to_vec(value).expect("these values are text and numbers")
}

/// A cluster's id as `etcdctl --hex` shows it.
pub(crate) fn format_cluster_id(id: u64) -> String {
    format!("{id:016x}")
}

/// 64 random bits, not all zero.
pub(crate) fn random_number() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    // Each `RandomState` has other keys, which come from the system.
    RandomState::new().hash_one(std::process::id()).max(1)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        IdentityValue, MarkerValue, PrefixKeys, ValueDecodeError, prefix_range_end, read, read_audit,
        read_mark, write_adoption, write_mark, write_reset,
    };
    use crate::base::{Token, TokenFormat};
    use crate::decide::owner::RunMarker;
    use crate::marks::ledger::{Mark, ResetAudit};

    fn mark() -> Mark {
        Mark {
            token: Token(7 << 64 | 9),
            format: TokenFormat::Pair,
            raised_at_ms: 1_700_000_000_123,
        }
    }

    #[test]
    fn values_are_read_back() {
        assert_eq!(read_mark(&write_mark(&mark(), None)), Ok(mark()));
        let audit = ResetAudit {
            from: "9.9".into(),
            reason: "größer \" \n".into(),
            by: String::new(),
        };
        let entry = read_audit(3, &write_reset("a/ß", &mark(), &audit))
            .unwrap()
            .unwrap();
        assert_eq!((entry.sequence, &*entry.name, entry.mark), (3, "a/ß", mark()));
        assert_eq!(entry.audit, audit);
        assert_eq!(read_audit(4, &write_adoption("restored", "ops", 1)), Ok(None));
    }

    #[test]
    fn a_wait_is_never_written_down_shorter() {
        let marker = RunMarker {
            clean: false,
            settle_after: Duration::from_nanos(1_000_001),
        };
        let value = MarkerValue::new(marker, marker.settle_after, "x", 0);
        assert_eq!((value.settle_after_ms, value.owner_ttl_ms), (2, Some(2)));
    }

    #[test]
    fn what_this_version_does_not_write_is_not_read() {
        let error = |value: &str| read_mark(value.as_bytes()).unwrap_err();
        assert_eq!(error(r#"{"format":2,"mark":"x"}"#), ValueDecodeError::Format(2));
        for bad in [
            "",
            "34",
            "{}",
            r#"{"format":1}"#,
            r#"{"format":1,"token":"-1","token_format":"integer","raised_at_ms":0}"#,
            r#"{"format":1,"token":"1","token_format":"decimal","raised_at_ms":0}"#,
            r#"{"format":1,"token":1,"token_format":"integer","raised_at_ms":0}"#,
        ] {
            assert!(matches!(error(bad), ValueDecodeError::Unreadable(_)), "{bad}");
        }
    }

    #[test]
    fn an_adoption_remembers_those_before_it() {
        let made = IdentityValue::new(7, 1);
        let adopted = made.clone().adopted(8, 2).adopted(9, 3);
        assert_eq!(adopted.cluster, "0000000000000009");
        assert_eq!(adopted.earlier.len(), 2);
        assert_eq!(adopted.earlier[0], made.adoption);
        assert_eq!(read::<IdentityValue>(&super::json(&adopted)), Ok(adopted));
    }

    #[test]
    fn keys_are_told_apart_and_ranges_end_behind_their_prefix() {
        let keys = PrefixKeys::below("/fencegate/a/");
        assert_eq!(keys.name(keys.mark("x/y").as_bytes()), Some(&b"x/y"[..]));
        assert_eq!(keys.name(keys.owner().as_bytes()), None);
        assert_eq!(keys.sequence(keys.audit(12).as_bytes()), Some(12));
        assert_eq!(prefix_range_end(b"a/"), b"a0");
        assert_eq!(prefix_range_end(&[1, 0xff]), [2]);
        assert_eq!(prefix_range_end(&[0xff]), [0]);
    }
}
