//! Finds the present primary of a lock in Redis by asking the *monitors*: the Sentinels, or the nodes of a cluster.
//! These are the servers that would elect a new primary. If enough of them have just heard from the primary, no
//! failover can be under way, and a lease from that primary can be trusted.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tokio::sync::Mutex;

use super::connection::{command, text};
use super::errors::check;
use super::fan_out::{QueuedRequestPolicy, fan_out};
use super::node::RedisNode;
use super::target::RedisConnectConfig;
use super::views::MonitorView;
use crate::locks::LockError;

pub(super) struct FailoverMonitors {
    /// The name by which the Sentinels know the primary. `None` in a cluster.
    master: Option<Arc<str>>,
    config: Arc<RedisConnectConfig>,
    /// The addresses of the monitors that the URL names.
    seeds: Vec<String>,
    /// The client of each known monitor, by its address.
    all: HashMap<String, Arc<Mutex<Arc<RedisNode>>>>,
}

/// The combined result of the monitors' replies.
pub(super) struct MonitorConsensus {
    /// The monitor's view with the latest epoch. Each failover raises the epoch.
    pub(super) view: MonitorView,
    /// At least half of the voting monitors have just heard from this primary, so the others can't replace it.
    pub(super) is_certain: bool,
}

impl FailoverMonitors {
    pub(super) fn new(
        master: Option<&str>,
        seeds: &[String],
        config: &Arc<RedisConnectConfig>,
    ) -> FailoverMonitors {
        let mut monitors = FailoverMonitors {
            master: master.map(Arc::from),
            config: Arc::clone(config),
            seeds: seeds.to_vec(),
            all: HashMap::new(),
        };
        monitors.learn(&[]);
        monitors
    }

    pub(super) fn exist(&self) -> bool {
        !self.all.is_empty()
    }

    /// Sets the monitors to the seeds and `others`. Existing connections to them are kept.
    pub(super) fn learn(&mut self, others: &[String]) {
        let mut before = std::mem::take(&mut self.all);
        for address in self.seeds.iter().chain(others) {
            let new = || Arc::new(Mutex::new(RedisNode::new(address, &self.config)));
            let entry = self.all.entry(address.clone());
            entry.or_insert_with(|| before.remove(address).unwrap_or_else(new));
        }
    }

    /// Asks all monitors for the primary of this slot, until the result is certain or the remaining monitors are late.
    pub(super) async fn find(&mut self, slot: u16) -> Result<MonitorConsensus, LockError> {
        let (all, master): (Vec<_>, _) = (self.all.values().cloned().collect(), self.master.clone());
        let mut fan_out_views = fan_out(&all, QueuedRequestPolicy::Dropped, move |node| async move {
            match master {
                Some(master) => query_sentinel(&node, &master).await,
                None => query_cluster(&node, slot).await,
            }
        });
        let mut views = Vec::new();
        let mut error = None;
        while let Some(result) = fan_out_views.next().await {
            match result {
                Ok(view) => views.push(view),
                Err(refused @ LockError::Refused(_)) => error = Some(refused),
                Err(unreachable) => error = error.or(Some(unreachable)),
            }
            match consensus(&views) {
                Some(agreed) if agreed.is_certain => break,
                Some(_) => fan_out_views.limit_wait(self.config.hedge_delay),
                None => {}
            }
        }
        let silence = || LockError::Unavailable("no server says which one is the primary".into());
        let agreed = consensus(&views).ok_or_else(|| error.unwrap_or_else(silence))?;
        self.learn(
            &views
                .into_iter()
                .flat_map(|view| view.monitors)
                .collect::<Vec<_>>(),
        );
        Ok(agreed)
    }
}

fn consensus(views: &[MonitorView]) -> Option<MonitorConsensus> {
    let view = views.iter().max_by_key(|view| view.epoch)?.clone();
    let confirming = views
        .iter()
        .filter(|other| other.confirms_primary && other.primary_id == view.primary_id);
    let confirming: HashSet<&str> = confirming.map(|view| &*view.monitor).collect();
    let voters = views.iter().map(|view| view.voters).max()?;
    let is_certain = confirming.len() >= voters.div_ceil(2);
    Some(MonitorConsensus { view, is_certain })
}

async fn query_sentinel(node: &RedisNode, master: &str) -> Result<MonitorView, LockError> {
    let commands = [
        command(&["SENTINEL", "get-master-addr-by-name", master]),
        command(&["SENTINEL", "master", master]),
        command(&["SENTINEL", "sentinels", master]),
        command(&["SENTINEL", "myid"]),
    ];
    let replies = node.request(&commands).await?.replies;
    let refused = |why: String| LockError::Refused(format!("{}: {why}", node.address));
    match replies[0].error() {
        Some(("ERR", _)) => Err(refused(
            "this is no sentinel; name the sentinels, usually on port 26379, or write redis://".into(),
        )),
        Some(("NOPERM", _)) => Err(refused(
            "the sentinel refuses (NOPERM); with ACL SETUSER, give its user +sentinel".into(),
        )),
        _ => check(&node.address, &replies[0]),
    }?;
    MonitorView::of_sentinel(&node.address, &replies).ok_or_else(|| {
        refused(format!(
            "the sentinel knows no master {master:?}; SENTINEL MASTERS shows the names"
        ))
    })
}

async fn query_cluster(node: &RedisNode, slot: u16) -> Result<MonitorView, LockError> {
    let replies = node.request(&[command(&["CLUSTER", "NODES"])]).await?.replies;
    // Without a list of nodes, this server counts as the primary. If the lock is elsewhere, it sends a redirection.
    let alone = || MonitorView {
        voters: 1,
        primary: node.address.clone(),
        ..MonitorView::default()
    };
    let view = text(&replies[0]).and_then(|nodes| MonitorView::of_cluster(&node.address, &nodes, slot));
    Ok(view.unwrap_or_else(alone))
}
