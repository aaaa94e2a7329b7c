//! The searches that ask the servers themselves whether they take writes: among the hosts of a database, and at
//! a single server. `choice.rs` decides.

mod choice;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::choice::{Host, Memory};
pub(crate) use self::choice::{Role, Timeline};
use super::address::addresses_of;
use super::asking::{Member, PollError, PollTimes, keep_asking};
use super::guide::{Finding, Guide, Search};
use crate::config::{Upstream, Url};
use crate::observe::UpstreamState;

/// The search for a listener's URL. `member` makes the present login at one server.
pub(crate) fn search_writable<M: Member<Answer = Role>>(
    guide: Guide,
    member: impl Fn(Upstream) -> M + Clone + Send + Sync + 'static,
) -> Search {
    let upstream = guide.listener.upstream.clone();
    match upstream.url.several() {
        Some(several) => Box::pin(follow(guide, several.hosts, member)),
        None => Box::pin(watch_one(guide, move || ByName {
            member: member(upstream.clone()),
            url: upstream.url.clone(),
        })),
    }
}

async fn follow<M: Member<Answer = Role>>(
    guide: Guide,
    urls: Vec<Url>,
    member: impl Fn(Upstream) -> M + Clone + Send + Sync + 'static,
) {
    let listener = &guide.listener;
    let times = PollTimes::of_search(listener.upstream.connect_timeout);
    let (sender, mut answers) = mpsc::channel(urls.len());
    let mut tasks = JoinSet::new();
    for (at, url) in urls.iter().enumerate() {
        let (member, server) = (member.clone(), listener.upstream.at(url));
        let (common, answers) = (Arc::clone(&listener.common), (at, sender.clone()));
        tasks.spawn(keep_asking(
            common,
            move || member(server.clone()),
            times,
            answers,
        ));
    }
    let mut hosts: Vec<Host> = urls.into_iter().map(Host::new).collect();
    while let Some((at, polled)) = answers.recv().await {
        hosts[at].note_poll(polled, Instant::now());
        let present = guide.route.server();
        let finding = guide.with_memory(|memory: &mut Memory, known, since| {
            memory.choose_with(&hosts, present.as_ref(), known, since)
        });
        if let Some(finding) = finding.flatten() {
            guide.tell(finding);
        }
    }
}

/// Only reports. The clients of a single server keep it, whatever it is.
async fn watch_one<M: Member<Answer = Role>>(guide: Guide, member: impl Fn() -> M + Send + Sync + 'static) {
    let upstream = &guide.listener.upstream;
    let times = PollTimes {
        pause: SINGLE_PAUSE,
        patience: upstream.connect_timeout,
    };
    let (sender, mut answers) = mpsc::channel(1);
    let mut task = JoinSet::new();
    tokio::time::sleep(SINGLE_PAUSE).await;
    let common = Arc::clone(&guide.listener.common);
    task.spawn(keep_asking(common, member, times, ((), sender)));
    while let Some(((), polled)) = answers.recv().await {
        let (state, trouble) = match polled.answer.map(|role| (role.replica, role.is_cluster_up)) {
            Ok((_, Some(false))) => (UpstreamState::NoPrimary, Some(CLUSTER_DOWN.into())),
            Ok((None, _)) => (UpstreamState::Primary, None),
            Ok((Some(_), Some(true))) => (UpstreamState::ClusterReplica, None),
            Ok((Some(sign), None)) => {
                let cure = "point upstream.url at the primary, or let it name all servers or their Sentinels";
                (
                    UpstreamState::Replica,
                    Some(format!("the server takes no writes ({sign}); {cure}")),
                )
            }
            Err(down @ PollError::Down) => (UpstreamState::NoPrimary, Some(down.of(&upstream.url))),
            // The gate needs no right to ask such a server. A wrong login is found by `Protocol::try_login`.
            Err(_) => (UpstreamState::Unknown, None),
        };
        guide.tell(Finding::of(state, Some(&upstream.url), trouble));
    }
}

/// A member that gives its connection up when its name has moved, because new clients go to the new address.
struct ByName<M> {
    member: M,
    url: Url,
}

struct NamedLink<L> {
    link: L,
    /// Those of the name just before the connection was opened.
    addresses: Vec<IpAddr>,
    /// Its first answer always counts. Some names have another address at each lookup.
    is_new: bool,
}

impl<M: Member> Member for ByName<M> {
    type Link = NamedLink<M::Link>;
    type Answer = M::Answer;

    fn is_like(&self, other: &Self) -> bool {
        self.url == other.url && self.member.is_like(&other.member)
    }

    async fn open(&self) -> Result<Self::Link, PollError> {
        Ok(NamedLink {
            addresses: addresses_of(&self.url).await,
            link: self.member.open().await?,
            is_new: true,
        })
    }

    async fn ask(&self, named: &mut Self::Link) -> Result<M::Answer, PollError> {
        if !std::mem::take(&mut named.is_new) {
            let present = addresses_of(&self.url).await;
            if !present.is_empty() && present != named.addresses {
                return Err(PollError::Silent("its name has moved".into()));
            }
        }
        self.member.ask(&mut named.link).await
    }
}

const CLUSTER_DOWN: &str = "the node says that its cluster is down; look at CLUSTER NODES";
const SINGLE_PAUSE: Duration = Duration::from_secs(5);
