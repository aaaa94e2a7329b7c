//! A lock in PostgreSQL. A session lock is an advisory lock, which `idle_session_timeout` ends. `sql/mod.rs`
//! describes the rest.

mod errors;
mod pooler;
mod server;
mod session;
mod settings;

use std::time::Duration;

pub use self::server::Server;
use self::session::Host;
use self::settings::Settings;
pub(crate) use self::settings::{PostgresUrlError, is_direct_service};
use super::naming::Naming;
use super::sql::{Database, Members, SessionLock, SqlLease};
use super::{OBSERVER_TTL, Service, variable};
use crate::base::TokenFormat;
use crate::endpoint::lock_url::{Form, LockUrl};

pub(super) const SERVICE: Service = Service {
    schemes: &["postgres", "postgresql", "postgis"],
    port: 5432,
    form: Form::Database,
    naming: Naming::Integers,
    example: "postgres://USER@HOST/DATABASE?lock=NAME",
    password: "PGPASSWORD or ~/.pgpass",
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
) -> Result<Database<Host>, PostgresUrlError> {
    let settings = Settings::read(url, &variable, warnings)?;
    let hosts = settings
        .places
        .iter()
        .map(|place| Host::new(&settings, place, ttl));
    let members = Members {
        all: hosts.collect::<Result<_, _>>()?,
        ttl,
        takes_first: settings.is_original,
    };
    Ok(Database::new(members, &url.name))
}

/// The first server of a URL, for `StoreUrl`. Nothing but the URL says where it is.
pub(super) fn server(url: &LockUrl, warnings: &mut Vec<String>) -> Result<Server, PostgresUrlError> {
    url.options(settings::ORIGINAL)?;
    let obeyed = "HOME USER PGUSER PGPASSWORD PGPASSFILE PGSSLROOTCERT";
    let variables = |name: &str| variable(name).filter(|_| obeyed.split(' ').any(|one| one == name));
    let mut settings = Settings::read(url, &variables, warnings)?;
    settings.tls.pair = None;
    settings.binding = tokio_postgres::config::ChannelBinding::Disable;
    let mut server = Server::new(&settings, &settings.places[0], OBSERVER_TTL)?;
    server.config.application_name("fencegate bypass");
    Ok(server)
}
