//! The probe of `fencegate bypass` for MySQL and MariaDB: can a job write there directly, past the gate?
//!
//! The probe drops a table that doesn't exist, because the creation of a table could not be rolled back. If the
//! server refuses that, the user's grants show whether the user may change existing tables.

use mysql_async::prelude::Queryable;
use mysql_async::{DriverError, Error, Opts, OptsBuilder, SslOpts};
use regex::Regex;

use super::client::{PASSWORD_SOURCES, client_cert_from_my_cnf, with_login};
use crate::clients::mysql::{self, COMMAND_DENIED, LOGIN_DENIED, UnknownPluginError, log_in, options_for};
use crate::clients::{ClientError, with_step_timeout};
use crate::endpoint::tls::{DatabaseTls, DatabaseTlsMode};
use crate::endpoint::{Endpoint, UrlError};
use crate::report::GateRefusal;
use crate::setup::probe::{BypassProbe, BypassVerdict};
use crate::setup::stores::sql::login_of;

/// Probes without TLS and with it, because without TLS an account with `REQUIRE SSL` is refused like an unknown one.
pub(super) async fn attempt(probe: &BypassProbe<'_>) -> Result<BypassVerdict, ClientError> {
    let login = login_of(probe.server)?;
    // Without these two values, the library would query the server for them.
    let options = options_for(probe.server)
        .max_allowed_packet(Some(16 << 20))
        .wait_timeout(Some(0));
    let plain = with_login(options.clone().ssl_opts(None), &login);
    let secure = with_login(options.ssl_opts(tls(probe.server)?), &login);
    let without_tls = match write(probe, &plain).await {
        Ok(verdict) => return Ok(verdict),
        Err(Error::Io(error)) => {
            let verdict = probe.unreachable().await;
            return Ok(verdict.unwrap_or(BypassVerdict::Unknown(error.to_string())));
        }
        Err(error) => judge(probe, &plain, &error),
    };
    Ok(without_tls.max(match write_over_tls(probe, &secure).await {
        Ok(verdict) => verdict,
        // The server has no TLS. `Closed` with an empty reason sorts lowest, so the first verdict stays.
        Err(Error::Driver(DriverError::NoClientSslFlagFromServer)) => BypassVerdict::Closed(String::new()),
        Err(Error::Io(error)) => BypassVerdict::Unknown(format!(
            "TLS fails: {error}. Name the server's authority with ?ssl-ca=FILE"
        )),
        Err(error) => judge(probe, &secure, &error),
    }))
}

fn tls(server: &Endpoint) -> Result<SslOpts, UrlError> {
    let DatabaseTls {
        mode,
        ca_file: authorities,
        pair,
    } = server.forced_tls();
    if let Some(path) = &authorities {
        std::fs::File::open(path).map_err(|error| UrlError::UnreadableFile(error.kind()))?;
    }
    Ok(
        mysql::tls(authorities, pair.or_else(client_cert_from_my_cnf), None)
            .with_danger_skip_domain_validation(mode == DatabaseTlsMode::VerifyCa)
            .with_danger_accept_invalid_certs(mode == DatabaseTlsMode::Require),
    )
}

/// Probes over TLS. MariaDB's automatic certificate is accepted unchecked, because no CA file can vouch for it. An
/// impostor gains nothing from that: the first probe has already sent the same login without TLS, and an impostor
/// could also claim to have no TLS.
async fn write_over_tls(probe: &BypassProbe<'_>, login: &Opts) -> Result<BypassVerdict, Error> {
    let checked = write(probe, login).await;
    if probe.server.asks_for_check() || !checked.as_ref().is_err_and(mysql::is_tls_error) {
        return checked;
    }
    if !with_step_timeout(mysql::has_automatic_certificate(login))
        .await
        .unwrap_or(false)
    {
        return checked;
    }
    let tls = login.ssl_opts().cloned();
    let unchecked = tls.map(|tls| tls.with_danger_accept_invalid_certs(true));
    write(
        probe,
        &OptsBuilder::from_opts(login.clone()).ssl_opts(unchecked).into(),
    )
    .await
}

