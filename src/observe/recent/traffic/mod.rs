//! Counts the requests that one listener has refused, has matched with no rule, or has let through under `mode:
//! observe`. `fencegate traffic` shows the counts. Requests are grouped into *kinds*: the requests of one kind differ
//! only in their ids, and have the same outcome. The counts are in memory only, and no decision depends on them. A
//! client that floods the table evicts only its own entries.
//!
//! Each thread counts in a table of its own, so that requests don't wait for each other. A report adds the tables up.

mod assessment;
mod report;
pub(crate) mod shape;

use std::fmt;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use foldhash::quality::RandomState;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(crate) use self::assessment::TrafficAssessment;
use self::report::SimilarNames;
pub(crate) use self::report::{EnforcedOutcome, KindOfRequest, ListenerTraffic, TrafficReport};
pub(crate) use self::shape::ShapedText;
use super::fair::{FairMap, ShareId};
use crate::base::Reason;
use crate::base::per_thread::PerThread;
use crate::base::time::rfc3339;
use crate::decide::rules::RuleMode;
use crate::decide::rules::verdict::RequestClaims;
use crate::observe::events::{BoundedText, RefusalDetails};

/// The traffic of one listener under one configuration.
#[derive(Debug)]
pub(crate) struct TrafficRecorder {
    only_observes: bool,
    /// The names of the listener's rules.
    rules: Box<[Arc<str>]>,
    since: Mutex<Instant>,
    hasher: RandomState,
    tables: PerThread<Mutex<TrafficTable>>,
    /// Rounded up; 0 until a write is timed.
    slowest_write_ms: AtomicU64,
}

/// The target of a request, with placeholders for its ids, as in `/orders/{id:int}` (see [`shape`]). A rule's own
/// pattern can stand in place of such a text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum RequestSubject<T> {
    Path {
        method: T,
        path: T,
    },
    Key {
        command: T,
        key: T,
    },
    Command {
        command: T,
        /// The command may write keys that it doesn't name.
        undeclared_keys: bool,
    },
    Login {
        database: T,
        user: T,
    },
    /// A session of TCP, or a request that the gate could not read.
    Other,
}

/// All that requests of one kind have in common.
#[derive(Clone, Copy, Hash, Debug)]
struct TrafficKey<T> {
    subject: RequestSubject<T>,
    rule: Option<usize>,
    write: bool,
    has_token: bool,
    outcome: TrafficOutcome,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum TrafficOutcome {
    Forwarded,
    WouldBeRefused(Reason),
    Refused(Reason),
}

#[derive(Debug)]
struct TrafficTable {
    kinds: FairMap<TrafficCount>,
    names: FairMap<SimilarNames>,
    /// The number of requests whose kinds were evicted from `kinds`.
    left_out: u64,
}

#[derive(Clone, Debug)]
struct TrafficCount {
    kind: TrafficKey<String>,
    count: u64,
    last_client: IpAddr,
    last_at: SystemTime,
}

impl TrafficRecorder {
    pub(crate) fn new(mode: RuleMode, rules: Box<[Arc<str>]>) -> TrafficRecorder {
        TrafficRecorder {
            only_observes: mode == RuleMode::Observe,
            rules,
            since: Mutex::new(Instant::now()),
            hasher: RandomState::default(),
            tables: PerThread::default(),
            slowest_write_ms: AtomicU64::new(0),
        }
    }

    /// Whether to count this request if it is forwarded. `claims` are the resources and tokens that the rules found.
    #[inline]
    pub(crate) fn counts(&self, claims: &RequestClaims) -> bool {
        !claims.is_only_enforced() && (self.only_observes || !claims.is_exempt())
    }

    /// Counts a request that goes through, and that no rule would refuse.
    pub(crate) fn count_forwarded(
        &self,
        subject: RequestSubject<ShapedText<'_>>,
        claims: &RequestClaims,
        write: bool,
        client: IpAddr,
    ) {
        let rule = claims.rule().filter(|_| !claims.writes_unmatched());
        let kind = TrafficKey {
            subject,
            rule,
            write,
            has_token: rule.is_some() && claims.all().any(|claim| claim.token.is_some()),
            outcome: TrafficOutcome::Forwarded,
        };
        self.count(kind, client);
    }

    /// Counts a request that is refused, or would be, by the rule with this index.
    pub(crate) fn count_refusal(
        &self,
        subject: RequestSubject<ShapedText<'_>>,
        rule: Option<usize>,
        write: bool,
        refusal: &RefusalDetails<'_>,
    ) {
        let kind = TrafficKey {
            subject,
            rule,
            write,
            has_token: refusal.token.is_some(),
            outcome: match refusal.observed {
                true => TrafficOutcome::WouldBeRefused(refusal.reason),
                false => TrafficOutcome::Refused(refusal.reason),
            },
        };
        self.count(kind, refusal.client);
    }

    fn count(&self, kind: TrafficKey<ShapedText<'_>>, client: IpAddr) {
        let key = self.hasher.hash_one(kind);
        let now = SystemTime::now();
        let table = &mut *self.tables.local().lock();
        let counted = match table.kinds.get_unless_full(key) {
            Some(counted) => counted,
            None => {
                let share = ShareId(
                    self.hasher
                        .hash_one((client, kind.rule, kind.write, kind.outcome)),
                );
                let new = || TrafficCount::new(kind, client);
                table
                    .kinds
                    .touch_with_on_evict(key, share, new, |lost| table.left_out += lost.count)
            }
        };
        counted.count += 1;
        counted.last_client = client;
        counted.last_at = now;
    }

