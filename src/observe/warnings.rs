//! Warnings about requests that pass although something is wrong with them, such as a write whose token no rule
//! compares. Another example is a write that takes longer than `settle_after`, which the gate assumes to be the limit.
//! The warnings are logged at a limited rate, and kept for the status. Each configuration of a listener has its own
//! warnings, so a reload clears them.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::counter::RequestCounter;
use super::events::BoundedText;
use crate::decide::rules::NearMiss;

/// The warnings of one listener.
#[derive(Debug)]
pub(crate) struct ListenerWarnings {
    listener: Box<str>,
    uncompared_writes: RequestCounter,
    slow_writes: RequestCounter,
    /// The time of the slowest write so far, rounded up.
    slowest_seconds: AtomicU64,
    began: Instant,
    /// The sampling rate limit, in seconds since `began`. Each sample adds one, up to [`BURST`] ahead of the present.
    sampled_until: AtomicU64,
    has_seen_s3: AtomicBool,
    kept: Mutex<Vec<ListenerWarning>>,
}

/// One warning, with a request that has caused it.
#[derive(Clone, Debug)]
pub(crate) struct ListenerWarning {
    pub(crate) kind: &'static str,
    pub(crate) message: &'static str,
    pub(crate) advice: &'static str,
    pub(crate) client: IpAddr,
    pub(crate) miss: NearMiss,
    logged: Instant,
}

/// A write that has a token, but no rule that compares it. It holds the nearest rule only if the write was sampled,
/// because that search checks all rules.
#[derive(Debug)]
pub(crate) struct UncomparedWrite(Option<Box<NearMiss>>);

impl ListenerWarnings {
    pub(super) fn new(
        listener: &str,
        uncompared_writes: RequestCounter,
        slow_writes: RequestCounter,
    ) -> ListenerWarnings {
        ListenerWarnings {
            listener: listener.into(),
            uncompared_writes,
            slow_writes,
            slowest_seconds: AtomicU64::new(0),
            began: Instant::now(),
            sampled_until: AtomicU64::new(0),
            has_seen_s3: AtomicBool::new(false),
            kept: Mutex::default(),
        }
    }

    /// Runs `examine` to find the nearest rule, but only for the first writes of a burst, and then once a second.
    pub(crate) fn sample(&self, examine: impl FnOnce() -> NearMiss) -> UncomparedWrite {
        let now = self.began.elapsed().as_secs();
        let next = |until: u64| (until < now + BURST).then_some(until.max(now) + 1);
        let taken = self
            .sampled_until
            .try_update(Ordering::Relaxed, Ordering::Relaxed, next);
        UncomparedWrite(taken.is_ok().then(|| Box::new(examine())))
    }

    /// Counts a write that has passed, and warns of it if it was examined.
    pub(crate) fn passed(&self, write: UncomparedWrite, client: IpAddr) {
        self.uncompared_writes.inc();
        if let Some(miss) = write.0 {
            self.warn(UNCOMPARED, *miss, client);
        }
    }

    /// Whether [`ListenerWarnings::warn_of_s3_request`] has given its one warning already.
    #[inline]
    pub(crate) fn has_seen_s3(&self) -> bool {
        self.has_seen_s3.load(Ordering::Relaxed)
    }

    /// Warns once that a listener without the key `s3` gets requests for S3.
    pub(crate) fn warn_of_s3_request(&self, subject: String, client: IpAddr) {
        if !self.has_seen_s3.swap(true, Ordering::Relaxed) {
            self.warn(WITHOUT_S3, NearMiss::without_rule(subject), client);
        }
    }

    /// Warns of an accepted token that is suspiciously lower than those of other locks. `forget_after` assumes that
    /// tokens grow across all locks, so such a token would be refused once old marks are forgotten.
    pub(crate) fn warn_of_unordered_token(&self, subject: String, client: IpAddr) {
        self.warn(UNORDERED, NearMiss::without_rule(subject), client);
    }

