//! Chooses the primary among a database's hosts, from the results of polling them. This module does no I/O.
//!
//! The primary is the only host that takes writes. But an old primary can come back after a failover and take
//! writes too, and the gate must not use it. A writable host counts as an old primary in two cases:
//!
//! - Another host has a higher PostgreSQL timeline, which counts the promotions.
//! - A gate has switched from it to another host, and no gate has seen it read-only since.

use std::collections::HashMap;
use std::time::Instant;

use crate::config::UpstreamUrl;
use crate::gate::upstream::polling::{PollError, PollResult};
use crate::gate::upstream::primary::{KnownPrimaries, PrimaryRecord, UpstreamStatus};
use crate::observe::UpstreamState;

/// A server's response to a poll.
#[derive(Clone, Default, Debug)]
pub(crate) struct ServerRole {
    /// Identifies the server. Two addresses of one server give the same value.
    pub(crate) identity: String,
    /// For a server that takes no writes: the evidence for that, such as a read-only setting.
    pub(crate) replica: Option<&'static str>,
    pub(crate) timeline: Option<PostgresTimeline>,
    /// For a node of a Redis Cluster: whether the cluster serves its keys.
    pub(crate) is_cluster_up: Option<bool>,
}

/// PostgreSQL's count of promotions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PostgresTimeline {
    /// Identifies the cluster, and is the same for all its copies. Only timelines of one cluster can be compared.
    pub(crate) system: String,
    pub(crate) number: u64,
}

/// A host, and its latest response.
pub(super) struct PolledHost {
    url: UpstreamUrl,
    polled: Option<PollResult<ServerRole>>,
    /// Since when all responses of the host have said that it takes writes.
    writable_since: Option<Instant>,
}

/// The conclusions from earlier responses.
#[derive(Default)]
pub(super) struct HostHistory {
    /// The highest timeline of each cluster.
    timelines: HashMap<String, u64>,
    /// The hosts that took writes when they last answered, by their indexes in the URL.
    writers: HashMap<usize, WritableHost>,
    /// The indexes of the hosts that are listed in [`KnownPrimaries::replaced`].
    replaced: Vec<usize>,
}

struct WritableHost {
    role: ServerRole,
    past: WriterHistory,
}

#[derive(Clone, Copy, PartialEq, Eq)]
/// What speaks against using a host that takes writes.
enum WriterHistory {
    Clean,
    /// The host has taken writes at the same time as another. If it stops answering, it may still do so.
    Concurrent,
    /// The gate has switched from this host to another primary.
    Replaced,
}

impl PolledHost {
    pub(super) fn new(url: UpstreamUrl) -> PolledHost {
        PolledHost {
            url,
            polled: None,
            writable_since: None,
        }
    }

    pub(super) fn record_poll(&mut self, polled: PollResult<ServerRole>, now: Instant) {
        let is_writable = polled.response.as_ref().is_ok_and(|role| role.replica.is_none());
        self.writable_since = is_writable.then(|| self.writable_since.unwrap_or(now));
        self.polled = Some(polled);
    }

    fn was_polled_after(&self, moment: Instant) -> bool {
        self.polled
            .as_ref()
            .is_some_and(|polled| polled.sent_at >= moment)
    }

    fn server(&self, role: &ServerRole) -> PrimaryRecord {
        PrimaryRecord {
            url: self.url.to_string(),
            identity: role.identity.clone(),
            timeline: role.timeline.as_ref().map(|timeline| timeline.number),
        }
    }

    fn response(&self) -> Option<&Result<ServerRole, PollError>> {
        self.polled.as_ref().map(|polled| &polled.response)
    }
}

impl HostHistory {
    /// Like [`HostHistory::choose`], but also reads and updates `known`, the shared knowledge of all gates. A poll that
    /// began before `since` may be older than `known`, so from such a poll only the timeline is added to `known`.
    pub(super) fn choose_with(
        &mut self,
        hosts: &[PolledHost],
        present: Option<&UpstreamUrl>,
        known: &mut KnownPrimaries,
        since: Instant,
    ) -> Option<UpstreamStatus> {
        self.merge_known(hosts, known, since);
        // Another gate may have chosen its primary only because it can't reach the primary that this gate uses. If
        // this gate sees both hosts take writes, it uses neither.
        let responses = |last: &PrimaryRecord| {
            hosts
                .iter()
                .any(|host| host.writable_since.is_some() && host.url.to_string() == last.url)
        };
        if known.primary.as_ref().is_some_and(responses) {
            self.replaced.retain(|at| {
                hosts[*at].writable_since.is_none()
                    || Some(&hosts[*at].url) != present && self.writers[at].past != WriterHistory::Concurrent
            });
        }
        let status = self.choose(hosts, present)?;
        let chosen = hosts
            .iter()
            .position(|host| Some(&host.url) == status.server.as_ref());
        if let Some(at) = chosen.filter(|_| status.state == UpstreamState::Primary) {
            let server = hosts[at].server(&self.writers[&at].role);
            let is_recorded = known
                .primary
                .as_ref()
                .is_some_and(|last| last.is_same_server(&server) && last.timeline == server.timeline);
            // A poll from before the recorded primary's promotion must not make that primary count as replaced.
            let is_outdated = |host: &PolledHost| {
                matches!(host.response(), Some(Ok(_) | Err(PollError::Down))) && !host.was_polled_after(since)
            };
            if !is_recorded && (known.primary.is_none() || !hosts.iter().any(is_outdated)) {
                known.replaced.extend(known.primary.take());
                known.replaced.retain(|old| !old.is_same_server(&server));
                known.primary = Some(server);
            }
        }
        Some(status)
    }

