//! The *lock-down* of PostgreSQL, which `init` and `lock-down` print: lines for `pg_hba.conf` that let the user of the
//! job (the program whose writes are fenced) log in only from the gates, and SQL that applies them. The steps are for
//! the administrator. They are written for psql, which stops at the first error.

use std::io;

use ipnet::IpNet;

use super::PostgresStore;
use super::auth_request::ServerAuthRequest;
use super::logins::{MAINTENANCE_DATABASES, REPLICATION, maintenance};
use super::server_info::PostgresServerInfo;
use crate::base::lock_down::LockDown;
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::ExistingListener;
use crate::setup::stores::drafting::grouped;
use crate::setup::stores::firewall::Firewall;
use crate::setup::stores::lock_down_options::{LockDownDirection, LockDownOptions};
use crate::setup::stores::sql::{SqlAccount, urls_of};
use crate::setup::stores::step::LockDownStep;

pub(super) async fn of_listener(
    listener: &ExistingListener,
    url: &Endpoint,
    options: &LockDownOptions,
) -> io::Result<LockDownStep> {
    if listener.lock_down == Some(LockDown::Network) {
        return Firewall::of(url).step(url, options).await;
    }
    let fallback = (options.direction == LockDownDirection::Open).then_some(MAINTENANCE_DATABASES[0]);
    let urls = urls_of(
        listener,
        url,
        &[MAINTENANCE_DATABASES[0], MAINTENANCE_DATABASES[1], REPLICATION],
        fallback,
    )?;
    let accounts = SqlAccount::all_of(&PostgresStore, &Vec::from_iter(&urls), &MAINTENANCE_DATABASES).await?;
    let info = PostgresServerInfo::of(&accounts[0]).await?;
    if listener.lock_down.is_none() && info.as_ref().is_some_and(|info| info.is_hosted) {
        return Firewall::of(url).step(url, options).await;
    }
    let seen = info.and_then(|info| info.seen_as).map(IpNet::from);
    let gates = options.gate_addresses_for(url, seen).await?;
    let requires_password = listener.upstream["require_password"] == true;
    let mut steps = Vec::new();
    for account in &accounts {
        steps.push(match options.direction {
            LockDownDirection::Close => {
                close(account, &gates, requires_password).await? + REMOVE_EARLIER_HINT
            }
            LockDownDirection::Open => open(account),
        });
    }
    Ok(steps.join("\n").into())
}

/// The step that closes the server. The gates' lines demand the same authentication that this host gets now.
pub(super) async fn close(
    account: &SqlAccount<'_>,
    gates: &[IpNet],
    requires_password: bool,
) -> io::Result<String> {
    let user = &account.user;
    let methods = methods(account, requires_password).await?;
    let advice = match methods.iter().any(|(_, method)| method.is_none()) {
        true => {
            ". In place of METHOD, write the method and the options with which the server is to check the job's password"
        }
        false => "",
    };
    let kind = if account.server.checks_certificate() {
        "hostssl"
    } else {
        "host"
    };
    let mut lines = String::new();
    for alike in grouped(methods, |(_, method)| *method) {
        let names = Vec::from_iter(alike.iter().map(|(name, _)| *name)).join("\",\"");
        let method = alike[0].1.unwrap_or("METHOD");
        lines.extend(
            gates
                .iter()
                .map(|gate| format!("    {kind} \"{names}\" \"{user}\" {gate} {method}\n")),
        );
    }
    // The maintenance databases are closed too, because the job could drop its database from there.
    let mut closed = account.databases.clone();
    closed.extend(maintenance(account).map(str::to_owned));
    lines += &format!("    host \"{}\" \"{user}\" all reject\n", closed.join("\",\""));
    let closed = format!("ARRAY['{}']", closed.join("','"));
    let is_right = format!(
        "(SELECT bool_and(error IS NULL) AND bool_or(auth_method='reject' AND '{user}'=ANY(user_name) AND database@>{closed}) \
         FROM pg_hba_file_rules)"
    );
    Ok(format!(
        "PostgreSQL: put these lines at the top of pg_hba.conf, on each server{advice}:\n{lines}\
         Then, in psql as a superuser:\n    {STOP_ON_ERROR}\n    \
         {} SELECT pg_reload_conf(); SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
         WHERE datname=ANY({closed}) AND usename='{user}' AND NOT client_addr<<=ANY('{{{}}}');",
        assertion(
            &is_right,
            "pg_hba.conf lacks the lines, or has an error; see pg_hba_file_rules"
        ),
        Vec::from_iter(gates.iter().map(IpNet::to_string)).join(",")
    ))
}

/// The databases for which the gate gets a line in `pg_hba.conf`, each with its method. A maintenance database is
/// left out if the gate can't use it now.
async fn methods<'a>(
    account: &'a SqlAccount<'_>,
    requires_password: bool,
) -> io::Result<Vec<(&'a str, Option<&'static str>)>> {
    let mut methods = Vec::new();
    for database in &account.databases {
        methods.push((
            &**database,
            ServerAuthRequest::query_all_servers(account, database)
                .await?
                .method(),
        ));
    }
    for database in maintenance(account) {
        match ServerAuthRequest::query_all_servers(account, database).await? {
            ServerAuthRequest::Refusal => {}
            ServerAuthRequest::Nothing { .. } if requires_password => {}
            auth_request => methods.push((database, auth_request.method())),
        }
    }
    Ok(methods)
}

fn open(account: &SqlAccount<'_>) -> String {
    format!(
        "PostgreSQL: remove the lock-down's lines for \"{}\" from pg_hba.conf, on each server. Then, in psql as a superuser:\n    \
         SELECT pg_reload_conf();",
        account.user
    )
}

/// The SQL that creates a database for the job's lock. The administrator owns it, because only a superuser can always
/// give a database away. Only `user` may connect, because each account that may connect could acquire the lock. The last
/// statement checks the result, because `GRANT` and `REVOKE` only warn if the administrator lacks a right.
pub(super) fn database_for_lock(database: &str, user: &str) -> String {
    let is_right = format!(
        "has_database_privilege('{user}', '{database}', 'CONNECT') AND NOT has_database_privilege('public', '{database}', 'CONNECT') \
         AND has_schema_privilege('{user}', 'public', 'CREATE')"
    );
    let check = assertion(&is_right, "run this as the owner of the database");
    format!(
        r#"{STOP_ON_ERROR}
    SELECT 'CREATE DATABASE "{database}"' WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = '{database}') \gexec
    GRANT CONNECT ON DATABASE "{database}" TO "{user}"; REVOKE ALL ON DATABASE "{database}" FROM PUBLIC;
    \connect -reuse-previous=on "dbname='{database}'" \\ GRANT ALL ON SCHEMA public TO "{user}"; {check}"#
    )
}

/// A statement that fails unless the condition is true.
fn assertion(condition: &str, hint: &str) -> String {
    format!("DO $step$ BEGIN IF ({condition}) IS NOT TRUE THEN RAISE '{hint}'; END IF; END $step$;")
}

/// Makes psql stop at an error. At a terminal, psql drops only the rest of the line. So a statement must stand on the
/// same line as the statement that it relies on.
const STOP_ON_ERROR: &str = r"\set ON_ERROR_STOP on";
const REMOVE_EARLIER_HINT: &str =
    "\nLast, remove the lines of an earlier lock-down for this user, and run the same SQL again.";
