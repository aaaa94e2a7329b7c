//! A lock in MySQL or MariaDB: `GET_LOCK` of a connection. `wait_timeout` gives it a lease. `sql/mod.rs`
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
use super::sql::{Members, SqlLock};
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
    open: |url, ttl, warnings| Ok(Box::new(lock(url, ttl, warnings)?)),
    observe: |url| Ok(Box::new(lock(url, OBSERVER_TTL, &mut Vec::new())?)),
    format: TokenFormat::Integer,
    follow: None,
    open_barrier: None,
};

fn lock(url: &LockUrl, ttl: Duration, warnings: &mut Vec<String>) -> Result<SqlLock<Host>, MysqlUrlError> {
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
    Ok(SqlLock::new(members, &url.name))
}

/// The first server of a URL, for `StoreUrl`. Nothing but the URL says where it is.
pub(super) fn server(url: &LockUrl, warnings: &mut Vec<String>) -> Result<Opts, MysqlUrlError> {
    url.options(settings::ORIGINAL)?;
    let settings = Settings::read(url, &variable, warnings)?;
    let login = Login::new(&settings, &settings.places[0], OBSERVER_TTL);
    Ok(login.options(settings.tls.mode >= Mode::Require))
}
