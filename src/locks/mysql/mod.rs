//! A lock in MySQL or MariaDB. A session lock is a `GET_LOCK`, which `wait_timeout` ends. `sql/mod.rs`
//! describes the rest.

mod errors;
mod facts;
mod login;
mod session;
mod settings;

use std::time::Duration;

use mysql_async::Opts;

pub(crate) use self::facts::Facts;
use self::login::Login;
use self::session::Host;
pub(crate) use self::settings::MysqlUrlError;
use self::settings::Settings;
use super::naming::Naming;
use super::sql::{Database, Members, SessionLock, SqlLease};
use super::{OBSERVER_TTL, Service, variable};
use crate::base::TokenFormat;
use crate::endpoint::lock_url::{Form, LockUrl};
use crate::endpoint::tls::Mode;

pub(super) const SERVICE: Service = Service {
    schemes: &["mysql", "mariadb", "mysql2"],
    port: 3306,
    form: Form::Database,
    naming: Naming::AnyCase,
    example: "mysql://USER@HOST/DATABASE?lock=NAME",
    password: "MYSQL_PWD or ~/.my.cnf",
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
) -> Result<Database<Host>, MysqlUrlError> {
    let settings = Settings::read(url, &variable, warnings)?;
    warnings.extend(settings.warning.clone());
    let hosts = settings
        .places
        .iter()
        .map(|place| Host::new(&settings, place, ttl));
    let members = Members {
        all: hosts.collect(),
        ttl,
        takes_first: settings.is_original,
    };
    Ok(Database::new(members, &url.name))
}

/// The first server of a URL, for `StoreUrl`. Nothing but the URL says where it is.
pub(super) fn server(url: &LockUrl, warnings: &mut Vec<String>) -> Result<Opts, MysqlUrlError> {
    url.options(settings::ORIGINAL)?;
    let settings = Settings::read(url, &variable, warnings)?;
    let login = Login::new(&settings, &settings.places[0], OBSERVER_TTL);
    Ok(login.options(settings.tls.mode >= Mode::Require))
}
