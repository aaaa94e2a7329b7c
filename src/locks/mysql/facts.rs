//! Interprets the variables and the status of a MySQL or MariaDB server, which each new session reads. They tell whether
//! the server is the primary, and whether its settings can lose a lock or a token. This file does no I/O.

use std::collections::HashMap;
use std::time::Duration;

use crate::locks::sql::{SqlServerRole, token_loss_warning};

/// The rows of [`VARIABLES`] and [`STATUS`], by name. Each server knows only some of the names.
pub(crate) struct MysqlFacts(HashMap<String, String>);

impl MysqlFacts {
    pub(crate) fn new(all: impl Iterator<Item = (String, String)>) -> MysqlFacts {
        MysqlFacts(
            all.map(|(name, value)| (name.to_ascii_lowercase(), value))
                .collect(),
        )
    }

    /// A text that tells this server from other servers.
    pub(crate) fn identity(&self) -> String {
        let names = [
            "hostname",
            "port",
            "datadir",
            "server_id",
            "server_uuid",
            "server_uid",
        ];
        names.map(|name| self.text(name)).join(" ")
    }

    /// The server's role. `has_choice` says that the URL names another host. Without that choice, a writable replica
    /// counts as the primary.
    pub(super) fn role(&self, has_choice: bool) -> SqlServerRole {
        if self.is_on("read_only") || self.is_on("innodb_read_only") {
            SqlServerRole::Replica("read_only is on")
        } else if has_choice && self.is_on("slave_running") {
            SqlServerRole::Replica("it replicates from another server")
        } else {
            SqlServerRole::Primary
        }
    }

    /// How long the server lets the session be idle. A lock from `GET_LOCK` ends with its session, so this time is the
    /// lock's lease.
    pub(super) fn lease(&self) -> Option<Duration> {
        self.number("wait_timeout").map(Duration::from_secs)
    }

    /// The earliest time at which the server can have started, in microseconds. 0 if that is unknown.
    pub(super) fn earliest_start_us(&self) -> u64 {
        let seconds = self.number("timestamp").zip(self.number("uptime"));
        let seconds = seconds.and_then(|(now, uptime)| now.checked_sub(uptime));
        seconds.unwrap_or_default().saturating_mul(1_000_000)
    }

    /// The SQL that completes `CONVERT(CONVERT(X'…'`. It gives the bytes the character set and the collation that a text
    /// from this client would have.
    pub(super) fn charset_conversion_sql(&self) -> String {
        let word = |name, usual| {
            let is_word = |text: &&str| {
                !text.is_empty()
                    && text
                        .bytes()
                        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            };
            Some(self.text(name)).filter(is_word).unwrap_or(usual)
        };
        format!(
            "USING {}) USING {}) COLLATE `{}`",
            word("character_set_client", "utf8mb4"),
            word("character_set_connection", "utf8mb4"),
            word("collation_connection", "utf8mb4_general_ci")
        )
    }

    /// Warnings about settings that can lose a lock or a token. `ttl` is given only for a session lock.
    pub(super) fn warnings(&self, ttl: Option<Duration>) -> Vec<String> {
        let mut warnings = Vec::new();
        let local = |what: &str| {
            format!(
                "{what}, but a lock excludes only holders on this very server; give all of them the same single server"
            )
        };
        if self.is_on("wsrep_on") {
            warnings.push(local("the server is part of a Galera cluster (wsrep_on=ON)"));
        }
        let is_in_group = !self.text("group_replication_group_name").is_empty();
        if is_in_group && !self.is_on("group_replication_single_primary_mode") {
            warnings.push(local(
                "the group has several primaries (group_replication_single_primary_mode=OFF)",
            ));
        }
        if self.is_on("slave_running") {
            warnings.push(local("the server is a replica that takes writes (read_only=OFF)"));
        }
        if let Some(flush @ (0 | 2)) = self.number("innodb_flush_log_at_trx_commit") {
            let setting = format!("the server has innodb_flush_log_at_trx_commit={flush}");
            warnings.push(token_loss_warning(&setting, "set it to 1"));
        }
        warnings.extend(ttl.and_then(|ttl| self.keepalive_warning(ttl)));
        warnings
    }

    /// Warns if MariaDB's TCP keepalive ends the session of an unreachable holder before its ttl. A session can't change
    /// these settings. The value 0 stands for the system's default.
    fn keepalive_warning(&self, ttl: Duration) -> Option<String> {
        let set = |name| self.number(name).filter(|value| *value > 0);
        let time = set("tcp_keepalive_time")?;
        let probing = set("tcp_keepalive_interval")
            .unwrap_or(75)
            .saturating_mul(set("tcp_keepalive_probes").unwrap_or(9));
        let all = time.saturating_add(probing);
        (Duration::from_secs(all) < ttl).then(|| {
            format!(
                "the server has tcp_keepalive_time={time}: it gives the lock of a holder that is cut off to the \
                next one after {all}s, while the job still runs; raise it, or use --ttl {all}s at most"
            )
        })
    }

    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(crate) fn is_on(&self, name: &str) -> bool {
        !["", "OFF", "0"].contains(&self.text(name))
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.text(name).split('.').next()?.parse().ok()
    }
}

pub(super) const VARIABLES: &str = "SHOW VARIABLES WHERE Variable_name IN ('hostname', 'port', 'datadir', \
    'server_id', 'server_uuid', 'server_uid', 'read_only', 'innodb_read_only', 'wait_timeout', 'timestamp', \
    'character_set_client', 'character_set_connection', 'collation_connection', 'wsrep_on', \
    'group_replication_group_name', 'group_replication_single_primary_mode', 'innodb_flush_log_at_trx_commit', \
    'tcp_keepalive_time', 'tcp_keepalive_interval', 'tcp_keepalive_probes', 'version')";
pub(super) const STATUS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Uptime', 'Slave_running')";

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::MysqlFacts;

    #[test]
    fn settings_that_can_lose_a_lock_get_a_warning() {
        let warnings = |all: &str| {
            let pairs = all.split(' ').filter_map(|pair| pair.split_once('='));
            let facts = MysqlFacts::new(pairs.map(|(name, value)| (name.into(), value.into())));
            facts.warnings(Some(Duration::from_secs(60))).join("\n")
        };
        let group = "group_replication_group_name=g group_replication_single_primary_mode";
        for (facts, word) in [
            ("wsrep_on=ON", "Galera"),
            (&format!("{group}=OFF"), "several primaries"),
            ("Slave_running=ON", "read_only=OFF"),
            (
                "tcp_keepalive_time=5 tcp_keepalive_interval=2 tcp_keepalive_probes=3",
                "--ttl 11s",
            ),
        ] {
            assert!(warnings(facts).contains(word), "{facts}");
        }
        let usual = "wsrep_on=OFF innodb_flush_log_at_trx_commit=1 tcp_keepalive_time=5";
        assert_eq!(warnings(&format!("{usual} {group}=ON")), "");
    }
}
