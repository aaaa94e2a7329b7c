//! The steps for MySQL's administrator. Each one decides at the server what is left to do, so it can be run twice. At a
//! terminal, the client goes on after an error, so the one statement that concerns the job looks at the earlier ones itself.

use std::io;

use ipnet::IpNet;

use super::Mysql;
use super::facts::{Facts, NO_LOGIN};
use crate::base::lock_down::LockDown;
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::Listener;
use crate::setup::stores::firewall::Firewall;
use crate::setup::stores::request::{Direction, Request, shown};
use crate::setup::stores::sql::{Account, urls_of};
use crate::setup::stores::step::Step;

pub(super) async fn of_listener(listener: &Listener, url: &Endpoint, request: &Request) -> io::Result<Step> {
    if listener.lock_down == Some(LockDown::Network) {
        return Firewall::of(url).step(url, request).await;
    }
    // The step concerns whole accounts, and the job may have lost its right to a database.
    let urls = urls_of(listener, url, &[], Some(ANY_DATABASE))?;
    let urls = Vec::from_iter(urls.iter().map(|url| url.with_place(ANY_DATABASE)));
    let gates = request.gates_at(url, None).await?;
    let mut steps = Vec::new();
    for account in Account::all_of(&Mysql, &Vec::from_iter(&urls), &[]).await? {
        let mut facts = Facts::ask(&account).await?.ok_or(io::Error::other(NO_LOGIN))?;
        if !request.gates.is_empty() {
            facts.gate = host_of(&gates)?;
        }
        steps.push(match request.direction {
            Direction::Close => close(&account, &facts).await?,
            Direction::Open => open(&account.user, &facts),
        });
    }
    Ok(steps.join("\n").into())
}

/// An account has one host, or one network of IPv4.
fn host_of(gates: &[IpNet]) -> io::Result<String> {
    match gates {
        [one] if one.prefix_len() == one.max_prefix_len() => Ok(shown(one)),
        [IpNet::V4(network)] => Ok(format!("{}/{}", network.network(), network.netmask())),
        _ => Err(io::Error::other(
            "an account has one host; give --gate one address, or one IPv4 network that has all gates and no job",
        )),
    }
}

pub(super) async fn close(account: &Account<'_>, facts: &Facts) -> io::Result<String> {
    let grants = account.ask("SHOW GRANTS").await?;
    let grants = Vec::from_iter(grants.iter().filter_map(|grant| without_account(grant)));
    Ok(match facts.hosts == facts.gate {
        true => copy_grants_again(&account.user, facts, &grants),
        false => move_account(&account.user, facts, &grants),
    })
}

/// Views, triggers and routines run as the old name. So a locked account with the job's grants takes that name, in the
/// statement that moves the job's.
fn move_account(user: &str, facts: &Facts, grants: &[&str]) -> String {
    let Facts { gate, hosts, .. } = facts;
    // A gate that has moved can come back to an address at which it has left such an account.
    let make_room = match hosts.contains('%') {
        true => String::new(),
        false => format!(
            "\n    {}",
            drop_accounts(&format!("{} AND host = '{gate}'", stand_ins(user, facts)))
        ),
    };
    let stand_in = format!("'fencegate_locked'@'{hosts}'");
    let copies = String::from_iter(
        grants
            .iter()
            .map(|grant| format!("\n    {grant}{stand_in}; {COUNT_ERRORS}")),
    );
    let is_moved = format!("EXISTS (SELECT 1 FROM mysql.user WHERE user = '{user}' AND host = '{gate}')");
    let rename =
        format!("RENAME USER '{user}'@'{hosts}' TO '{user}'@'{gate}', {stand_in} TO '{user}'@'{hosts}'");
    format!(
        "MySQL: this moves the job's account to '{user}'@'{gate}'. Change its password and grants there from now on.\n\
         Warning: the job can't dump its routines or alter its views until it has created them again through the gate.\n\
         Run it as an administrator. Oracle's server may need an administrator with ALLOW_NONEXISTENT_DEFINER:{make_room}\n    \
         SET @failed = 0, @step = NULL; DROP USER IF EXISTS {stand_in}; CREATE USER {stand_in} ACCOUNT LOCK; {COUNT_ERRORS}{copies}\n    \
         SET @step = IF(@failed OR {is_moved}, {}, {}); {RUN}\n\
         Then KILL the sessions of {user} from other hosts, and lock its further accounts.",
        text(&format!("DROP USER {stand_in}")),
        text(&rename),
    )
}

