//! Asks the server about itself, and about the job's account.

use std::io;
use std::net::IpAddr;

use serde::Deserialize;

use crate::setup::stores::sql::SqlAccount;

/// The answer to [`SERVER_INFO_QUERY`].
#[derive(Deserialize)]
pub(super) struct PostgresServerInfo {
    pub product: String,
    /// It tells servers apart. A standby has none, because it has the data of another.
    pub started_at: Option<String>,
    /// This host's address, as the server sees it.
    pub seen_as: Option<IpAddr>,
    pub may_create: bool,
    pub may_replicate: bool,
    /// A provider keeps the superuser and the files for itself, and gives its customers a role with such a name.
    pub is_hosted: bool,
    /// All that take connections.
    pub all: Vec<String>,
}

impl PostgresServerInfo {
    /// `None` without the job's password.
    pub async fn of(account: &SqlAccount<'_>) -> io::Result<Option<PostgresServerInfo>> {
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
