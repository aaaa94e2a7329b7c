//! Which of a database's hosts is the primary. Pure.
//!
//! It is the only one that takes writes. Two things show that a host which takes writes is an old primary:
//! another has a higher timeline, or a gate has gone from it to another and none has seen it read-only since.

use std::collections::HashMap;
use std::time::Instant;

use crate::config::Url;
use crate::gate::upstream::asking::{PollError, Polled};
use crate::gate::upstream::guide::{Finding, Known, Server};
use crate::observe::UpstreamState;

/// What a server says about itself.
#[derive(Clone, Default, Debug)]
pub(crate) struct Role {
    /// The same for two addresses of one server.
    pub(crate) identity: String,
    /// How it is known that the server takes no writes.
    pub(crate) replica: Option<&'static str>,
    pub(crate) timeline: Option<Timeline>,
    /// For a node of a Redis Cluster: whether the cluster serves its keys.
    pub(crate) is_cluster_up: Option<bool>,
}

/// PostgreSQL's count of promotions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Timeline {
    /// The same for all copies of one cluster. Only their numbers can be compared.
    pub(crate) system: String,
    pub(crate) number: u64,
}

/// A host, and its latest answer.
pub(super) struct Host {
    url: Url,
    polled: Option<Polled<Role>>,
    /// Since when all its answers have said that it takes writes.
    writable_since: Option<Instant>,
}

/// What earlier answers have shown.
#[derive(Default)]
pub(super) struct Memory {
    /// The highest timeline of each cluster.
    timelines: HashMap<String, u64>,
    /// The hosts that took writes when they last answered, by their places in the URL.
    writers: HashMap<usize, Writer>,
    /// The places of the hosts that [`Known::replaced`] has.
    replaced: Vec<usize>,
}

struct Writer {
    role: Role,
    past: Past,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Past {
    Clean,
    /// It has taken writes at the same time as another. Its silence doesn't show that this has ended.
    Concurrent,
    /// The gate has gone to another primary.
    Replaced,
}

impl Host {
    pub(super) fn new(url: Url) -> Host {
        Host {
            url,
            polled: None,
            writable_since: None,
        }
    }

    pub(super) fn note_poll(&mut self, polled: Polled<Role>, now: Instant) {
        let is_writable = polled.answer.as_ref().is_ok_and(|role| role.replica.is_none());
        self.writable_since = is_writable.then(|| self.writable_since.unwrap_or(now));
        self.polled = Some(polled);
    }

    fn was_asked_after(&self, moment: Instant) -> bool {
        self.polled
            .as_ref()
            .is_some_and(|polled| polled.asked_at >= moment)
    }

    fn server(&self, role: &Role) -> Server {
        Server {
            url: self.url.to_string(),
            identity: role.identity.clone(),
            timeline: role.timeline.as_ref().map(|timeline| timeline.number),
        }
    }

    fn answer(&self) -> Option<&Result<Role, PollError>> {
        self.polled.as_ref().map(|polled| &polled.answer)
    }
}

impl Memory {
    /// [`Memory::choose`] with what all gates know, to which it adds. An answer from before `since` may be older than
    /// what another gate has seen, so it only adds a timeline.
    pub(super) fn choose_with(
        &mut self,
        hosts: &[Host],
        present: Option<&Url>,
        known: &mut Known,
        since: Instant,
    ) -> Option<Finding> {
        self.exchange(hosts, known, since);
        // The other gate may only be cut off from this one's primary. If both hosts take writes here, neither is used.
        let answers = |last: &Server| {
            hosts
                .iter()
                .any(|host| host.writable_since.is_some() && host.url.to_string() == last.url)
        };
        if known.primary.as_ref().is_some_and(answers) {
            self.replaced.retain(|at| {
                hosts[*at].writable_since.is_none()
                    || Some(&hosts[*at].url) != present && self.writers[at].past != Past::Concurrent
            });
        }
        let finding = self.choose(hosts, present)?;
        let chosen = hosts
            .iter()
            .position(|host| Some(&host.url) == finding.server.as_ref());
        if let Some(at) = chosen.filter(|_| finding.state == UpstreamState::Primary) {
            let server = hosts[at].server(&self.writers[&at].role);
            let is_recorded = known
                .primary
                .as_ref()
                .is_some_and(|last| last.is(&server) && last.timeline == server.timeline);
            // The last primary must not count as replaced because of an answer from before its promotion.
            let is_outdated = |host: &Host| {
                matches!(host.answer(), Some(Ok(_) | Err(PollError::Down))) && !host.was_asked_after(since)
            };
            if !is_recorded && (known.primary.is_none() || !hosts.iter().any(is_outdated)) {
                known.replaced.extend(known.primary.take());
                known.replaced.retain(|old| !old.is(&server));
                known.primary = Some(server);
            }
        }
        Some(finding)
    }

