//! Parses a Kubernetes Lease from the API server's JSON, and validates the names of Leases and namespaces. A *record*
//! is the state of a Lease after one write. An *elector* is any client that competes for it. This file does no I/O.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use crate::locks::LockError;

/// A Lease after one write.
#[derive(Clone, Debug)]
pub(super) struct LeaseRecord {
    pub(super) name: String,
    /// The `resourceVersion`.
    pub(super) version: u64,
    /// A Lease that is deleted and created again gets another uid.
    pub(super) uid: String,
    pub(super) spec: LeaseSpec,
    /// The whole JSON object. An update starts from it, and so keeps the fields that fencegate doesn't know.
    pub(super) object: Value,
}

/// The fields that electors write. A field that is left out or `null` is empty or 0.
#[derive(Clone, Default, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct LeaseSpec {
    pub(super) holder_identity: String,
    pub(super) lease_duration_seconds: i64,
    pub(super) acquire_time: String,
    pub(super) renew_time: String,
    pub(super) lease_transitions: i64,
    /// With a strategy, the control plane chooses the holder.
    pub(super) strategy: String,
}

/// A Lease of which only the name and the version can be read. It proves neither a holder nor a free lock.
#[derive(Debug, thiserror::Error)]
#[error(
    "the Lease {name:?} has a form that fencegate can't read; correct it, or delete it when nobody holds it"
)]
pub(super) struct UnreadableLeaseError {
    pub(super) name: String,
    pub(super) version: u64,
}

/// One Lease of a list or a watch. An unreadable Lease must not keep the others from being read.
pub(super) type LeaseItem = Result<LeaseRecord, UnreadableLeaseError>;

impl LeaseSpec {
    /// Parses the `spec`, without its `null` fields. The API server writes a time that is not set as `null`.
    fn read(spec: &Value) -> Option<LeaseSpec> {
        if spec.is_null() {
            return Some(LeaseSpec::default());
        }
        let mut members = spec.as_object()?.clone();
        members.retain(|_, value| !value.is_null());
        LeaseSpec::deserialize(Value::Object(members)).ok()
    }
}

impl From<UnreadableLeaseError> for LockError {
    fn from(lease: UnreadableLeaseError) -> LockError {
        LockError::Unavailable(lease.to_string())
    }
}

impl LeaseRecord {
    /// Parses a Lease. The outer error means that not even its name and its version can be read.
    pub(super) fn read(object: Value) -> Result<LeaseItem, LockError> {
        let metadata = &object["metadata"];
        let Some(name) = metadata["name"].as_str().map(str::to_owned) else {
            return Err(LockError::Unavailable(
                "the API server's answer is no Lease".into(),
            ));
        };
        let version = version_of(&object)?;
        let (Some(uid), Some(spec)) = (metadata["uid"].as_str(), LeaseSpec::read(&object["spec"])) else {
            return Ok(Err(UnreadableLeaseError { name, version }));
        };
        Ok(Ok(LeaseRecord {
            name,
            version,
            uid: uid.to_owned(),
            spec,
            object,
        }))
    }

    /// The holder's identity. `None` if the Lease is free.
    pub(super) fn holder(&self) -> Option<&str> {
        Some(&*self.spec.holder_identity).filter(|holder| !holder.is_empty())
    }

    /// Whether both records have the same uid and `spec`, so that no elector has written between them.
    pub(super) fn has_same_uid_and_spec(&self, other: &LeaseRecord) -> bool {
        self.uid == other.uid && self.spec == other.spec
    }

    /// Whether the Lease has an `acquireTime` but no `renewTime`. Apache Pekko renews by writing a new `acquireTime`.
    pub(super) fn has_only_acquire_time(&self) -> bool {
        self.spec.renew_time.is_empty() && !self.spec.acquire_time.is_empty()
    }

    /// How long the Lease lasts after a renewal. `None` if the holder doesn't say.
    pub(super) fn duration(&self) -> Option<Duration> {
        let seconds = u32::try_from(self.spec.lease_duration_seconds).ok()?;
        (seconds > 0).then(|| Duration::from_secs(seconds.into()))
    }

    /// The token that `fencegate hold --lock` has published in an annotation. Other electors leave the annotation in
    /// place, so the token counts only if the annotation names the present holder.
    pub(super) fn published_token(&self) -> Option<u64> {
        let (token, holder) = self.object["metadata"]["annotations"][TOKEN_ANNOTATION]
            .as_str()?
            .split_once(' ')?;
        token
            .parse()
            .ok()
            .filter(|token| *token <= self.version && self.holder() == Some(holder))
    }
}

/// The `resourceVersion` of an object or of a list.
pub(super) fn version_of(object: &Value) -> Result<u64, LockError> {
    let Some(text) = object["metadata"]["resourceVersion"].as_str() else {
        return Err(LockError::Unavailable(
            "the API server's answer has no resourceVersion".into(),
        ));
    };
    let is_decimal = !text.starts_with('0') && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_decimal).ok_or_else(|| {
        let shown: String = text.chars().take(50).collect();
        LockError::Refused(format!(
            "the resourceVersion {shown:?} is no decimal number of 64 bits, so it can't be a token; use another lock \
             service with this cluster"
        ))
    })
}

/// Whether Kubernetes allows this name for a Lease.
pub(super) fn is_lease_name(text: &str) -> bool {
    text.len() <= 253 && text.split('.').all(is_label)
}

/// Whether Kubernetes allows this name for a namespace.
pub(super) fn is_namespace(text: &str) -> bool {
    text.len() <= 63 && is_label(text)
}

fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !text.is_empty() && !text.starts_with('-') && !text.ends_with('-') && text.bytes().all(is_allowed)
}

/// The annotation in which `hold` publishes `TOKEN IDENTITY`.
pub(super) const TOKEN_ANNOTATION: &str = "fencegate/token";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::version_of;
    use crate::locks::LockError;

    #[test]
    fn only_a_decimal_of_64_bits_is_a_version() {
        let read = |text: &str| version_of(&json!({ "metadata": { "resourceVersion": text } }));
        assert_eq!(read("18446744073709551615"), Ok(u64::MAX));
        for text in [
            "18446744073709551616",
            "",
            "0",
            "07",
            "+7",
            "-7",
            "7a",
            "7.1",
            " 7",
        ] {
            assert!(matches!(read(text), Err(LockError::Refused(_))), "{text:?}");
        }
    }
}