    /// Keeps a sample of the request's resource names, as far as they come from rules with `mode: observe`.
    pub(crate) fn record_resources(&self, claims: &RequestClaims) {
        for claim in claims.all().filter(|claim| claim.mode == RuleMode::Observe) {
            let ids = shape::forms_in(claim.resource);
            let key = self.hasher.hash_one((claim.rule, claim.fence, &ids));
            let names = &mut self.tables.local().lock().names;
            let similar = match names.get_unless_full(key) {
                Some(similar) => similar,
                None => names.touch(key, ShareId(claim.rule as u64), || {
                    SimilarNames::new(&self.rules[claim.rule], claim.fence, &ids)
                }),
            };
            similar.add(claim.resource);
        }
    }

    /// Records the time that the store took for a write.
    #[inline(never)]
    pub(crate) fn record_write_time(&self, took: Duration) {
        let seconds_ms = took.as_secs().saturating_mul(1000);
        let ms = seconds_ms.saturating_add(took.subsec_nanos().div_ceil(1_000_000).into());
        if ms > self.slowest_write_ms.load(Ordering::Relaxed) {
            self.slowest_write_ms.fetch_max(ms, Ordering::Relaxed);
        }
    }

    /// Forgets all that was counted.
    pub(crate) fn reset(&self) {
        for table in self.tables.iter() {
            *table.lock() = TrafficTable::default();
        }
        self.slowest_write_ms.store(0, Ordering::Relaxed);
        *self.since.lock() = Instant::now();
    }

    /// Adds all that was counted to the report of its listener.
    pub(crate) fn fill(&self, report: &mut ListenerTraffic) {
        report.rules = self.rules.iter().map(ToString::to_string).collect();
        report.seconds = self.since.lock().elapsed().as_secs();
        report.slowest_write_ms = Some(self.slowest_write_ms.load(Ordering::Relaxed)).filter(|ms| *ms > 0);
        for table in self.tables.iter() {
            let table = table.lock();
            let kinds: Vec<TrafficCount> = table.kinds.values().cloned().collect();
            report.resources.extend(table.names.values().cloned());
            report.left_out += table.left_out;
            drop(table);
            report
                .kinds
                .extend(kinds.into_iter().map(|counted| self.show(counted)));
        }
        report.merge_equal_entries();
    }

    fn show(&self, counted: TrafficCount) -> KindOfRequest {
        let kind = counted.kind;
        let since_1970 = counted.last_at.duration_since(UNIX_EPOCH).unwrap_or_default();
        let (enforcing, reason) = match kind.outcome {
            TrafficOutcome::Forwarded if kind.has_token => (EnforcedOutcome::Admit, None),
            TrafficOutcome::Forwarded => (EnforcedOutcome::Pass, None),
            TrafficOutcome::WouldBeRefused(reason) | TrafficOutcome::Refused(reason) => {
                (EnforcedOutcome::Refuse, Some(reason))
            }
        };
        KindOfRequest {
            request: kind.subject,
            rule: kind.rule.map(|rule| self.rules[rule].to_string()),
            write: kind.write,
            token: kind.has_token,
            enforcing,
            reason: reason.map(|reason| reason.as_str().to_owned()),
            forwarded: !matches!(kind.outcome, TrafficOutcome::Refused(_)),
            count: counted.count,
            last_client: counted.last_client,
            last_at: rfc3339(u64::try_from(since_1970.as_millis()).unwrap_or_default()),
        }
    }
}

impl Default for TrafficTable {
    fn default() -> Self {
        TrafficTable {
            kinds: FairMap::new(KINDS_MAX),
            names: FairMap::new(FORMS_MAX),
            left_out: 0,
        }
    }
}

impl TrafficCount {
    fn new(kind: TrafficKey<ShapedText<'_>>, client: IpAddr) -> TrafficCount {
        TrafficCount {
            kind: TrafficKey {
                subject: kind.subject.kept(),
                rule: kind.rule,
                write: kind.write,
                has_token: kind.has_token,
                outcome: kind.outcome,
            },
            count: 0,
            last_client: client,
            last_at: UNIX_EPOCH,
        }
    }
}

impl RequestSubject<ShapedText<'_>> {
    /// A copy of bounded size. Commands are in capitals, as people write them.
    fn kept(&self) -> RequestSubject<String> {
        let kept = |part: &ShapedText<'_>| String::from(&*BoundedText::of(part));
        match self {
            RequestSubject::Path { method, path } => RequestSubject::Path {
                method: kept(method),
                path: kept(path),
            },
            RequestSubject::Key { command, key } => RequestSubject::Key {
                command: kept(command).to_ascii_uppercase(),
                key: kept(key),
            },
            RequestSubject::Command {
                command,
                undeclared_keys,
            } => RequestSubject::Command {
                command: kept(command).to_ascii_uppercase(),
                undeclared_keys: *undeclared_keys,
            },
            RequestSubject::Login { database, user } => RequestSubject::Login {
                database: kept(database),
                user: kept(user),
            },
            RequestSubject::Other => RequestSubject::Other,
        }
    }
}

impl fmt::Display for RequestSubject<String> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RequestSubject::Path { method, path } => write!(f, "{method} {path}"),
            RequestSubject::Key { command, key } => write!(f, "{command} {key}"),
            RequestSubject::Command { command, .. } => f.write_str(command),
            RequestSubject::Login { database, user } => write!(f, "database={database} user={user}"),
            RequestSubject::Other => f.write_str("-"),
        }
    }
}

/// How many kinds a thread keeps, and how many a report has for one listener.
const KINDS_MAX: usize = 2048;
/// The most groups of [`SimilarNames`] that a thread keeps.
const FORMS_MAX: usize = 512;

#[cfg(test)]
mod tests;