    fn exchange(&mut self, hosts: &[Host], known: &mut Known, since: Instant) {
        self.replaced.clear();
        for (at, host) in hosts.iter().enumerate() {
            self.learn(at, host);
            if let Some(writer) = self.writers.get(&at) {
                let server = host.server(&writer.role);
                let is_old = |old: &Server| {
                    old.is(&server)
                        && old
                            .timeline
                            .zip(server.timeline)
                            .is_none_or(|(then, now)| now <= then)
                };
                self.replaced
                    .extend(known.replaced.iter().any(is_old).then_some(at));
            } else if let Some(Ok(role)) = host.answer().filter(|_| host.was_asked_after(since)) {
                let replica = host.server(role);
                known.replaced.retain(|old| !old.is(&replica));
                known.primary.take_if(|last| last.is(&replica));
            }
        }
        for (system, number) in &self.timelines {
            known.note_timeline(system, *number);
        }
        self.timelines.extend(known.timelines.clone());
    }

    /// `present` is the server in use. `None` means that answers are still missing, and nothing changes.
    fn choose(&mut self, hosts: &[Host], present: Option<&Url>) -> Option<Finding> {
        hosts
            .iter()
            .enumerate()
            .for_each(|(at, host)| self.learn(at, host));
        let present = hosts.iter().position(|host| Some(&host.url) == present);
        let is_complete = hosts.iter().all(|host| host.polled.is_some());
        let is_fit = |at: &usize| hosts[*at].writable_since.is_some() && self.why_old(*at).is_none();
        let fit: Vec<usize> = (0..hosts.len()).filter(is_fit).collect();
        let troubles = self.troubles(hosts);
        let Some(chosen) = present.filter(|at| fit.contains(at)).or(fit.first().copied()) else {
            return match present.filter(|at| self.may_still_write(*at, &hosts[*at])) {
                Some(at) => is_complete
                    .then(|| Finding::of(UpstreamState::Unconfirmed, Some(&hosts[at].url), troubles)),
                None => (is_complete || present.is_some()).then(|| self.without_primary(hosts)),
            };
        };
        let identity = self.writers[&chosen].role.identity.clone();
        if let Some(other) = fit.iter().find(|at| self.writers[at].role.identity != identity) {
            return self.between(hosts, [chosen, *other], present);
        }
        if present != Some(chosen) {
            if !is_complete {
                let must_leave = present.is_some_and(|at| hosts[at].polled.is_some());
                return must_leave.then(|| Finding::none(["not all hosts have answered yet".to_owned()]));
            }
            if let Some(obstacle) = (0..hosts.len()).find_map(|at| self.obstacle(at, &hosts[at])) {
                let why = format!("{} takes writes, but {obstacle}", hosts[chosen].url);
                return Some(Finding::none([why]));
            }
        }
        for writer in self.writers.values_mut() {
            writer.past = match writer.role.identity == identity {
                true => Past::Clean,
                false => Past::Replaced,
            };
        }
        is_complete.then(|| Finding::of(UpstreamState::Primary, Some(&hosts[chosen].url), troubles))
    }

    fn learn(&mut self, at: usize, host: &Host) {
        let role = match host.answer() {
            Some(Ok(role)) => role.clone(),
            Some(Err(PollError::Down)) => {
                let writer = self
                    .writers
                    .get_mut(&at)
                    .filter(|writer| writer.past == Past::Concurrent);
                return writer.into_iter().for_each(|writer| writer.past = Past::Clean);
            }
            Some(Err(_)) | None => return,
        };
        if let Some(Timeline { system, number }) = &role.timeline {
            let highest = self.timelines.entry(system.clone()).or_default();
            *highest = (*highest).max(*number);
        }
        let before = self.writers.remove(&at);
        if role.replica.is_none() {
            let is_promoted_anew = |before: &Writer| match (&before.role.timeline, &role.timeline) {
                (Some(old), Some(new)) => old.system == new.system && old.number < new.number,
                _ => false,
            };
            let past = before.filter(|before| !is_promoted_anew(before));
            let past = past.map_or(Past::Clean, |before| before.past);
            self.writers.insert(at, Writer { role, past });
        }
    }

    /// Why a host that took writes is an old primary, and the cure.
    fn why_old(&self, at: usize) -> Option<String> {
        let Writer { role, past } = self.writers.get(&at)?;
        let timeline = role.timeline.as_ref();
        let numbers = timeline.map(|timeline| (timeline.number, self.timelines[&timeline.system]));
        match numbers.filter(|(own, highest)| own < highest) {
            Some((own, highest)) => Some(format!(
                "it has timeline {own}, and another host has had {highest}; make it a standby. {OVERRULE}"
            )),
            None => (*past == Past::Replaced || self.replaced.contains(&at)).then(|| {
                format!("another host has been the primary after it; make it read-only. {OVERRULE}")
            }),
        }
    }

    /// A primary that is only slow must not lose its sessions.
    fn may_still_write(&self, at: usize, host: &Host) -> bool {
        matches!(
            host.answer(),
            None | Some(Err(PollError::Silent(_)
                | PollError::UserLimit(_)
                | PollError::Refuses(_)))
        ) && self.why_old(at).is_none()
    }

