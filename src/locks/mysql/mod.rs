//! Registers MySQL and MariaDB as a lock service. The default lock is a *session lock*: a named lock from `GET_LOCK`,
//! which the server frees when the session has been idle for `wait_timeout`. With `--lease`, the lock is a row that
//! expires. `src/locks/sql/mod.rs` describes both kinds and their tokens.

mod errors;
mod facts;
mod login;
mod session;
mod settings;

use std::time::Duration;

pub(crate) use self::facts::MysqlFacts;
use self::session::MysqlHost;
pub(crate) use self::settings::MysqlUrlError;
use self::settings::MysqlUrlSettings;
use super::naming::NamingRule;
use super::sql::{LockDatabase, SessionLock, SqlHosts, SqlLease};
use super::{OBSERVER_TTL, ServiceDescriptor, variable};
use crate::base::TokenFormat;
use crate::endpoint::lock_url::{LockUrl, LockUrlForm};

pub(super) const SERVICE: ServiceDescriptor = ServiceDescriptor {
    schemes: &["mysql", "mariadb", "mysql2"],
    port: 3306,
    form: LockUrlForm::Database,
    naming: NamingRule::AnyCase,
    example: "mysql://USER@HOST/DATABASE?lock=NAME",
    password_hint: "MYSQL_PWD or ~/.my.cnf",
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
) -> Result<LockDatabase<MysqlHost>, MysqlUrlError> {
    let settings = MysqlUrlSettings::read(url, &variable, warnings)?;
    warnings.extend(settings.warning.clone());
    let hosts = settings
        .addresses
        .iter()
        .map(|address| MysqlHost::new(&settings, address, ttl));
    let members = SqlHosts {
        all: hosts.collect(),
        ttl,
    };
    Ok(LockDatabase::new(members, &url.name))
}