    fn merge_known(&mut self, hosts: &[PolledHost], known: &mut KnownPrimaries, since: Instant) {
        self.replaced.clear();
        for (at, host) in hosts.iter().enumerate() {
            self.learn(at, host);
            if let Some(writer) = self.writers.get(&at) {
                let server = host.server(&writer.role);
                let is_old = |old: &PrimaryRecord| {
                    old.is_same_server(&server)
                        && old
                            .timeline
                            .zip(server.timeline)
                            .is_none_or(|(then, now)| now <= then)
                };
                self.replaced
                    .extend(known.replaced.iter().any(is_old).then_some(at));
            } else if let Some(Ok(role)) = host.response().filter(|_| host.was_polled_after(since)) {
                let replica = host.server(role);
                known.replaced.retain(|old| !old.is_same_server(&replica));
                known.primary.take_if(|last| last.is_same_server(&replica));
            }
        }
        for (system, number) in &self.timelines {
            known.record_timeline(system, *number);
        }
        self.timelines.extend(known.timelines.clone());
    }

    /// Decides which host to use. `present` is the server in use. `None` means that responses are still missing, and
    /// nothing changes.
    fn choose(&mut self, hosts: &[PolledHost], present: Option<&UpstreamUrl>) -> Option<UpstreamStatus> {
        hosts
            .iter()
            .enumerate()
            .for_each(|(at, host)| self.learn(at, host));
        let present = hosts.iter().position(|host| Some(&host.url) == present);
        let is_complete = hosts.iter().all(|host| host.polled.is_some());
        let is_candidate =
            |at: &usize| hosts[*at].writable_since.is_some() && self.why_old_primary(*at).is_none();
        let candidates: Vec<usize> = (0..hosts.len()).filter(is_candidate).collect();
        let errors = self.errors(hosts);
        let Some(chosen) = present
            .filter(|at| candidates.contains(at))
            .or(candidates.first().copied())
        else {
            return match present.filter(|at| self.may_still_write(*at, &hosts[*at])) {
                Some(at) => is_complete
                    .then(|| UpstreamStatus::of(UpstreamState::Unconfirmed, Some(&hosts[at].url), errors)),
                None => (is_complete || present.is_some()).then(|| self.without_primary(hosts)),
            };
        };
        let identity = self.writers[&chosen].role.identity.clone();
        if let Some(other) = candidates
            .iter()
            .find(|at| self.writers[at].role.identity != identity)
        {
            return self.resolve_two_writers(hosts, [chosen, *other], present);
        }
        if present != Some(chosen) {
            if !is_complete {
                let must_leave = present.is_some_and(|at| hosts[at].polled.is_some());
                return must_leave
                    .then(|| UpstreamStatus::no_primary(["not all hosts have answered yet".to_owned()]));
            }
            if let Some(blocker) = (0..hosts.len()).find_map(|at| self.failover_blocker(at, &hosts[at])) {
                let why = format!("{} takes writes, but {blocker}", hosts[chosen].url);
                return Some(UpstreamStatus::no_primary([why]));
            }
        }
        for writer in self.writers.values_mut() {
            writer.past = match writer.role.identity == identity {
                true => WriterHistory::Clean,
                false => WriterHistory::Replaced,
            };
        }
        is_complete.then(|| UpstreamStatus::of(UpstreamState::Primary, Some(&hosts[chosen].url), errors))
    }