    /// Warns that the store has worked on `count` writes for longer than `settle_after` (A4 in `docs/guarantees.md`).
    #[cold]
    pub(crate) fn slow_writes(&self, count: u64, took: Duration, settle_after: Duration, client: IpAddr) {
        self.slow_writes.inc_by(count);
        let seconds = took.as_secs() + 1;
        let before = self.slowest_seconds.fetch_max(seconds, Ordering::Relaxed);
        if seconds > before {
            // The operator needs the longest time, so it is logged at once.
            self.kept.lock().retain(|warning| warning.kind != SLOW[0]);
        }
        let subject = format!("{}s > {settle_after:?}", seconds.max(before));
        self.warn(SLOW, NearMiss::without_rule(subject), client);
    }

    pub(crate) fn all(&self) -> Vec<ListenerWarning> {
        self.kept.lock().clone()
    }

    fn warn(&self, [kind, message, advice]: [&'static str; 3], mut miss: NearMiss, client: IpAddr) {
        miss.subject = String::from(&*BoundedText::of(&miss.subject));
        miss.why = miss.why.map(|why| String::from(&*BoundedText::of(why)));
        let new = ListenerWarning {
            kind,
            message,
            advice,
            client,
            miss,
            logged: Instant::now(),
        };
        if self.keep(&new) {
            tracing::warn!(
                listener = &*self.listener,
                %client,
                subject = &*new.miss.subject,
                nearest_rule = new.miss.rule.as_deref(),
                why = new.miss.why.as_deref(),
                advice,
                "{message}"
            );
        }
    }

    /// Stores a warning, and returns whether it should be logged. A write that misses a rule by one letter is stored
    /// apart from writes that are far from every rule, so that the distant writes can't hide the near miss.
    fn keep(&self, new: &ListenerWarning) -> bool {
        let mut kept = self.kept.lock();
        let is_alike = |old: &ListenerWarning| {
            (old.kind, &old.miss.rule, old.miss.is_close) == (new.kind, &new.miss.rule, new.miss.is_close)
        };
        let of_kind = || (0..kept.len()).filter(|at| kept[*at].kind == new.kind);
        let oldest = of_kind()
            .min_by_key(|at| kept[*at].logged)
            .filter(|_| of_kind().count() == KEPT_MAX);
        match kept.iter().position(is_alike).or(oldest) {
            None => kept.push(new.clone()),
            Some(at) if new.logged.duration_since(kept[at].logged) >= REPEAT_AFTER => kept[at] = new.clone(),
            Some(_) => return false,
        }
        true
    }
}

/// So many writes are examined without a pause.
const BURST: u64 = 32;
/// How many warnings of one kind a listener keeps.
const KEPT_MAX: usize = 8;
/// A warning is logged at most once in this time.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// Each of these warnings has a kind, a message and advice.
const UNCOMPARED: [&str; 3] = [
    "uncompared-token",
    "a write with a token passed without a fence",
    "a stale holder can write there; correct the rule, or add one with mode: observe if this data needs no fence",
];
const SLOW: [&str; 3] = [
    "slow-write",
    "a write took longer than settle_after",
    "after a crash, a stop or a lost connection, such a write can land behind a new holder's; set upstream.settle_after \
     above the store's longest request",
];
const UNORDERED: [&str; 3] = [
    "unordered-tokens",
    "tokens don't seem to grow across locks, so a floor will refuse new holders once forget_after has passed",
    "if each lock counts by itself, as RFencedLock does, remove forget_after, or take the tokens of hold or of fencegate's \
     libraries; if locks are held long, raise forget_after",
];
const WITHOUT_S3: [&str; 3] = [
    "s3-without-key",
    "a signed S3 request came to a listener without the key s3",
    "a stale holder can get past the rules by a bucket in the host name, or by keys in a body; add s3: { domains: \
     [the store's host names] }",
];
