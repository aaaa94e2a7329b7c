//! A lock's key as Consul shows it. Pure.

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
    /// The keys in an answer. An answer that is not Consul's must not pass for an empty list.
    pub(super) fn all(response: &ConsulResponse) -> Result<Vec<ConsulKey>, LockError> {
        let entries = serde_json::from_slice::<Vec<Value>>(response.body());
        match (index_of(response), response.status(), entries) {
            (Some(_), StatusCode::NOT_FOUND, _) => Ok(Vec::new()),
            (Some(_), _, Ok(entries)) => Ok(entries.iter().map(ConsulKey::of).collect()),
            _ => Err(LockError::Away(
                "the answer is not a list of Consul's keys".into(),
            )),
        }
    }

    /// The answer to a question for one key.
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

    /// The holders of a semaphore are in the key's value, so it looks free.
    pub(super) fn is_semaphore(&self) -> bool {
        self.flags == SEMAPHORE_FLAGS
    }

    /// Whether no earlier holder can have had this number. `before` was read before the lock was taken.
    pub(super) fn has_new_token(&self, before: &ConsulKey) -> bool {
        self.created != before.created || (1..self.locks).contains(&before.locks)
    }
}

/// The index of Consul's state. A question can wait for a later index.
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

/// `consul lock` and Consul's Go library wait for a key with these flags, and fail on any other key.
pub(super) const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;
const SEMAPHORE_FLAGS: u64 = 0xe0f6_9a2b_aa41_4de0;
