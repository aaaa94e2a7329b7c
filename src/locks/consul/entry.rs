//! Parses the responses of Consul's key-value API, and derives a lock's state and token from its key. The token is
//! the pair of the key's `CreateIndex` and `LockIndex`. This file does no I/O.

use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::StatusCode;
use serde_json::Value;

use super::super::{LockError, LockState, LockToken};
use super::agents::ConsulResponse;
use crate::base::percent::encoded;

/// One key. The default stands for a key that doesn't exist.
#[derive(Default)]
pub(super) struct ConsulKey {
    pub(super) key: String,
    /// The session that holds the lock; empty if none does.
    pub(super) session: String,
    pub(super) token: Option<LockToken>,
    pub(super) value: Vec<u8>,
    flags: u64,
    /// The key's `CreateIndex`, `ModifyIndex` and `LockIndex`.
    created: u64,
    pub(super) modified: u64,
    locks: u64,
}

impl ConsulKey {
    /// Parses the keys in a response. A response that doesn't come from Consul is an error, and not an empty list.
    pub(super) fn all(response: &ConsulResponse) -> Result<Vec<ConsulKey>, LockError> {
        let entries = serde_json::from_slice::<Vec<Value>>(response.body());
        match (index_of(response), response.status(), entries) {
            (Some(_), StatusCode::NOT_FOUND, _) => Ok(Vec::new()),
            (Some(_), _, Ok(entries)) => Ok(entries.iter().map(ConsulKey::of).collect()),
            _ => Err(LockError::Unavailable(
                "the answer is not a list of Consul's keys".into(),
            )),
        }
    }

    /// Parses the response to a request for one key.
    pub(super) fn one(response: &ConsulResponse) -> Result<ConsulKey, LockError> {
        Ok(ConsulKey::all(response)?.pop().unwrap_or_default())
    }

    fn of(value: &Value) -> ConsulKey {
        let text = |name: &str| value[name].as_str().unwrap_or_default().to_owned();
        let count = |name: &str| value[name].as_u64().unwrap_or(0);
        ConsulKey {
            key: text("Key"),
            session: text("Session"),
            token: LockToken::read(&format!("{}.{}", value["CreateIndex"], value["LockIndex"])),
            value: BASE64_STANDARD.decode(text("Value")).unwrap_or_default(),
            flags: count("Flags"),
            created: count("CreateIndex"),
            modified: count("ModifyIndex"),
            locks: count("LockIndex"),
        }
    }

    pub(super) fn state(&self) -> LockState {
        match self.is_semaphore() {
            true => LockState::Unclear,
            false => LockState::of(self.token, !self.session.is_empty()),
        }
    }

    /// Whether the key is a semaphore. Its holders are listed in the key's value, so it would look like a free lock.
    pub(super) fn is_semaphore(&self) -> bool {
        self.flags == SEMAPHORE_FLAGS
    }

    /// Whether no earlier holder can have had this key's token. `before` is the key before the lock was acquired.
    pub(super) fn has_new_token(&self, before: &ConsulKey) -> bool {
        self.created != before.created || (1..self.locks).contains(&before.locks)
    }
}

/// The index of Consul's state in a response. A blocking query can wait for a later index.
pub(super) fn index_of(response: &ConsulResponse) -> Option<u64> {
    let field = response.headers().get("X-Consul-Index")?;
    field.to_str().ok()?.parse().ok()
}

pub(super) fn path_of(key: &str) -> String {
    format!(
        "/v1/kv/{}",
        key.split('/').map(encoded).collect::<Vec<_>>().join("/")
    )
}

/// The flags of a lock's key. `consul lock` and Consul's Go library wait for such a key, and fail on any other.
pub(super) const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;
const SEMAPHORE_FLAGS: u64 = 0xe0f6_9a2b_aa41_4de0;
