//! Registers PostgreSQL as a lock service. The default lock is a *session lock*: an advisory lock, which the server
//! frees when the session has been idle for `idle_session_timeout`. With `--lease`, the lock is a row that expires.
//! `src/locks/sql/mod.rs` describes both kinds and their tokens.

mod errors;
mod pooler;
mod server;
mod session;
mod settings;

use std::time::Duration;

use self::session::PostgresHost;
use self::settings::PostgresUrlSettings;
pub(crate) use self::settings::{PostgresUrlError, is_direct_service};
use super::naming::NamingRule;
use super::sql::{LockDatabase, SessionLock, SqlHosts, SqlLease};
use super::{OBSERVER_TTL, ServiceDescriptor, variable};
use crate::base::TokenFormat;
use crate::endpoint::lock_url::{LockUrl, LockUrlForm};

pub(super) const SERVICE: ServiceDescriptor = ServiceDescriptor {
    schemes: &["postgres", "postgresql", "postgis"],
    port: 5432,
    form: LockUrlForm::Database,
    naming: NamingRule::Integers,
    example: "postgres://USER@HOST/DATABASE?lock=NAME",
    password_hint: "PGPASSWORD or ~/.pgpass",
    open: |url, ttl, warnings| Ok(Box::new(SessionLock::new(database(url, ttl, warnings)?))),
    open_lease: Some(|url, ttl, warnings| Ok(Box::new(SqlLease::new(database(url, ttl, warnings)?)))),
    observe: |url| Ok(Box::new(database(url, OBSERVER_TTL, &mut Vec::new())?)),
    format: TokenFormat::Integer,
    follow: None,
    open_barrier: None,
};

fn database(
    url: &LockUrl,
    ttl: Duration,
    warnings: &mut Vec<String>,
) -> Result<LockDatabase<PostgresHost>, PostgresUrlError> {
    let settings = PostgresUrlSettings::read(url, &variable, warnings)?;
    let hosts = settings
        .servers
        .iter()
        .map(|address| PostgresHost::new(&settings, address, ttl));
    let members = SqlHosts {
        all: hosts.collect::<Result<_, _>>()?,
        ttl,
    };
    Ok(LockDatabase::new(members, &url.name))
}
