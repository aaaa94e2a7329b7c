//! A lock in PostgreSQL: an advisory lock of a session. `idle_session_timeout` gives it a lease. `sql/mod.rs`
//! describes the rest.

mod errors;
mod server;
mod session;
mod settings;

use std::time::Duration;

pub use self::server::Server;
use self::session::Host;
use self::settings::Settings;
pub(crate) use self::settings::{PostgresUrlError, is_direct_service};
use super::naming::Naming;
use super::sql::{Members, SqlLock};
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
    open: |url, ttl, warnings| Ok(Box::new(lock(url, ttl, warnings)?)),
    observe: |url| Ok(Box::new(lock(url, OBSERVER_TTL, &mut Vec::new())?)),
    format: TokenFormat::Integer,
    follow: None,
    open_barrier: None,
};

fn lock(url: &LockUrl, ttl: Duration, warnings: &mut Vec<String>) -> Result<SqlLock<Host>, PostgresUrlError> {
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
    Ok(SqlLock::new(members, &url.name))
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
