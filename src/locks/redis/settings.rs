//! Warns of the settings with which a Redis server can lose a lock: eviction, asynchronous replication, and missing
//! persistence. A lost token needs no warning of its own, because the next token is at least the server's time.

use super::connection::RedisInfo;
use super::node::RedisNode;
use crate::clients::warnings::warn;

#[derive(Clone, Copy, PartialEq, Eq)]
/// Which risks to warn of.
pub(super) enum RiskScope {
    All,
    /// Only the risks while the server runs, and not the loss of data in a restart.
    WhileUp,
}

pub(super) fn warn_of(node: &RedisNode, risks: RiskScope) {
    let info = node.info();
    let restart = restart(&info).filter(|_| risks == RiskScope::All);
    for what in [
        eviction_warning(&info),
        replication_warning(&info).map(str::to_owned),
        restart,
    ]
    .into_iter()
    .flatten()
    {
        warn(&format!("Redis at {} {what}", node.address));
    }
}

fn eviction_warning(info: &RedisInfo) -> Option<String> {
    let policy = info.get("maxmemory_policy").or(info.get("maxmemory-policy"))?;
    if policy == "noeviction" || info.is("maxmemory", "0") {
        return None;
    }
    let token = if policy.starts_with("allkeys") {
        " and its token"
    } else {
        ""
    };
    Some(format!(
        "has maxmemory-policy {policy} and can evict a lock{token}; set it to noeviction"
    ))
}

fn replication_warning(info: &RedisInfo) -> Option<&'static str> {
    if info.is("slave_read_only", "0") {
        return Some(
            "is a replica with replica-read-only no, and its primary doesn't know its locks; use the primary",
        );
    }
    // `INFO` has this line only if min-replicas-to-write is in force.
    let has_minimum = info.get("min_slaves_good_slaves").is_some();
    (info.is("role", "master") && info.replicas() > 0 && !has_minimum).then_some(
        "has replicas and min-replicas-to-write 0, so it gives locks that a failover can lose; set it to 1 or more",
    )
}

fn restart(info: &RedisInfo) -> Option<String> {
    if info.is("aof_enabled", "0") || info.is("appendonly", "no") {
        return Some("has appendonly no and forgets a lock when it restarts; set appendonly yes and appendfsync always".into());
    }
    let sync = info.get("appendfsync").filter(|sync| *sync != "always")?;
    Some(format!(
        "has appendfsync {sync} and can forget a lock when its machine crashes; set it to always"
    ))
}
