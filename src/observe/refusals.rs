//! Reports refusals and raises: in the log, in the recent activity, and as events. A *raise* is the change of a
//! resource's mark (its highest stored token) to a higher token.
//!
//! The log is rate-limited, so that a client can't fill it. The first refusals of a client are written in full. The
//! others are counted, and every [`WINDOW`] the log gives their number for each resource. Raises are only summed up
//! above a rate that the configuration sets.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::Metrics;
use super::events::{BoundedText, GateEventKind, RaiseDetails, RaiseSource, RefusalDetails};
use super::log::VALUE_BYTES_MAX;
use super::rate_limit::RateWindow;
use super::statement::{EventRemarks, READ_ADVICE, RaiserInfo};
use crate::base::Reason;
use crate::base::time::rfc3339;
use crate::observe::record;

/// How long repeated refusals are counted before the log gives their number.
const WINDOW: Duration = Duration::from_secs(10);
/// How many refusals of one group are written in full in each window.
const FULL_LINES_PER_GROUP_MAX: u32 = 5;
/// How many groups are counted separately. Refusals of further groups are counted together.
const GROUPS_MAX: usize = 1024;
/// How many refusals of all clients are written in full in a second.
const FULL_LINES_PER_SECOND_MAX: u32 = 100;
/// The most resources that are counted by name: in one group, and in all groups together. Each resource takes a log
/// line, and all lines of a window must fit into the log's queue.
const NAMES_PER_GROUP_MAX: usize = 16;
const NAMES_MAX: usize = 256;

/// The refusals that the log has not reported yet.
#[derive(Debug, Default)]
pub(crate) struct RefusalLogLimiter {
    groups: HashMap<RefusalGroup, RefusalCount>,
    /// The refusals that were written in full in the present second.
    second: RateWindow,
    /// How many resources all groups count by name.
    names: usize,
}

/// The raises of the present second, and those that the log has left out.
#[derive(Debug, Default)]
pub(super) struct RaiseLogLimiter {
    second: RateWindow,
    per_second_max: Option<u32>,
}

/// Refusals that count as repetitions of one another.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct RefusalGroup {
    /// `None` for the refusals that found no room for a group of their own.
    client: Option<IpAddr>,
    listener: Box<str>,
    rule: Option<Box<str>>,
    reason: Option<Reason>,
    observed: bool,
}

#[derive(Debug)]
struct RefusalCount {
    since: Instant,
    in_full: u32,
    /// The refusals that were not written.
    more: u64,
    /// The part of `more` whose resources are known.
    by_resource: BTreeMap<Box<str>, u64>,
    /// Some refusals had a resource that found no room in `by_resource`.
    other_resources: bool,
}

impl RefusalCount {
    /// Counts a refusal for its resource, if there is room. `names` is the number of names in all groups.
    fn record_resource(&mut self, resource: &str, names: &mut usize) {
        let has_room = self.by_resource.len() < NAMES_PER_GROUP_MAX && *names < NAMES_MAX;
        if let Some(times) = self.by_resource.get_mut(resource) {
            *times += 1;
        } else if has_room && resource.len() < VALUE_BYTES_MAX {
            self.by_resource.insert(resource.into(), 1);
            *names += 1;
        } else {
            self.other_resources = true;
        }
    }

    /// The number for each named resource, and then for the rest.
    fn sums(&self) -> impl Iterator<Item = (Option<&str>, u64)> {
        let rest = self.more - self.by_resource.values().sum::<u64>();
        let named = self
            .by_resource
            .iter()
            .map(|(name, times)| (Some(&**name), *times));
        named.chain((rest > 0).then_some((None, rest)))
    }
}

impl RefusalLogLimiter {
    /// Counts a refusal. Returns whether the log writes it in full.
    fn logs_in_full(&mut self, refusal: &RefusalDetails<'_>, now: Instant) -> bool {
        let group = self.group_of(refusal);
        let count = self.groups.entry(group).or_insert(RefusalCount {
            since: now,
            in_full: 0,
            more: 0,
            by_resource: BTreeMap::new(),
            other_resources: false,
        });
        let in_full = count.in_full < FULL_LINES_PER_GROUP_MAX
            && self.second.try_acquire(now, FULL_LINES_PER_SECOND_MAX);
        match in_full {
            true => count.in_full += 1,
            false => count.more += 1,
        }
        if !in_full && let Some(resource) = refusal.resource {
            count.record_resource(resource, &mut self.names);
        }
        in_full
    }

