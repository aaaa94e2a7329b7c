//! Warns of a `drain_timeout` that is too short for a failover. It applies if several gates share their marks (each
//! resource's highest token) in etcd.
//!
//! After a gate has failed, a new lock holder has to wait until none of that gate's writes can still take effect. The
//! wait can be shorter with proof (`upstream.proof`), where the store confirms that the failed gate's sessions are
//! gone. A request that waits longer than its rule's `drain_timeout` is refused. The check assumes that the other
//! gates have the same configuration. `docs/several-gates.md` lists the waits.

use std::collections::HashMap;
use std::time::Duration;

use super::missing_proof::enforced;
use super::reader::ConfigReader;
use super::values::show_duration;
use super::{ActiveMode, CheckedListener, EtcdLedgerConfig, LedgerConfig, settle_after_max};
use crate::decide::owner::{ALIVE_TTL_MAX, KILL_GRACE};
use crate::decide::rules::{FenceIndex, FenceSummary, RuleMode};

pub(super) fn check<S>(reader: &mut ConfigReader, store: &LedgerConfig, listeners: &[CheckedListener<S>]) {
    let LedgerConfig::Etcd(etcd) = store else { return };
    let waits = FailoverWaits::new(etcd, settle_after_max(listeners));
    let proving = have_proof(reader, listeners.len());
    let others = listeners
        .iter()
        .zip(&proving)
        .filter(|(_, has_proof)| !**has_proof);
    let unproven = FenceIndex::of(others.flat_map(|(one, _)| enforced(one)).cloned());
    for (one, has_proof) in listeners.iter().zip(proving) {
        let wait_of = |fence: &FenceSummary| match has_proof && unproven.first_overlapping(fence).is_none() {
            true => &waits.with_proof,
            false => &waits.without_proof,
        };
        check_listener(reader, one, wait_of);
    }
}

/// Warns at most once for a listener. The warning points to the first rule with the longest wait.
fn check_listener<'w, S>(
    reader: &mut ConfigReader,
    one: &CheckedListener<S>,
    wait_of: impl Fn(&FenceSummary) -> &'w FailoverWait,
) {
    let name = &one.listener.name;
    let timeouts = reader.drain_timeouts.remove(&**name).unwrap_or_default();
    let fences = one
        .fences
        .iter()
        .filter(|(_, fence)| fence.mode == RuleMode::Enforce);
    let mut short: Vec<_> = fences
        .filter_map(|(at, fence)| Some((*at, &fence.rule, *timeouts.get(&fence.rule)?, wait_of(fence))))
        .filter(|(_, _, timeout, wait)| *timeout < wait.length)
        .collect();
    let Some(&(at, rule, timeout, wait)) = short.iter().rev().max_by_key(|(.., wait)| wait.length) else {
        return;
    };
    short.dedup_by_key(|(_, rule, ..)| *rule);
    let more = match short.len() - 1 {
        0 => String::new(),
        more => format!(" and in {more} more of this listener"),
    };
    let message = format!(
        "listener {name:?}: after a gate's failure, new holders wait up to {} ({}), but the drain_timeout of rule {rule:?} \
         is {}, so they are refused before their turn comes; set drain_timeout: {} in that rule{more}, or shorten the wait",
        show_duration(wait.length),
        wait.parts,
        show_duration(timeout),
        show_duration(wait.length.saturating_add(MARGIN)),
    );
    reader.warn(at, message);
}

/// How long a request of a new holder may have to wait at a surviving gate.
#[derive(Clone)]
struct FailoverWait {
    length: Duration,
    /// The parts of the wait, in words.
    parts: String,
}

struct FailoverWaits {
    with_proof: FailoverWait,
    without_proof: FailoverWait,
}

impl FailoverWaits {
    fn new(etcd: &EtcdLedgerConfig, settle_after: Duration) -> FailoverWaits {
        let owner_ttl = etcd.owner_ttl;
        let are_all_active = etcd.active == ActiveMode::All;
        let notice = (
            owner_ttl.min(ALIVE_TTL_MAX) + LEASE_EXPIRY_DETECTION_TIME,
            "to notice the failure",
        );
        let mut parts = vec![
            (owner_ttl, "for owner_ttl"),
            (settle_after, "for the longest settle_after"),
            (KILL_GRACE, "for the timer that kills a paused gate"),
        ];
        if are_all_active {
            parts.insert(0, notice);
        }
        // With `active: one`, a standby refuses at once until it takes over. No `drain_timeout` covers that time.
        let without_proof = FailoverWait::of(&parts);
        FailoverWaits {
            with_proof: match are_all_active {
                true => FailoverWait::of(&[notice]),
                false => without_proof.clone(),
            },
            without_proof,
        }
    }
}

impl FailoverWait {
    fn of(parts: &[(Duration, &str)]) -> FailoverWait {
        let lengths = parts.iter().map(|(length, _)| *length);
        let words = parts
            .iter()
            .map(|(length, why)| format!("{} {why}", show_duration(*length)));
        FailoverWait {
            length: lengths.fold(Duration::ZERO, Duration::saturating_add),
            parts: words.collect::<Vec<_>>().join(", "),
        }
    }
}

/// For each listener, whether `upstream.proof` is true. This reads the JSON, because only the protocol has the
/// typed value.
fn have_proof(reader: &ConfigReader, listeners: usize) -> Vec<bool> {
    let proofs = reader
        .shown
        .iter()
        .filter(|(key, _)| key.ends_with(".upstream.proof"));
    let shown: HashMap<_, _> = proofs.map(|(key, value)| (&**key, value)).collect();
    let value = |at| shown.get(&*format!("listeners[{at}].upstream.proof")).copied();
    (0..listeners)
        .map(|at| value(at).is_some_and(|proof| proof == true))
        .collect()
}

/// The time from the end of a failed gate's etcd lease until another gate treats that gate as gone. etcd checks for
/// expired leases every 0.5 s, and the other gate then waits 0.4 s.
const LEASE_EXPIRY_DETECTION_TIME: Duration = Duration::from_secs(1);
/// The suggested `drain_timeout` leaves this much extra time for a slow etcd.
const MARGIN: Duration = Duration::from_secs(5);
