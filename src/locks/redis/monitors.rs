//! The monitors: the servers that know which one is the primary, and that would replace it. These are the sentinels,
//! or the nodes of a cluster.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tokio::sync::Mutex;

use super::errors::check;
use super::fan_out::{Unneeded, ask_each};
use super::link::{command, text};
use super::node::Node;
use super::target::Access;
use super::views::View;
use crate::locks::Trouble;

pub(super) struct Monitors {
    /// The name by which sentinels know the primary. `None` in a cluster.
    master: Option<Arc<str>>,
    access: Arc<Access>,
    /// Those that the URL names.
    seeds: Vec<String>,
    all: HashMap<String, Arc<Mutex<Arc<Node>>>>,
}

/// What the monitors say together.
pub(super) struct Consensus {
    /// The view with the latest epoch.
    pub(super) view: View,
    /// So many voters have just heard from this primary that the others can't replace it.
    pub(super) is_certain: bool,
}

impl Monitors {
    pub(super) fn new(master: Option<&str>, seeds: &[String], access: &Arc<Access>) -> Monitors {
        let mut monitors = Monitors {
            master: master.map(Arc::from),
            access: Arc::clone(access),
            seeds: seeds.to_vec(),
            all: HashMap::new(),
        };
        monitors.learn(&[]);
        monitors
    }

    pub(super) fn exist(&self) -> bool {
        !self.all.is_empty()
    }

    /// From here on, the monitors are the seeds and these.
    pub(super) fn learn(&mut self, others: &[String]) {
        let mut before = std::mem::take(&mut self.all);
        for address in self.seeds.iter().chain(others) {
            let new = || Arc::new(Mutex::new(Node::new(address, &self.access)));
            let entry = self.all.entry(address.clone());
            entry.or_insert_with(|| before.remove(address).unwrap_or_else(new));
        }
    }

    /// Asks all for the primary of this slot, until it is certain or the rest is silent.
    pub(super) async fn find(&mut self, slot: u16) -> Result<Consensus, Trouble> {
        let (all, master): (Vec<_>, _) = (self.all.values().cloned().collect(), self.master.clone());
        let mut answers = ask_each(&all, Unneeded::Dropped, move |node| async move {
            match master {
                Some(master) => ask_sentinel(&node, &master).await,
                None => ask_cluster(&node, slot).await,
            }
        });
        let (mut views, mut trouble) = (Vec::new(), None);
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(view) => views.push(view),
                Err(refused @ Trouble::Refused(_)) => trouble = Some(refused),
                Err(unreachable) => trouble = trouble.or(Some(unreachable)),
            }
            match consensus(&views) {
                Some(finding) if finding.is_certain => break,
                Some(_) => answers.limit_wait(self.access.hedge_delay),
                None => {}
            }
        }
        let silence = || Trouble::Away("no server says which one is the primary".into());
        let finding = consensus(&views).ok_or_else(|| trouble.unwrap_or_else(silence))?;
        self.learn(
            &views
                .into_iter()
                .flat_map(|view| view.monitors)
                .collect::<Vec<_>>(),
        );
        Ok(finding)
    }
}

fn consensus(views: &[View]) -> Option<Consensus> {
    let view = views.iter().max_by_key(|view| view.epoch)?.clone();
    let confirming = views
        .iter()
        .filter(|other| other.confirms && other.primary_id == view.primary_id);
    let confirming: HashSet<&str> = confirming.map(|view| &*view.monitor).collect();
    let voters = views.iter().map(|view| view.voters).max()?;
    let is_certain = confirming.len() >= voters.div_ceil(2);
    Some(Consensus { view, is_certain })
}

async fn ask_sentinel(node: &Node, master: &str) -> Result<View, Trouble> {
    let questions = [
        command(&["SENTINEL", "get-master-addr-by-name", master]),
        command(&["SENTINEL", "master", master]),
        command(&["SENTINEL", "sentinels", master]),
        command(&["SENTINEL", "myid"]),
    ];
    let replies = node.ask(&questions).await?.replies;
    let refused = |why: String| Trouble::Refused(format!("{}: {why}", node.address));
    match replies[0].error() {
        Some(("ERR", _)) => Err(refused(
            "this is no sentinel; name the sentinels, usually on port 26379, or write redis://".into(),
        )),
        Some(("NOPERM", _)) => Err(refused(
            "the sentinel refuses (NOPERM); with ACL SETUSER, give its user +sentinel".into(),
        )),
        _ => check(&node.address, &replies[0]),
    }?;
    View::of_sentinel(&node.address, &replies).ok_or_else(|| {
        refused(format!(
            "the sentinel knows no master {master:?}; SENTINEL MASTERS shows the names"
        ))
    })
}

async fn ask_cluster(node: &Node, slot: u16) -> Result<View, Trouble> {
    let replies = node.ask(&[command(&["CLUSTER", "NODES"])]).await?.replies;
    // Any server that answers can be asked for the lock: if that lies elsewhere, it says where.
    let alone = || View {
        voters: 1,
        primary: node.address.clone(),
        ..View::default()
    };
    let view = text(&replies[0]).and_then(|nodes| View::of_cluster(&node.address, &nodes, slot));
    Ok(view.unwrap_or_else(alone))
}