    /// Takes the groups whose window is over, or all of them.
    fn take(&mut self, now: Instant, all: bool) -> Vec<(RefusalGroup, RefusalCount)> {
        let is_over =
            |_: &RefusalGroup, count: &mut RefusalCount| all || now.duration_since(count.since) >= WINDOW;
        let over: Vec<(RefusalGroup, RefusalCount)> = self.groups.extract_if(is_over).collect();
        for (_, count) in &over {
            self.names -= count.by_resource.len();
        }
        over
    }

    fn group_of(&self, refusal: &RefusalDetails<'_>) -> RefusalGroup {
        let group = RefusalGroup {
            client: Some(refusal.client),
            listener: refusal.listener.into(),
            rule: refusal.rule.map(Into::into),
            reason: Some(refusal.reason),
            observed: refusal.observed,
        };
        if self.groups.len() < GROUPS_MAX || self.groups.contains_key(&group) {
            return group;
        }
        RefusalGroup {
            client: None,
            rule: None,
            reason: None,
            ..group
        }
    }
}

impl Metrics {
    /// Reports a refusal in the log and as an event.
    pub(crate) fn refusal(&self, refusal: RefusalDetails<'_>, remarks: &EventRemarks) {
        if self.refusals.lock().logs_in_full(&refusal, Instant::now()) {
            log_in_full(&refusal, remarks);
        }
        self.recent.record_refusal(refusal, remarks);
        self.events.refusal(refusal, remarks);
    }

    /// From now on the log writes at most so many raises in a second, and counts the others.
    pub(crate) fn limit_raises(&self, per_second_max: usize) {
        self.raises.lock().per_second_max = Some(u32::try_from(per_second_max).unwrap_or(u32::MAX));
    }

    /// Reports a mark that has become durable, in the log and as an event.
    pub(crate) fn raise(&self, raise: RaiseDetails<'_>, raiser: &RaiserInfo) {
        let remarks = EventRemarks::of(raiser);
        let shown = |token| tracing::field::display(raise.format.show(token));
        let mut raises = self.raises.lock();
        let logs_in_full = raises
            .per_second_max
            .is_none_or(|max| raises.second.try_acquire(Instant::now(), max));
        drop(raises);
        if logs_in_full {
            tracing::info!(
                resource = raise.resource,
                token = shown(raise.token),
                before = raise.before.map(shown),
                client = %raise.by,
                drained_ms = u64::try_from(raise.drained.as_millis()).unwrap_or(u64::MAX),
                by_read = remarks.by_read.then_some(true),
                client_login = remarks.client_login(),
                client_says = remarks.client_says(),
                client_says_lock = remarks.client_says_lock(),
                "{}", if raise.by == RaiseSource::Watch { record::SHUT_OUT } else { record::RAISED }
            );
        }
        self.recent.record_raise(&raise, raiser);
        let text = |token| BoundedText::of(raise.format.show(token));
        self.events.publish_with(&remarks, || GateEventKind::Raised {
            resource: BoundedText::of(raise.resource),
            token: text(raise.token),
            highest: raise.highest.map(text),
            drained: raise.drained,
            by: raise.by,
        });
    }

    /// Logs how many raises were only counted, and how many refusals for each group whose window is over. To be
    /// called about once a second, and with `all` at the end of the process.
    pub(crate) fn log_repeated_refusals(&self, all: bool) {
        let times = std::mem::take(&mut self.raises.lock().second.left_out);
        if times > 0 {
            tracing::info!(times, "{}", record::RAISED_AGAIN);
        }
        let now = Instant::now();
        let groups = self.refusals.lock().take(now, all);
        for (group, count) in groups {
            for (resource, times) in count.sums() {
                let seconds = now.duration_since(count.since).as_secs().max(1);
                tracing::info!(
                    times,
                    seconds,
                    client = group.client.map(tracing::field::display),
                    listener = &*group.listener,
                    rule = group.rule.as_deref(),
                    reason = group.reason.map(Reason::as_str),
                    resource,
                    other_resources = (resource.is_none() && count.other_resources).then_some(true),
                    "{}",
                    match group.observed {
                        true => record::OBSERVED_AGAIN,
                        false => record::REFUSED_AGAIN,
                    }
                );
            }
        }
    }
}

