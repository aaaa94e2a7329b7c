//! Queries a MySQL server for `init` and `lock-down`: its product, its identity, and the account that it gives to the
//! user of the job (the program behind the gate) from this host. A MySQL account is a user at certain hosts, so the
//! job's own hosts may get another account.

use std::io;

use crate::setup::draft::ConfigDraft;
use crate::setup::stores::drafting::{any_password_error, source_address_for_store};
use crate::setup::stores::sql::{ExistingJobs, SqlAccount};

/// The server's view of a login from this host. If `init` can't log in, the fields have default values.
pub(super) struct MysqlServerInfo {
    pub(crate) product: Option<String>,
    /// An id that tells servers apart. A replica or a cluster node has none, because it has another server's data.
    pub(crate) server: Option<String>,
    /// This host's name or address, as the server sees it.
    pub(crate) gate: String,
    /// The host part of the account, which may be a pattern such as `%`.
    pub(crate) hosts: String,
}

impl MysqlServerInfo {
    /// Queries the server for `init`. It is an error if the account is only for this host, because the job's hosts could
    /// then use it through the gate.
    pub(crate) async fn of(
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
        // If the file has this job already, its account may have been restricted to this host on purpose.
        let is_known = existing_jobs.own.is_some();
        let user = &account.user;
        let hosts = &info.hosts;
        if draft.serves_other_hosts() && !is_known && !hosts.contains(['%', '_', '/']) {
            return Err(io::Error::other(format!(
                "the account '{user}'@'{hosts}' is only for this host, and the gate would lend it to the hosts of --jobs; drop or \
                 rename it, so that this host has the job's own account, such as '{user}'@'%'"
            )));
        }
        Ok(info)
    }

    /// Queries the server. `None` without a login. It doesn't test the server with a wrong password, which could
    /// lock the account. Instead, a server that checks no passwords is recognized because it names no account.
    pub(crate) async fn query(account: &SqlAccount<'_>) -> io::Result<Option<MysqlServerInfo>> {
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
            .query(REPLICATION_SETTINGS_QUERY)
            .await
            .is_ok_and(|signs| signs.is_empty());
        Ok(Some(MysqlServerInfo {
            product: Some(product.into()),
            server: is_alone.then(|| server.into()),
            gate: gate.into(),
            hosts: hosts.into(),
        }))
    }

    pub(crate) fn is_mariadb(&self) -> bool {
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
/// Finds settings which show that the server is a replica or a cluster node.
const REPLICATION_SETTINGS_QUERY: &str = "SHOW GLOBAL VARIABLES WHERE Value NOT IN ('OFF', '') \
    AND Variable_name IN ('read_only', 'wsrep_on', 'group_replication_group_name')";
