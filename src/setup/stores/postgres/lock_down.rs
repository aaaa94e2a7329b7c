//! The steps for PostgreSQL's administrator. They are written for psql, which stops at the first error.

use std::io;

use super::demand::Demand;
use super::logins::{checked_demand, maintenance, requires_password};
use crate::setup::draft::Draft;
use crate::setup::stores::drafting::grouped;
use crate::setup::stores::sql::Account;

/// The gate's lines demand what the server demands from this host now.
pub(super) async fn by_account(draft: &Draft, account: &Account<'_>, gate: &str) -> io::Result<String> {
    let user = &account.user;
    let kind = if account.server.checks_certificate() {
        "hostssl"
    } else {
        "host"
    };
    let bits = if gate.contains(':') { 128 } else { 32 };
    let mut methods = Vec::new();
    for database in &account.databases {
        methods.push((
            &**database,
            checked_demand(draft, account, database).await?.method(),
        ));
    }
    // From these, the job could drop its database. The gate gets no line where it has none now.
    let mut closed = account.databases.clone();
    for database in maintenance(account) {
        match Demand::at_each(account, database).await? {
            Demand::Refusal => {}
            Demand::Nothing { .. } if requires_password(draft, account) => {}
            demand => methods.push((database, demand.method())),
        }
        closed.push(database.into());
    }
    let advice = match methods.iter().any(|(_, method)| method.is_none()) {
        true => {
            ". In place of METHOD, write the method and the options with which the server is to check the job's password"
        }
        false => "",
    };
    let mut lines = String::new();
    for alike in grouped(methods, |(_, method)| *method) {
        let names = alike
            .iter()
            .map(|(name, _)| *name)
            .collect::<Vec<_>>()
            .join("\",\"");
        lines += &format!(
            "    {kind} \"{names}\" \"{user}\" {gate}/{bits} {}\n",
            alike[0].1.unwrap_or("METHOD")
        );
    }
    lines += &format!("    host \"{}\" \"{user}\" all reject\n", closed.join("\",\""));
    let is_right = format!(
        "(SELECT bool_and(error IS NULL) AND bool_or(auth_method = 'reject' AND '{user}' = ANY (user_name) AND '{}' = ANY (database)) \
         FROM pg_hba_file_rules)",
        closed[0]
    );
    Ok(format!(
        "PostgreSQL: put these lines at the top of pg_hba.conf, on each server{advice}:\n{lines}\
         Then, in psql as a superuser:\n    {STOP}\n    \
         {} SELECT pg_reload_conf(); SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname IN ('{}') AND usename = '{user}' AND client_addr <> '{gate}';\n\
         Other databases stay open to the job, also that of the lock. From these, an owner can still drop its database.",
        demand(
            &is_right,
            "pg_hba.conf lacks the lines, or has an error; see the view pg_hba_file_rules"
        ),
        closed.join("', '")
    ))
}

/// The administrator owns the database, because only a superuser can always give one away. Each account that may connect
/// could take the lock. The last statement is needed because `GRANT` and `REVOKE` only warn if a right is missing.
pub(super) fn database_for_lock(account: &Account<'_>) -> String {
    let (database, user) = (account.lock_database(), &account.user);
    let is_right = format!(
        "has_database_privilege('{user}', '{database}', 'CONNECT') AND NOT has_database_privilege('public', '{database}', 'CONNECT') \
         AND has_schema_privilege('{user}', 'public', 'CREATE')"
    );
    let check = demand(&is_right, "run this as the owner of the database");
    format!(
        r#"{STOP}
    SELECT 'CREATE DATABASE "{database}"' WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = '{database}') \gexec
    GRANT CONNECT ON DATABASE "{database}" TO "{user}"; REVOKE ALL ON DATABASE "{database}" FROM PUBLIC;
    \connect -reuse-previous=on "dbname='{database}'" \\ GRANT ALL ON SCHEMA public TO "{user}"; {check}"#
    )
}

/// A statement that fails unless the condition is true.
fn demand(condition: &str, cure: &str) -> String {
    format!("DO $step$ BEGIN IF ({condition}) IS NOT TRUE THEN RAISE '{cure}'; END IF; END $step$;")
}

/// At a terminal, psql then drops only the rest of the line. So a statement stands on the line of the one that it relies on.
const STOP: &str = r"\set ON_ERROR_STOP on";