fn log_in_full(refusal: &RefusalDetails<'_>, remarks: &EventRemarks) {
    let last = refusal.last_raise;
    tracing::info!(
        listener = refusal.listener,
        rule = refusal.rule,
        client = %refusal.client,
        peer = refusal.peer.map(tracing::field::display),
        method = refusal.method,
        path = refusal.path,
        command = refusal.command,
        request_id = refusal.request_id,
        reason = refusal.reason.as_str(),
        status = refusal.status,
        resource = refusal.resource,
        token = refusal.token,
        highest = refusal.highest,
        raised_by = last.map(|last| tracing::field::display(last.by)),
        raised_at = last.map(|last| rfc3339(last.at_ms)),
        raiser_gate = remarks.raiser_gate.as_deref(),
        detail = Some(refusal.detail).filter(|detail| !detail.is_empty()),
        raised_by_read = remarks.by_read.then_some(true),
        advice = remarks.by_read.then_some(READ_ADVICE),
        client_login = remarks.client_login(),
        raiser_login = remarks.raiser_login(),
        // The clients' own words come last, because a line that is too long loses its last fields.
        client_says = remarks.client_says(),
        client_says_lock = remarks.client_says_lock(),
        raiser_says = remarks.raiser_says(),
        raiser_says_lock = remarks.raiser_says_lock(),
        "{}",
        match (refusal.observed, refusal.reason) {
            (true, _) => record::OBSERVED,
            (false, Reason::UpstreamFailed | Reason::UpstreamTimeout) => record::RESPONSE_LOST,
            (false, _) => record::REFUSED,
        }
    );
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::time::{Duration, Instant};

    use super::{FULL_LINES_PER_GROUP_MAX, FULL_LINES_PER_SECOND_MAX, GROUPS_MAX, RefusalLogLimiter, WINDOW};
    use crate::base::Reason;
    use crate::observe::events::RefusalDetails;

    fn refusal(client: u32, reason: Reason) -> RefusalDetails<'static> {
        RefusalDetails {
            listener: "l",
            rule: Some("r"),
            ..RefusalDetails::new(reason, IpAddr::V4(Ipv4Addr::from_bits(client)))
        }
    }

    #[test]
    fn the_first_refusals_are_written_whole_and_the_rest_is_counted() {
        let mut refusals = RefusalLogLimiter::default();
        let start = Instant::now();
        let stale = refusal(1, Reason::StaleToken);
        let written = (0..1000).filter(|_| refusals.logs_in_full(&stale, start)).count();
        assert_eq!(written as u32, FULL_LINES_PER_GROUP_MAX);
        assert!(
            refusals.logs_in_full(&refusal(1, Reason::MissingToken), start),
            "another reason"
        );
        assert!(
            refusals.logs_in_full(&refusal(2, Reason::StaleToken), start),
            "another client"
        );
        assert!(refusals.take(start + WINDOW / 2, false).is_empty());
        let over = refusals.take(start + WINDOW, false);
        let more: u64 = over.iter().map(|(_, count)| count.more).sum();
        assert_eq!(
            (over.len(), more),
            (3, 1000 - u64::from(FULL_LINES_PER_GROUP_MAX))
        );
        assert!(refusals.logs_in_full(&stale, start + WINDOW), "a new window");
    }

    #[test]
    fn many_clients_together_neither_fill_the_log_nor_the_memory() {
        let mut refusals = RefusalLogLimiter::default();
        let start = Instant::now();
        let clients = 100_000;
        let written = (0..clients)
            .filter(|client| refusals.logs_in_full(&refusal(*client, Reason::StaleToken), start))
            .count();
        assert_eq!(written as u32, FULL_LINES_PER_SECOND_MAX);
        let groups = refusals.take(start, true);
        assert!(groups.len() <= GROUPS_MAX + 1, "{}", groups.len());
        let counted: u64 = groups
            .iter()
            .map(|(_, count)| count.more + u64::from(count.in_full))
            .sum();
        assert_eq!(counted, u64::from(clients), "none is lost");
        assert!(refusals.logs_in_full(&refusal(1, Reason::StaleToken), start + Duration::from_secs(1)));
    }
}
