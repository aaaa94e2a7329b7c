//! Queries a PostgreSQL server for `init` and `lock-down`: its version, its identity, its databases, and the
//! rights of the account that the user's program logs in with.

use std::io;
use std::net::IpAddr;

use serde::Deserialize;

use crate::setup::stores::sql::SqlAccount;

/// The result of [`SERVER_INFO_QUERY`].
#[derive(Deserialize)]
pub(super) struct PostgresServerInfo {
    pub(crate) product: String,
    /// The server's start time, which tells servers apart. A standby has none, because it has another server's data.
    pub(crate) started_at: Option<String>,
    /// This host's address, as the server sees it.
    pub(crate) seen_as: Option<IpAddr>,
    /// Whether the account may create databases.
    pub(crate) may_create: bool,
    pub(crate) may_replicate: bool,
    /// Whether a provider runs the server, and keeps the superuser and the files for itself. It is recognized by the
    /// name of the role that such providers give to their customers.
    pub(crate) is_hosted: bool,
    /// All databases that accept connections.
    pub(crate) all: Vec<String>,
}

impl PostgresServerInfo {
    /// Queries the server. `None` if the login needs the job's password, and that is unknown.
    pub(crate) async fn of(account: &SqlAccount<'_>) -> io::Result<Option<PostgresServerInfo>> {
        let response = account.query(SERVER_INFO_QUERY).await?.pop();
        Ok(response.map(|json| serde_json::from_str(&json)).transpose()?)
    }
}

const SERVER_INFO_QUERY: &str = "SELECT json_build_object(\
    'product', 'PostgreSQL ' || split_part(current_setting('server_version'), ' ', 1), \
    'started_at', CASE WHEN NOT pg_is_in_recovery() THEN extract(epoch FROM pg_postmaster_start_time())::text END, \
    'seen_as', host(inet_client_addr()), \
    'may_create', rolcreatedb OR rolsuper, 'may_replicate', rolreplication OR rolsuper, \
    'is_hosted', EXISTS (SELECT FROM pg_roles WHERE rolname ~ '.(superuser|pg_admin)$' AND NOT rolsuper), \
    'all', ARRAY(SELECT datname FROM pg_database WHERE datallowconn ORDER BY 1)) FROM pg_roles WHERE rolname = session_user";
