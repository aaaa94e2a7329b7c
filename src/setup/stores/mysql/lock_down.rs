//! The steps for MySQL's administrator. Each one decides at the server what is left to do, so it can be run twice. At a
//! terminal, the client goes on after an error, so the one statement that concerns the job looks at the earlier ones itself.

use std::io;

use super::facts::Facts;
use crate::setup::stores::sql::Account;

/// Views, triggers and routines run as the old name. So a locked account with the job's grants takes that name, in the
/// statement that moves the job's.
pub(super) async fn by_account(
    account: &Account<'_>,
    Facts { gate, hosts, .. }: &Facts,
) -> io::Result<String> {
    let user = &account.user;
    let stand_in = format!("'fencegate_locked'@'{hosts}'");
    let grants = account.ask("SHOW GRANTS").await?;
    let copies = grants
        .iter()
        .filter_map(|grant| for_other_account(grant, &stand_in));
    let copies = String::from_iter(copies.map(|grant| format!("\n    {grant}; {COUNT_ERRORS}")));
    let is_moved = format!("EXISTS (SELECT 1 FROM mysql.user WHERE user = '{user}' AND host = '{gate}')");
    let rename =
        format!("RENAME USER '{user}'@'{hosts}' TO '{user}'@'{gate}', {stand_in} TO '{user}'@'{hosts}'");
    Ok(format!(
        "MySQL: this moves the job's account to the gate's address. Warning: the job is then no longer the DEFINER of its views, \
         triggers, routines and events. They go on working, but it can't dump its routines, use ALTER VIEW, or restore a dump that names \
         the old DEFINER, until it has created them again through the gate. If it has such objects, Oracle's server takes this \
         step only from an administrator with ALLOW_NONEXISTENT_DEFINER, or SET_USER_ID before 8.2. --lock-down network has none of \
         these limits; see docs/hosted-stores.md. As the administrator:\n    \
         SET @failed = 0, @step = NULL; DROP USER IF EXISTS {stand_in}; CREATE USER {stand_in} ACCOUNT LOCK; {COUNT_ERRORS}{copies}\n    \
         SET @step = IF(@failed OR {is_moved}, {}, {}); {RUN}\n\
         Then KILL the sessions of {user} that SHOW PROCESSLIST has from other hosts. If mysql.user has further accounts of {user}, lock them.",
        text(&format!("DROP USER {stand_in}")),
        text(&rename),
    ))
}

/// The lock's account gets the job's password from the server, so that none stands in the step.
pub(super) async fn account_for_lock(
    account: &Account<'_>,
    name: &str,
    Facts { gate, hosts, .. }: &Facts,
) -> String {
    let (user, database) = (&account.user, account.lock_database());
    let tls = if account.server.checks_certificate() {
        " REQUIRE SSL"
    } else {
        ""
    };
    // Without this setting of Oracle's server, a grant has wildcards.
    let pattern = match account.ask("SELECT @@partial_revokes").await {
        Ok(answer) if answer == ["1"] => database.clone(),
        _ => database.replace('_', r"\_").replace('%', r"\%"),
    };
    let own = format!("'{name}'@'{hosts}'");
    let create = text(&format!("CREATE USER IF NOT EXISTS {own} IDENTIFIED WITH "));
    // MariaDB's GRANT can make an account without a password, so it runs only if there is one.
    let grant = text(&format!("GRANT ALL ON `{pattern}`.* TO {own}"));
    format!(
        "SET @step = NULL; SET @step = (SELECT CONCAT({create}, plugin, ' AS ', QUOTE(authentication_string), '{tls}') FROM mysql.user \
         WHERE user = '{user}' AND host IN ('{gate}', '{hosts}') ORDER BY host = '{gate}' DESC LIMIT 1); {RUN}\n    \
         SET @step = NULL; SET @step = (SELECT {grant} FROM mysql.user WHERE user = '{name}' AND host = '{hosts}'); {RUN}\n    \
         CREATE DATABASE IF NOT EXISTS `{database}`;"
    )
}

/// A line of `SHOW GRANTS` for another account. MariaDB also lists the grants of roles, and the hash of the password.
fn for_other_account(line: &str, other: &str) -> Option<String> {
    let line = line.split(" IDENTIFIED ").next()?;
    let (word, at) = [" TO ", " FROM ", " FOR "]
        .into_iter()
        .find_map(|word| Some((word, line.rfind(word)?)))?;
    let is_own = line[at..].contains('@') && !line.starts_with("GRANT USAGE");
    is_own.then(|| format!("{}{word}{other}", &line[..at]))
}

/// A text that is the same in each `sql_mode`, also with a backslash.
fn text(statement: &str) -> String {
    let quoted = format!("'{}'", statement.replace('\'', "''"));
    match statement.contains('\\') {
        true => format!("CONCAT({})", quoted.replace('\\', "', CHAR(92), '")),
        false => quoted,
    }
}

const COUNT_ERRORS: &str = "SET @failed = @failed + @@error_count;";
/// If the statement can't be prepared, an earlier one of this name is gone too.
const RUN: &str = "PREPARE step FROM @step; EXECUTE step;";
