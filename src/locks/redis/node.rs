//! One server, with a connection that is kept for the next question.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;

use super::link::{Command, Info, Link, command, text};
use super::target::Access;
use super::views::own_id;
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::locks::Trouble;
use crate::wire::resp::Value;
use crate::wire::resp::addresses::NodeLine;

pub(super) struct Node {
    pub(super) address: String,
    access: Arc<Access>,
    idle: Arc<Mutex<Option<Link>>>,
    /// From the last new connection.
    facts: Mutex<Arc<Info>>,
    /// What `INFO` doesn't tell. It costs a round trip, so only the first connection asks for it.
    more_facts: OnceLock<Info>,
}

pub(super) struct Answer {
    /// One for each command.
    pub(super) replies: Vec<Value>,
    pub(super) sent_at: Moment,
}

impl Node {
    pub(super) fn new(address: &str, access: &Arc<Access>) -> Arc<Node> {
        Arc::new(Node {
            address: address.to_owned(),
            access: Arc::clone(access),
            idle: Arc::default(),
            facts: Mutex::default(),
            more_facts: OnceLock::new(),
        })
    }

    /// Sends commands that do no harm if they run twice. If the reply is late, a new connection tries too:
    /// a firewall may have dropped the old one without a word. The first reply counts.
    pub(super) async fn ask(&self, commands: &[Command]) -> Result<Answer, Trouble> {
        let idle = self.idle.lock().take();
        let was_idle = idle.is_some();
        let usual = idle.as_ref().map_or(Duration::ZERO, |link| link.round_trip);
        let mut first = pin!(self.ask_on(idle, commands));
        match timeout(usual + self.access.hedge_delay * 3 / 2, &mut first).await {
            Ok(Err(_closed)) if was_idle => return self.ask_on(None, commands).await,
            Ok(answer) => return answer,
            Err(_late) => {}
        }
        let mut second = pin!(self.ask_on(None, commands));
        tokio::select! {
            answer = &mut first => match answer {
                Err(_) if was_idle => second.await,
                answer => answer,
            },
            Ok(answer) = &mut second => Ok(answer),
        }
    }

    async fn ask_on(&self, idle: Option<Link>, commands: &[Command]) -> Result<Answer, Trouble> {
        let mut link = match idle {
            Some(link) => link,
            None => self.connect().await?,
        };
        let idle = Arc::clone(&self.idle);
        let commands = commands.to_vec();
        // The connection outlives a caller that gives up: a new one to a far server takes seconds.
        let asking = tokio::spawn(async move {
            let sent_at = boot_now();
            let replies = link.ask(&commands).await?;
            *idle.lock() = Some(link);
            Ok(Answer { replies, sent_at })
        });
        asking.await.map_err(std::io::Error::other)?
    }

    async fn connect(&self) -> Result<Link, Trouble> {
        let tls = self.access.tls_for(&self.address).map_err(Trouble::refused)?;
        let (mut link, mut facts) = Link::open(&self.address, &self.access, tls.as_ref()).await?;
        if !self.access.is_sentinel && self.more_facts.get().is_none() {
            let more = more_facts(&mut link, &facts).await?;
            self.more_facts.get_or_init(|| more);
        }
        facts
            .0
            .extend(self.more_facts.get().cloned().unwrap_or_default().0);
        *self.facts.lock() = Arc::new(facts);
        Ok(link)
    }

    pub(super) fn facts(&self) -> Arc<Info> {
        Arc::clone(&self.facts.lock())
    }

    /// Its id in its cluster, where the others may know it by another address.
    pub(super) fn id(&self) -> Option<&str> {
        own_id(self.more_facts.get()?.get(NODES)?)
    }

    pub(super) fn is_in_cluster(&self) -> bool {
        let facts = self.facts();
        facts.is("cluster_enabled", "1") || facts.get(NODES).is_some()
    }

    /// The next question gets a new connection, and new facts.
    pub(super) fn disconnect(&self) {
        self.idle.lock().take();
    }
}

/// The settings that `INFO` has not shown, and the nodes of a cluster. The server may refuse each question.
async fn more_facts(link: &mut Link, facts: &Info) -> Result<Info, Trouble> {
    let settings: &[&str] = match facts.get("aof_enabled") {
        None => &["maxmemory", "maxmemory-policy", "appendonly", "appendfsync"],
        Some("1") => &["appendfsync"],
        Some(_) => &[],
    };
    let settings = settings.iter().map(|name| command(&["CONFIG", "GET", name]));
    let nodes = (!facts.is("cluster_enabled", "0")).then(|| command(&["CLUSTER", "NODES"]));
    let mut more = Info::default();
    for reply in link.ask(&settings.chain(nodes).collect::<Vec<_>>()).await? {
        for pair in reply.list().chunks_exact(2) {
            more.0.extend(text(&pair[0]).zip(text(&pair[1])));
        }
        // A proxy may answer a command that it lacks with `OK`.
        let nodes = text(&reply).filter(|text| text.lines().any(|line| NodeLine::read(line).is_some()));
        more.0.extend(nodes.map(|nodes| (NODES.to_owned(), nodes)));
    }
    Ok(more)
}

/// The name of the fact that has the reply to `CLUSTER NODES`.
pub(super) const NODES: &str = "cluster nodes";