/// Through a view or a routine of the old name, the job would keep a right that it has lost.
fn copy_grants_again(user: &str, facts: &Facts, grants: &[&str]) -> String {
    let statements = ["REVOKE ALL PRIVILEGES, GRANT OPTION FROM "].iter().chain(grants);
    let statements = statements.map(|start| {
        format!(
            "\n    SET @step = IFNULL(CONCAT({}, @locked), 'DO 0'); {RUN}",
            text(start)
        )
    });
    format!(
        "MySQL: the job's account '{user}'@'{}' is only for the gate. An earlier lock-down may have left a locked\n\
         account for its views and routines. This gives that account the job's present grants. Run it as an administrator:\n    {}{}",
        facts.gate,
        list_accounts(&stand_ins(user, facts)),
        String::from_iter(statements)
    )
}

/// Each move has left a locked account. The first one has the job's hosts, which are usually a pattern.
fn open(user: &str, facts: &Facts) -> String {
    let spare = "'fencegate_locked'@'%'";
    let rename = [
        format!("RENAME USER '{user}'@"),
        format!(" TO {spare}, '{user}'@'{}' TO '{user}'@", facts.hosts),
    ];
    let is_still_there = format!(
        "EXISTS (SELECT 1 FROM mysql.user WHERE user = '{user}' AND host = '{}')",
        facts.hosts
    );
    let [start, middle] = rename.map(|part| text(&part));
    format!(
        "MySQL: this gives the job's account its earlier hosts. Views, triggers and routines that the job has created through\n\
         the gate must then be created again. Run it as an administrator:\n    \
         SET @hosts = NULL; SET @hosts = (SELECT QUOTE(host) {} ORDER BY host REGEXP '[%_/]' DESC LIMIT 1);\n    \
         SET @step = IFNULL(CONCAT({start}, @hosts, {middle}, @hosts), 'DO 0'); {RUN} DROP USER IF EXISTS {spare};\n    {}",
        stand_ins(user, facts),
        drop_accounts(&format!("{} AND NOT {is_still_there}", stand_ins(user, facts)))
    )
}

/// Puts the accounts that this end of a query finds into `@locked`.
fn list_accounts(found: &str) -> String {
    format!("SET @locked = NULL; SET @locked = (SELECT GROUP_CONCAT(QUOTE(user), '@', QUOTE(host)) {found});")
}

fn drop_accounts(found: &str) -> String {
    format!(
        "{} SET @step = IFNULL(CONCAT('DROP USER ', @locked), 'DO 0'); {RUN}",
        list_accounts(found)
    )
}

/// The end of a query for the user's accounts that are locked, and have no password.
fn stand_ins(user: &str, facts: &Facts) -> String {
    match facts.is_mariadb() {
        true => format!(
            "FROM mysql.user JOIN mysql.global_priv USING (user, host) WHERE user = '{user}' AND authentication_string = '' \
             AND JSON_CONTAINS(priv, 'true', '$.account_locked')"
        ),
        false => format!(
            "FROM mysql.user WHERE user = '{user}' AND authentication_string = '' AND account_locked = 'Y'"
        ),
    }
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
    let grant = text(&format!("GRANT {LOCK_RIGHTS} ON `{pattern}`.* TO {own}"));
    format!(
        "SET @step = NULL; SET @step = (SELECT CONCAT({create}, plugin, ' AS ', QUOTE(authentication_string), '{tls}') FROM mysql.user \
         WHERE user = '{user}' AND host IN ('{gate}', '{hosts}') ORDER BY host = '{gate}' DESC LIMIT 1); {RUN}\n    \
         SET @step = NULL; SET @step = (SELECT {grant} FROM mysql.user WHERE user = '{name}' AND host = '{hosts}'); {RUN}\n    \
         CREATE DATABASE IF NOT EXISTS `{database}`;"
    )
}

/// A line of `SHOW GRANTS`, up to its account. MariaDB also lists the grants of roles, and the hash of the password.
fn without_account(line: &str) -> Option<&str> {
    let line = line.split(" IDENTIFIED ").next()?;
    let (word, at) = [" TO ", " FROM ", " FOR "]
        .into_iter()
        .find_map(|word| Some((word, line.rfind(word)?)))?;
    let is_own = line[at..].contains('@') && !line.starts_with("GRANT USAGE");
    is_own.then(|| &line[..at + word.len()])
}

/// A text that is the same in each `sql_mode`, also with a backslash.
fn text(statement: &str) -> String {
    let quoted = format!("'{}'", statement.replace('\'', "''"));
    match statement.contains('\\') {
        true => format!("CONCAT({})", quoted.replace('\\', "', CHAR(92), '")),
        false => quoted,
    }
}

/// Each account may log in to it.
pub(super) const ANY_DATABASE: &str = "information_schema";
/// Not `ALL`, which grows with the server's version. An administrator can grant only the rights that it has.
const LOCK_RIGHTS: &str = "SELECT, INSERT, UPDATE, DELETE, CREATE, ALTER, DROP";
const COUNT_ERRORS: &str = "SET @failed = @failed + @@error_count;";
/// If the statement can't be prepared, an earlier one of this name is gone too.
const RUN: &str = "PREPARE step FROM @step; EXECUTE step;";