    /// Why this host keeps the gate from going to another.
    fn obstacle(&self, at: usize, host: &Host) -> Option<String> {
        let was_concurrent = self
            .writers
            .get(&at)
            .is_some_and(|writer| writer.past == Past::Concurrent);
        match host.answer()? {
            Err(_) if self.why_old(at).is_some() => None,
            Err(error @ PollError::Refuses(_)) => {
                Some(format!("another may do so too. {}", error.of(&host.url)))
            }
            Err(PollError::Silent(_) | PollError::UserLimit(_)) if was_concurrent => Some(format!(
                "so did {}, which is silent now; stop it or make it read-only, or take it out of upstream.url",
                host.url
            )),
            Ok(_) | Err(_) => None,
        }
    }

    /// Two hosts take writes. After a quick switch-over, the answer of one may only be out of date.
    fn between(&mut self, hosts: &[Host], mut both: [usize; 2], present: Option<usize>) -> Option<Finding> {
        both.sort_unstable();
        let [one, other] = both.map(|at| &hosts[at]);
        let began = one.writable_since.max(other.writable_since);
        let is_confirmed = |host: &Host| host.polled.as_ref().map(|polled| polled.asked_at) >= began;
        if !is_confirmed(one) || !is_confirmed(other) {
            return present.map(|_| Finding::none(["another host has begun to take writes".to_owned()]));
        }
        for at in both {
            self.writers
                .entry(at)
                .and_modify(|writer| writer.past = Past::Concurrent);
        }
        Some(Finding::none([format!(
            "{} and {} both take writes, and nothing shows which is the newer; make one of them read-only or a \
             standby, or stop it",
            one.url, other.url
        )]))
    }

    fn without_primary(&self, hosts: &[Host]) -> Finding {
        let replicas = hosts.iter().filter_map(|host| {
            let sign = host.answer()?.as_ref().ok()?.replica?;
            Some(format!("{}: {sign}", host.url))
        });
        let first = "no host is the primary; promote one, or start the primary".to_owned();
        Finding::none([first].into_iter().chain(replicas).chain(self.troubles(hosts)))
    }

    /// A sentence for each host that gives no answer, and for each old primary.
    fn troubles(&self, hosts: &[Host]) -> Vec<String> {
        let trouble = |(at, host): (usize, &Host)| match host.answer()? {
            Ok(_) => Some(format!(
                "{} takes writes and is not used: {}",
                host.url,
                self.why_old(at)?
            )),
            Err(error) => Some(error.of(&host.url)),
        };
        hosts.iter().enumerate().filter_map(trouble).collect()
    }
}

const OVERRULE: &str = "If it is meant to be the primary, run `fencegate reload --forget-primary LISTENER`";

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{Host, Known, Memory, PollError, Polled, Role, Timeline, Url};

    /// Each word is an answer of host `a`, `b` or `c`: `w` writable, `r` replica, `s` silent, `d` down or `x` refuses.
    /// A digit is its timeline, and `=` means that it is the same server as `a`. Gives the host in use after each.
    fn used(answers: &str) -> String {
        used_with(&mut Known::default(), Duration::ZERO, answers)
    }

    /// The same for a gate that has read `known` so long after its start. Its answers come every two seconds.
    fn used_with(known: &mut Known, read_after: Duration, answers: &str) -> String {
        let since = Instant::now() + read_after;
        let url = |name| Url::of_address(&format!("{name}:1")).unwrap();
        let count = if answers.contains('c') { 3 } else { 2 };
        let mut hosts: Vec<Host> = "abc".chars().take(count).map(url).map(Host::new).collect();
        let (mut memory, mut present, mut now) = (Memory::default(), None::<Url>, Instant::now());
        let note_poll = |word: &str| {
            let role = |replica| Role {
                is_cluster_up: None,
                identity: if word.ends_with('=') { "a" } else { &word[..1] }.to_owned(),
                replica,
                timeline: word[2..].parse().ok().map(|number| Timeline {
                    system: String::new(),
                    number,
                }),
            };
            let answer = match &word[1..2] {
                "w" => Ok(role(None)),
                "r" => Ok(role(Some("replica"))),
                "s" => Err(PollError::Silent(String::new())),
                "d" => Err(PollError::Down),
                _ => Err(PollError::Refuses(String::new())),
            };
            let asked_at = now + Duration::from_secs(1);
            now += Duration::from_secs(2);
            hosts[usize::from(word.as_bytes()[0] - b'a')].note_poll(Polled { answer, asked_at }, now);
            if let Some(finding) = memory.choose_with(&hosts, present.as_ref(), known, since) {
                present = finding.server;
            }
            present.as_ref().and_then(Url::host).unwrap_or("-").to_owned()
        };
        answers.split(' ').map(note_poll).collect()
    }

    #[test]
    fn first_choice_waits_for_an_answer_or_the_silence_of_each_host() {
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
            let mut known = Known::default();
            used_with(&mut known, Duration::ZERO, first);
            assert_eq!(used_with(&mut known, Duration::ZERO, next), wanted, "{first}");
        }
    }

    #[test]
    fn answers_from_before_another_gates_choice_do_not_undo_it() {
        let mut known = Known::default();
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