async fn write(probe: &BypassProbe<'_>, login: &Opts) -> Result<BypassVerdict, Error> {
    let mut connection = with_step_timeout(log_in(login.clone(), None)).await?;
    let verdict = match with_step_timeout(
        connection.query_drop(format!("DROP TABLE IF EXISTS {}", probe.name)),
    )
    .await
    {
        Ok(()) => BypassVerdict::Open(
            "the server took DROP TABLE for a table that doesn't exist. Nothing was changed".into(),
        ),
        Err(Error::Server(error)) if error.code == COMMAND_DENIED => {
            let grants: Vec<String> = with_step_timeout(connection.query("SHOW GRANTS")).await?;
            let found = grants
                .iter()
                .filter_map(|grant| judge_grant(grant, &probe.server.login().path));
            found.max().unwrap_or(BypassVerdict::Closed(
                "the user can log in, but may only read this database".into(),
            ))
        }
        Err(error) => return Err(error),
    };
    // A failed disconnect doesn't change the verdict.
    drop(with_step_timeout(connection.disconnect()).await);
    Ok(verdict)
}

fn judge(probe: &BypassProbe<'_>, login: &Opts, error: &Error) -> BypassVerdict {
    if let Error::Other(cause) = error
        && let Some(UnknownPluginError(name)) = cause.downcast_ref()
    {
        return BypassVerdict::Unknown(format!(
            "the server asks for the plugin {name}, which fencegate lacks. MySQL also does that if there is no such account; \
             then create one for this host with ACCOUNT LOCK"
        ));
    }
    let Error::Server(error) = error else {
        return BypassVerdict::Unknown(error.to_string());
    };
    let text = &error.message;
    match error.code {
        _ if GateRefusal::in_sql_error(text).is_some() => BypassVerdict::Gate,
        HOST_DENIED | TLS_REQUIRED | LOCKED_IN_MYSQL | LOCKED_IN_MARIADB => {
            BypassVerdict::Closed(text.clone())
        }
        LOGIN_DENIED | PLUGIN_DENIED if login.pass().is_none() => probe.lacks_credentials(PASSWORD_SOURCES),
        LOGIN_DENIED | PLUGIN_DENIED => {
            BypassVerdict::Closed(format!("{text}. A wrong password looks the same"))
        }
        _ => BypassVerdict::Unknown(format!("the server says: {text}")),
    }
}

/// Judges one line of `SHOW GRANTS`. `None` if it allows no write in the database. The verdict never shows the end of
/// the line, which may have the hash of a password.
pub(super) fn judge_grant(line: &str, database: &str) -> Option<BypassVerdict> {
    let (grant, _user) = line.strip_prefix("GRANT ")?.split_once(" TO ")?;
    let unclear = BypassVerdict::Unknown(format!(
        "the user can log in and has the grant {grant}, which may allow writes"
    ));
    let columns = Regex::new(r" \([^)]*\)").expect("the pattern is valid");
    let without_columns = columns.replace_all(grant, "");
    let Some((rights, scope)) = without_columns.split_once(" ON ") else {
        // A grant without `ON` is the grant of a role.
        return Some(unclear);
    };
    let rights: Vec<&str> = rights
        .split(',')
        .map(str::trim)
        .filter(|right| !READ_PRIVILEGES.contains(right))
        .collect();
    if rights.is_empty() {
        return None;
    }
    if !covers(scope, database) {
        // The database `mysql` holds the grants, so a user who may write there may be able to gain more.
        return covers(scope, "mysql").then_some(unclear);
    }
    Some(
        match rights.iter().find(|right| WRITE_PRIVILEGES.contains(right)) {
            Some(right) => BypassVerdict::Open(format!(
                "the user can log in and has {right} on {scope}. Nothing was written"
            )),
            None => unclear,
        },
    )
}

/// Whether the scope of a grant may include the database. In the scope's name, `%` and `_` are wildcards.
fn covers(scope: &str, database: &str) -> bool {
    let Some(name) = scope.strip_prefix('`').and_then(|rest| rest.split('`').next()) else {
        return true;
    };
    let pattern = regex::escape(&name.replace('\\', ""))
        .replace('%', ".*")
        .replace('_', ".");
    Regex::new(&format!("(?i)^{pattern}$")).map_or(true, |pattern| pattern.is_match(database))
}

const READ_PRIVILEGES: [&str; 5] = ["USAGE", "SELECT", "SHOW VIEW", "SHOW DATABASES", "PROCESS"];
const WRITE_PRIVILEGES: [&str; 7] = [
    "ALL PRIVILEGES",
    "INSERT",
    "UPDATE",
    "DELETE",
    "CREATE",
    "ALTER",
    "DROP",
];

const HOST_DENIED: u16 = 1130;
const PLUGIN_DENIED: u16 = 1698;
const LOCKED_IN_MYSQL: u16 = 3118;
const LOCKED_IN_MARIADB: u16 = 4151;
const TLS_REQUIRED: u16 = 3159;