    /// Updates the history with the latest response of the host with the index `at`.
    fn learn(&mut self, at: usize, host: &PolledHost) {
        let role = match host.response() {
            Some(Ok(role)) => role.clone(),
            Some(Err(PollError::Down)) => {
                let writer = self
                    .writers
                    .get_mut(&at)
                    .filter(|writer| writer.past == WriterHistory::Concurrent);
                return writer
                    .into_iter()
                    .for_each(|writer| writer.past = WriterHistory::Clean);
            }
            Some(Err(_)) | None => return,
        };
        if let Some(PostgresTimeline { system, number }) = &role.timeline {
            let highest = self.timelines.entry(system.clone()).or_default();
            *highest = (*highest).max(*number);
        }
        let before = self.writers.remove(&at);
        if role.replica.is_none() {
            let is_promoted_anew = |before: &WritableHost| match (&before.role.timeline, &role.timeline) {
                (Some(old), Some(new)) => old.system == new.system && old.number < new.number,
                _ => false,
            };
            let past = before.filter(|before| !is_promoted_anew(before));
            let past = past.map_or(WriterHistory::Clean, |before| before.past);
            self.writers.insert(at, WritableHost { role, past });
        }
    }

    /// If the host with this index is an old primary: the reason and a hint.
    fn why_old_primary(&self, at: usize) -> Option<String> {
        let WritableHost { role, past } = self.writers.get(&at)?;
        let timeline = role.timeline.as_ref();
        let numbers = timeline.map(|timeline| (timeline.number, self.timelines[&timeline.system]));
        match numbers.filter(|(own, highest)| own < highest) {
            Some((own, highest)) => Some(format!(
                "it has timeline {own}, and another host has had {highest}; make it a standby. {FORGET_PRIMARY_HINT}"
            )),
            None => (*past == WriterHistory::Replaced || self.replaced.contains(&at)).then(|| {
                format!(
                    "another host has been the primary after it; make it read-only. {FORGET_PRIMARY_HINT}"
                )
            }),
        }
    }

    /// Whether a host that gives no response may still be the primary. A slow primary must not lose its sessions.
    fn may_still_write(&self, at: usize, host: &PolledHost) -> bool {
        matches!(
            host.response(),
            None | Some(Err(PollError::NoResponse(_)
                | PollError::UserLimit(_)
                | PollError::Refused(_)))
        ) && self.why_old_primary(at).is_none()
    }

    /// Why this host prevents a switch to another host, if it does.
    fn failover_blocker(&self, at: usize, host: &PolledHost) -> Option<String> {
        let was_concurrent = self
            .writers
            .get(&at)
            .is_some_and(|writer| writer.past == WriterHistory::Concurrent);
        match host.response()? {
            Err(_) if self.why_old_primary(at).is_some() => None,
            Err(error @ PollError::Refused(_)) => {
                Some(format!("another may do so too. {}", error.of(&host.url)))
            }
            Err(PollError::NoResponse(_) | PollError::UserLimit(_)) if was_concurrent => Some(format!(
                "so did {}, which is silent now; stop it or make it read-only, or take it out of upstream.url",
                host.url
            )),
            Ok(_) | Err(_) => None,
        }
    }

    /// Decides the status when two hosts take writes. After a quick switch-over, the response of one host may only be
    /// out of date, so the conflict counts only after both were polled again.
    fn resolve_two_writers(
        &mut self,
        hosts: &[PolledHost],
        mut both: [usize; 2],
        present: Option<usize>,
    ) -> Option<UpstreamStatus> {
        both.sort_unstable();
        let [one, other] = both.map(|at| &hosts[at]);
        let began = one.writable_since.max(other.writable_since);
        let is_confirmed = |host: &PolledHost| host.polled.as_ref().map(|polled| polled.sent_at) >= began;
        if !is_confirmed(one) || !is_confirmed(other) {
            return present
                .map(|_| UpstreamStatus::no_primary(["another host has begun to take writes".to_owned()]));
        }
        for at in both {
            self.writers
                .entry(at)
                .and_modify(|writer| writer.past = WriterHistory::Concurrent);
        }
        Some(UpstreamStatus::no_primary([format!(
            "{} and {} both take writes, and nothing shows which is the newer; make one of them read-only or a \
             standby, or stop it",
            one.url, other.url
        )]))
    }

    fn without_primary(&self, hosts: &[PolledHost]) -> UpstreamStatus {
        let replicas = hosts.iter().filter_map(|host| {
            let sign = host.response()?.as_ref().ok()?.replica?;
            Some(format!("{}: {sign}", host.url))
        });
        let first = "no host is the primary; promote one, or start the primary".to_owned();
        UpstreamStatus::no_primary([first].into_iter().chain(replicas).chain(self.errors(hosts)))
    }

    /// A sentence for each host that gives no response, and for each old primary.
    fn errors(&self, hosts: &[PolledHost]) -> Vec<String> {
        let error_of = |(at, host): (usize, &PolledHost)| match host.response()? {
            Ok(_) => Some(format!(
                "{} takes writes and is not used: {}",
                host.url,
                self.why_old_primary(at)?
            )),
            Err(error) => Some(error.of(&host.url)),
        };
        hosts.iter().enumerate().filter_map(error_of).collect()
    }
}

