//! Warns of the settings with which a server can lose a lock. The number needs no warning of its own: the
//! server's time replaces one that is lost.

use super::link::Info;
use super::node::Node;
use crate::clients::warnings::warn;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Risks {
    All,
    /// Not what a restart loses.
    WhileUp,
}

pub(super) fn warn_of(node: &Node, risks: Risks) {
    let facts = node.facts();
    let restart = restart(&facts).filter(|_| risks == Risks::All);
    for what in [eviction(&facts), replication(&facts).map(str::to_owned), restart]
        .into_iter()
        .flatten()
    {
        warn(&format!("Redis at {} {what}", node.address));
    }
}

fn eviction(facts: &Info) -> Option<String> {
    let policy = facts.get("maxmemory_policy").or(facts.get("maxmemory-policy"))?;
    if policy == "noeviction" || facts.is("maxmemory", "0") {
        return None;
    }
    let number = if policy.starts_with("allkeys") {
        " and its token"
    } else {
        ""
    };
    Some(format!(
        "has maxmemory-policy {policy} and can evict a lock{number}; set it to noeviction"
    ))
}

fn replication(facts: &Info) -> Option<&'static str> {
    if facts.is("slave_read_only", "0") {
        return Some(
            "is a replica with replica-read-only no, and its primary doesn't know its locks; use the primary",
        );
    }
    // `INFO` has this line only if min-replicas-to-write is in force.
    let has_minimum = facts.get("min_slaves_good_slaves").is_some();
    (facts.is("role", "master") && facts.replicas() > 0 && !has_minimum).then_some(
        "has replicas and min-replicas-to-write 0, so it gives locks that a failover can lose; set it to 1 or more",
    )
}

fn restart(facts: &Info) -> Option<String> {
    if facts.is("aof_enabled", "0") || facts.is("appendonly", "no") {
        return Some("has appendonly no and forgets a lock when it restarts; set appendonly yes and appendfsync always".into());
    }
    let sync = facts.get("appendfsync").filter(|sync| *sync != "always")?;
    Some(format!(
        "has appendfsync {sync} and can forget a lock when its machine crashes; set it to always"
    ))
}
