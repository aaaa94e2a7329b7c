//! Warns of a database listener that lacks `upstream.username`, if that can delay lock holders at another backend.
//!
//! After a gate's crash, a new holder waits for every old session that could still write its resource, at any backend.
//! The wait ends early with *proof*, which is the store's confirmation that such a session is gone. With the holder's
//! own login, the gate can ask only the holder's backend. To ask the other backends, it needs `upstream.username`.

use std::collections::{HashMap, HashSet};

use super::CheckedListener;
use super::reader::ConfigReader;
use crate::decide::rules::{FenceIndex, FenceSummary, RuleMode};

pub(super) fn check<S>(reader: &mut ConfigReader, listeners: &[CheckedListener<S>]) {
    let shown: HashMap<_, _> = reader.shown.iter().map(|(key, value)| (&**key, value)).collect();
    let is = |key, word: &str| shown.get(key).is_some_and(|value| *value == word);
    if is("store.kind", "memory") || is("store.kind", "etcd") && !is("store.active", "all") {
        // With these kinds of ledger, proof doesn't shorten the wait after a crash.
        return;
    }
    let mut with_proof = Vec::new();
    let mut backends_with_login = HashSet::new();
    for (at, one) in listeners.iter().enumerate() {
        let value = |key| shown.get(&*format!("listeners[{at}].upstream.{key}")).copied();
        if value("proof").is_some_and(|proof| proof == true) {
            let backend = one.listener.upstream.to_string();
            // The gate always has its own connection to Redis, so it can ask there without `upstream.username`.
            if one.listener.protocol == "redis" || value("username").is_some_and(|name| !name.is_null()) {
                backends_with_login.insert(backend.clone());
            }
            with_proof.push((backend, one));
        }
    }
    for (backend, one) in with_proof
        .iter()
        .filter(|(backend, _)| !backends_with_login.contains(backend))
    {
        let own = FenceIndex::of(enforced(one).cloned());
        let mut others = with_proof.iter().filter(|(other, _)| other != backend);
        let sharing =
            others.find(|(_, other)| enforced(other).any(|fence| own.first_overlapping(fence).is_some()));
        if let Some(((_, other), (at, _))) = sharing.zip(one.fences.first()) {
            let name = &one.listener.name;
            let other = &other.listener.name;
            let message = format!(
                "listener {name:?} has no upstream.username, and can name the same resources as listener {other:?}: after a gate's crash, even an idle connection of {name:?} makes new holders at {other:?} wait for settle_after; set upstream.username, so that the gate can ask for proof, or give the resources names that differ if their data is separate"
            );
            reader.warn(*at, message);
        }
    }
}

/// The fences (a resource and its token) of the listener's rules with `mode: enforce`.
pub(super) fn enforced<S>(one: &CheckedListener<S>) -> impl Iterator<Item = &FenceSummary> {
    let fences = one.fences.iter().map(|(_, fence)| fence);
    fences.filter(|fence| fence.mode == RuleMode::Enforce)
}
