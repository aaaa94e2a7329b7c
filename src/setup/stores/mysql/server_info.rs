//! Asks the server which account it gives this host.

use std::io;

use crate::setup::draft::ConfigDraft;
use crate::setup::stores::drafting::{any_password_error, source_address_for_store};
use crate::setup::stores::sql::{ExistingJobs, SqlAccount};

/// What the server says about a login from this host. Without a login, these are the usual values.
pub(super) struct MysqlServerInfo {
    pub product: Option<String>,
    /// It tells servers apart. A replica or a cluster's node has none, because it has the data of another.
    pub server: Option<String>,
    /// This host, as the server sees it.
    pub gate: String,
    /// The pattern for the account's hosts.
    pub hosts: String,
}

impl MysqlServerInfo {
    /// For `init`. It is an error if the gate would lend an account that the job's hosts lack.
    pub async fn of(
        draft: &ConfigDraft,
        account: &SqlAccount<'_>,
        existing_jobs: &ExistingJobs,
    ) -> io::Result<MysqlServerInfo> {
        let Some(info) = MysqlServerInfo::query(account).await? else {
            if draft.serves_other_hosts() {
                return Err(io::Error::other(NO_LOGIN));
            }
            return Ok(MysqlServerInfo {
                product: None,
                server: None,
                gate: source_address_for_store(&account.server).await?.to_string(),
                hosts: "%".into(),
            });
        };
        // After its lock-down, that is as it should be.
        let is_known = existing_jobs.own.is_some();
        let (user, hosts) = (&account.user, &info.hosts);
        if draft.serves_other_hosts() && !is_known && !hosts.contains(['%', '_', '/']) {
            return Err(io::Error::other(format!(
                "the account '{user}'@'{hosts}' is only for this host, and the gate would lend it to the hosts of --jobs; drop or \
                 rename it, so that this host has the job's own account, such as '{user}'@'%'"
            )));
        }
        Ok(info)
    }

    /// `None` without a login. It sends no wrong password, because that could lock the account. A server that checks none
    /// names no account.
    pub async fn query(account: &SqlAccount<'_>) -> io::Result<Option<MysqlServerInfo>> {
        let response = account.query(SERVER_INFO_QUERY).await?.concat();
        let [product, gate, current, server] = response.splitn(4, '\n').collect::<Vec<_>>()[..] else {
            return Ok(None);
        };
        let (user, hosts) = current.rsplit_once('@').unwrap_or_default();
        if user != account.user || hosts.is_empty() {
            return Err(any_password_error(
                "drop the anonymous accounts, and start the server without skip-grant-tables",
            ));
        }
        let is_alone = account
            .query(SIGNS_OF_PEERS)
            .await
            .is_ok_and(|signs| signs.is_empty());
        Ok(Some(MysqlServerInfo {
            product: Some(product.into()),
            server: is_alone.then(|| server.into()),
            gate: gate.into(),
            hosts: hosts.into(),
        }))
    }

    pub fn is_mariadb(&self) -> bool {
        self.product
            .as_ref()
            .is_some_and(|product| product.starts_with("MariaDB"))
    }
}

pub(super) const NO_LOGIN: &str =
    "only a login shows which account the server gives this host; put the job's password into MYSQL_PWD";
const SERVER_INFO_QUERY: &str = "SELECT CONCAT_WS('\n', \
    CONCAT(IF(@@version LIKE '%MariaDB%', 'MariaDB ', 'MySQL '), SUBSTRING_INDEX(@@version, '-', 1)), \
    SUBSTRING_INDEX(USER(), '@', -1), CURRENT_USER(), @@hostname, @@port, @@datadir)";
const SIGNS_OF_PEERS: &str = "SHOW GLOBAL VARIABLES WHERE Value NOT IN ('OFF', '') \
    AND Variable_name IN ('read_only', 'wsrep_on', 'group_replication_group_name')";