const FORGET_PRIMARY_HINT: &str =
    "If it is meant to be the primary, run `fencegate reload --forget-primary LISTENER`";

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{
        HostHistory, KnownPrimaries, PollError, PollResult, PolledHost, PostgresTimeline, ServerRole,
        UpstreamUrl,
    };

    /// Each word is a response of host `a`, `b` or `c`: `w` writable, `r` replica, `s` silent, `d` down or `x` refuses.
    /// A digit is its timeline, and `=` means the same server as `a`. Returns the host in use after each response.
    fn used(responses: &str) -> String {
        used_with(&mut KnownPrimaries::default(), Duration::ZERO, responses)
    }

    /// Like `used`, for a gate that reads `known` at `read_after` since its start. Responses come every two seconds.
    fn used_with(known: &mut KnownPrimaries, read_after: Duration, responses: &str) -> String {
        let since = Instant::now() + read_after;
        let url = |name| UpstreamUrl::of_address(&format!("{name}:1")).unwrap();
        let count = if responses.contains('c') { 3 } else { 2 };
        let mut hosts: Vec<PolledHost> = "abc".chars().take(count).map(url).map(PolledHost::new).collect();
        let mut memory = HostHistory::default();
        let mut present = None::<UpstreamUrl>;
        let mut now = Instant::now();
        let record_poll = |word: &str| {
            let role = |replica| ServerRole {
                is_cluster_up: None,
                identity: if word.ends_with('=') { "a" } else { &word[..1] }.to_owned(),
                replica,
                timeline: word[2..].parse().ok().map(|number| PostgresTimeline {
                    system: String::new(),
                    number,
                }),
            };
            let response = match &word[1..2] {
                "w" => Ok(role(None)),
                "r" => Ok(role(Some("replica"))),
                "s" => Err(PollError::NoResponse(String::new())),
                "d" => Err(PollError::Down),
                _ => Err(PollError::Refused(String::new())),
            };
            let asked_at = now + Duration::from_secs(1);
            now += Duration::from_secs(2);
            hosts[usize::from(word.as_bytes()[0] - b'a')].record_poll(
                PollResult {
                    response,
                    sent_at: asked_at,
                },
                now,
            );
            if let Some(status) = memory.choose_with(&hosts, present.as_ref(), known, since) {
                present = status.server;
            }
            present
                .as_ref()
                .and_then(UpstreamUrl::host)
                .unwrap_or("-")
                .to_owned()
        };
        responses.split(' ').map(record_poll).collect()
    }

    #[test]
    fn first_choice_waits_for_a_response_or_the_silence_of_each_host() {
        assert_eq!(used("aw br"), "-a");
        assert_eq!(used("aw bs"), "-a");
        assert_eq!(used("aw bw"), "--");
        assert_eq!(used("aw bw= aw bw="), "-aaa");
    }

    #[test]
    fn host_that_refuses_the_login_may_be_a_primary() {
        assert_eq!(used("aw bx br bx"), "--aa");
    }

    #[test]
    fn silent_primary_is_kept_until_another_takes_writes() {
        assert_eq!(used("aw br as aw as bw"), "-aaaab");
        assert_eq!(used("aw br ad aw ar"), "-a-a-");
    }

    #[test]
    fn old_primary_is_not_used_before_it_has_been_a_replica() {
        assert_eq!(used("aw br ad bw aw bs bd ar aw"), "-a-bbb--a");
    }

    #[test]
    fn silence_does_not_decide_between_two_primaries() {
        assert_eq!(used("aw br bw aw bw as aw bs bw ad"), "-a-------b");
        assert_eq!(used("aw br bw ar"), "-a-b");
    }

    #[test]
    fn next_gate_knows_the_old_primary() {
        for (first, next, wanted) in [
            ("aw br ad bw", "aw bd ar aw", "---a"),
            ("ad bw2", "aw1 bs aw3", "--a"),
            ("aw br ar bw", "aw bd", "-a"),
        ] {
            let mut known = KnownPrimaries::default();
            used_with(&mut known, Duration::ZERO, first);
            assert_eq!(used_with(&mut known, Duration::ZERO, next), wanted, "{first}");
        }
    }

    #[test]
    fn answers_from_before_another_gates_choice_do_not_undo_it() {
        let mut known = KnownPrimaries::default();
        used_with(&mut known, Duration::ZERO, "ar bw");
        let before = known.clone();
        used_with(&mut known, Duration::from_secs(60), "aw br");
        assert_eq!(known, before);
    }

    #[test]
    fn higher_timeline_is_the_newer() {
        assert_eq!(used("aw1 br1 bw2 aw1 bd aw1 aw3"), "-abb--a");
        assert_eq!(used("bw2 aw1"), "-b");
        assert_eq!(used("aw1 bd cr2"), "---");
        assert_eq!(used("ad bw2 cw2 bw2"), "----");
    }
}
