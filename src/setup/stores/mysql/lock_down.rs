//! The *lock-down* of MySQL and MariaDB, which `init` and `lock-down` print. It is SQL for the administrator that moves
//! the account of the job (the user's program) to the gate's address, so that the job can log in only through the gate.
//! A locked *stand-in* account takes the old name, because views, triggers and routines still run under that name.
//!
//! Each step finds out at the server what is left to do, so it can be run twice. At a terminal, the client goes on
//! after an error. So the one statement that changes the job's account checks first that the earlier statements
//! have succeeded.

use std::io;

use ipnet::IpNet;

use super::MysqlStore;
use super::server_info::{MysqlServerInfo, NO_LOGIN};
use crate::base::lock_down::LockDown;
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::ExistingListener;
use crate::setup::error::SetupInputError;
use crate::setup::stores::firewall::Firewall;
use crate::setup::stores::lock_down_options::{LockDownDirection, LockDownOptions, format_network};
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
    // The step is about whole accounts, and the job may have lost its right to a database. So log in to a database
    // that is open to all.
    let urls = urls_of(listener, url, &[], Some(ANY_DATABASE))?;
    let urls = Vec::from_iter(urls.iter().map(|url| url.with_path(ANY_DATABASE)));
    let gates = options.gate_addresses_for(url, None).await?;
    let mut steps = Vec::new();
    for account in SqlAccount::all_of(&MysqlStore, &Vec::from_iter(&urls), &[]).await? {
        let mut info = MysqlServerInfo::query(&account)
            .await?
            .ok_or(io::Error::other(NO_LOGIN))?;
        if !options.gates.is_empty() {
            info.gate = host_of(&gates)?;
        }
        steps.push(match options.direction {
            LockDownDirection::Close => close(&account, &info).await?,
            LockDownDirection::Open => open(&account.user, &info),
        });
    }
    Ok(steps.join("\n").into())
}

/// The host part of an account for these gates. MySQL allows only one host, or one IPv4 network.
fn host_of(gates: &[IpNet]) -> Result<String, SetupInputError> {
    match gates {
        [one] if one.prefix_len() == one.max_prefix_len() => Ok(format_network(one)),
        [IpNet::V4(network)] => Ok(format!("{}/{}", network.network(), network.netmask())),
        _ => Err(SetupInputError::new(
            "an account has one host; give --gate one address, or one IPv4 network that has all gates and no job",
        )),
    }
}

pub(super) async fn close(account: &SqlAccount<'_>, info: &MysqlServerInfo) -> io::Result<String> {
    let grants = account.query("SHOW GRANTS").await?;
    let grants = Vec::from_iter(grants.iter().filter_map(|grant| without_account(grant)));
    Ok(match info.hosts == info.gate {
        true => copy_grants_again(&account.user, info, &grants),
        false => move_account(&account.user, info, &grants),
    })
}

/// The SQL that moves the job's account to the gate's address. Views, triggers and routines still run under the old
/// name. So the same statement gives that name to a locked stand-in with the job's grants.
fn move_account(user: &str, info: &MysqlServerInfo, grants: &[&str]) -> String {
    let MysqlServerInfo { gate, hosts, .. } = info;
    // If the gate has moved back to an earlier address, a stand-in may have that address already. Drop it first.
    let make_room = match hosts.contains('%') {
        true => String::new(),
        false => format!(
            "\n    {}",
            drop_accounts(&format!("{} AND host = '{gate}'", stand_ins(user, info)))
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
         SET @failed = 0, @step = NULL; DROP USER IF EXISTS {stand_in}; CREATE USER {stand_in} REQUIRE SUBJECT '{SUBJECT}' ACCOUNT LOCK; {COUNT_ERRORS}{copies}\n    \
         SET @step = IF(@failed OR {is_moved}, {}, {}); {EXECUTE_STEP}\n\
         Then KILL the sessions of {user} from other hosts, and lock its further accounts.",
        string_literal(&format!("DROP USER {stand_in}")),
        string_literal(&rename),
    )
}

/// The SQL for an account that has been moved already: it gives the stand-ins the job's present grants. Otherwise the
/// job would keep a revoked right through a view or a routine that runs under the old name.
fn copy_grants_again(user: &str, info: &MysqlServerInfo, grants: &[&str]) -> String {
    let stand_ins = stand_ins(user, info);
    let is_unclear = format!(
        "NOT EXISTS (SELECT 1 {stand_ins}) AND EXISTS (SELECT 1 {})",
        accounts(user, info, locked_condition(info))
    );
    let why = "fencegate: a locked account of the job has a password. If the lock-down has left it then run ALTER USER with REQUIRE SUBJECT";
    let stop = stop_if(&is_unclear, &format!("{why} '{SUBJECT}' for it"));
    let open = format!(
        "host LIKE '%|%%' ESCAPE '|' AND x509_subject <> '{SUBJECT}' AND ({}) IS NOT TRUE",
        locked_condition(info)
    );
    let stop_if_open = stop_if(
        &format!("EXISTS (SELECT 1 {})", accounts(user, info, &open)),
        "fencegate: the user of the job has an open account with % in its host. Run ALTER USER with ACCOUNT LOCK for it. Then apply this step again",
    );
    let mark = format!(
        "SET @step = IFNULL(CONCAT('ALTER USER ', @locked, {}), 'DO 0'); {EXECUTE_STEP}",
        string_literal(&format!(" REQUIRE SUBJECT '{SUBJECT}'"))
    );
    let warning = format!(
        "SELECT CONCAT('The password of ', QUOTE(user), '@', QUOTE(host), ' has no effect. The job has the account at {}.') AS warning \
         {stand_ins} AND authentication_string <> '';",
        info.gate
    );
    let statements = ["REVOKE ALL PRIVILEGES, GRANT OPTION FROM "].iter().chain(grants);
    let statements = statements.map(|start| {
        format!(
            "\n    SET @step = IFNULL(CONCAT({}, @locked), 'DO 0'); {EXECUTE_STEP}",
            string_literal(start)
        )
    });
    format!(
        "MySQL: the job's account '{user}'@'{}' is only for the gate. An earlier lock-down may have left a locked\n\
         account for its views and routines. This gives that account the job's present grants. Run it as an administrator:\n    \
         {stop}\n    {warning}\n    {} {mark}{}\n    {stop_if_open}",
        info.gate,
        list_accounts(&stand_ins),
        String::from_iter(statements)
    )
}

/// The SQL that undoes the lock-down. Each move has left a stand-in. The first stand-in has the job's original hosts,
/// which are usually a pattern.
fn open(user: &str, info: &MysqlServerInfo) -> String {
    let spare = "'fencegate_locked'@'%'";
    let rename = [
        format!("RENAME USER '{user}'@"),
        format!(" TO {spare}, '{user}'@'{}' TO '{user}'@", info.hosts),
    ];
    let is_still_there = format!(
        "EXISTS (SELECT 1 FROM mysql.user WHERE user = '{user}' AND host = '{}')",
        info.hosts
    );
    // If the account's host has a `%`, the account is open already.
    let stop = (!info.hosts.contains('%')).then(|| {
        let is_unknown = format!("{is_still_there} AND NOT EXISTS (SELECT 1 {})", stand_ins(user, info));
        let why = "fencegate: no account of the lock-down shows the earlier hosts of the job. Drop any locked account with these hosts and use RENAME USER";
        let has_moved = format!("NOT {is_still_there} AND EXISTS (SELECT 1 {})", stand_ins(user, info));
        let moved = "fencegate: the account of the job has moved since this step was printed. Print it again on the present host of the gate";
        format!("{}\n    {}\n    ", stop_if(&is_unknown, why), stop_if(&has_moved, moved))
    });
    let stop = stop.unwrap_or_default();
    // `@hosts` stays NULL if the account has moved. MariaDB would otherwise run the first half of the `RENAME` alone.
    let [start, middle] = rename.map(|part| string_literal(&part));
    format!(
        "MySQL: this gives the job's account its earlier hosts. Views, triggers and routines that the job has created through\n\
         the gate must then be created again. Run it as an administrator:\n    \
         {stop}SET @hosts = NULL; SET @hosts = (SELECT QUOTE(host) {} AND {is_still_there} ORDER BY host REGEXP '[%_/]' DESC LIMIT 1);\n    \
         SET @step = IFNULL(CONCAT({start}, @hosts, {middle}, @hosts), 'DO 0'); {EXECUTE_STEP} DROP USER IF EXISTS {spare};\n    {}",
        stand_ins(user, info),
        drop_accounts(&format!(
            "{} AND @hosts IS NOT NULL AND NOT {is_still_there}",
            stand_ins(user, info)
        ))
    )
}

/// The SQL that puts a list of accounts into `@locked`. `found` is the `FROM … WHERE …` that selects them.
fn list_accounts(found: &str) -> String {
    format!("SET @locked = NULL; SET @locked = (SELECT GROUP_CONCAT(QUOTE(user), '@', QUOTE(host)) {found});")
}

fn drop_accounts(found: &str) -> String {
    format!(
        "{} SET @step = IFNULL(CONCAT('DROP USER ', @locked), 'DO 0'); {EXECUTE_STEP}",
        list_accounts(found)
    )
}

/// A statement that fails with `message` if the condition is true. Plain SQL can do that only by setting a wrong
/// `sql_mode`, so the message must have no comma.
fn stop_if(condition: &str, message: &str) -> String {
    format!(
        "SET sql_mode = IF({condition}, {}, @@sql_mode);",
        string_literal(message)
    )
}

/// The `FROM … WHERE …` that selects the user's stand-ins. Up to version 0.9, they had no [`SUBJECT`].
fn stand_ins(user: &str, info: &MysqlServerInfo) -> String {
    let is_old = format!("authentication_string = '' AND {}", locked_condition(info));
    accounts(user, info, &format!("(x509_subject = '{SUBJECT}' OR {is_old})"))
}

fn accounts(user: &str, info: &MysqlServerInfo, condition: &str) -> String {
    let more = match info.is_mariadb() {
        true => " JOIN mysql.global_priv USING (user, host)",
        false => "",
    };
    format!("FROM mysql.user{more} WHERE user = '{user}' AND {condition}")
}

fn locked_condition(info: &MysqlServerInfo) -> &'static str {
    match info.is_mariadb() {
        true => "JSON_CONTAINS(priv, 'true', '$.account_locked')",
        false => "account_locked = 'Y'",
    }
}

/// The SQL that creates an account and a database for the job's lock. The server copies the job's password to that
/// account, so the printed step contains no password.
pub(super) async fn account_for_lock(
    account: &SqlAccount<'_>,
    (name, database): (&str, &str),
    MysqlServerInfo { gate, hosts, .. }: &MysqlServerInfo,
) -> String {
    let user = &account.user;
    let tls = if account.server.checks_certificate() {
        " REQUIRE SSL"
    } else {
        ""
    };
    // Unless Oracle's server has this setting, `_` and `%` are wildcards in a grant.
    let pattern = match account.query("SELECT @@partial_revokes").await {
        Ok(response) if response == ["1"] => database.to_owned(),
        _ => database.replace('_', r"\_").replace('%', r"\%"),
    };
    let own = format!("'{name}'@'{hosts}'");
    let create = string_literal(&format!("CREATE USER IF NOT EXISTS {own} IDENTIFIED WITH "));
    // MariaDB's GRANT can create an account without a password, so it runs only if the account exists.
    let grant = string_literal(&format!("GRANT {LOCK_RIGHTS} ON `{pattern}`.* TO {own}"));
    format!(
        "SET @step = NULL; SET @step = (SELECT CONCAT({create}, plugin, ' AS ', QUOTE(authentication_string), '{tls}') FROM mysql.user \
         WHERE user = '{user}' AND host IN ('{gate}', '{hosts}') ORDER BY host = '{gate}' DESC LIMIT 1); {EXECUTE_STEP}\n    \
         SET @step = NULL; SET @step = (SELECT {grant} FROM mysql.user WHERE user = '{name}' AND host = '{hosts}'); {EXECUTE_STEP}\n    \
         CREATE DATABASE IF NOT EXISTS `{database}`;"
    )
}

/// A line of `SHOW GRANTS`, cut off before the account's name. MariaDB also lists the grants of roles and the hash
/// of the password, which are dropped here.
fn without_account(line: &str) -> Option<&str> {
    let line = line.split(" IDENTIFIED ").next()?;
    let (word, at) = [" TO ", " FROM ", " FOR "]
        .into_iter()
        .find_map(|word| Some((word, line.rfind(word)?)))?;
    let is_own = line[at..].contains('@') && !line.starts_with("GRANT USAGE");
    is_own.then(|| &line[..at + word.len()])
}

/// A string literal that means the same in every `sql_mode`, even if it contains a backslash.
fn string_literal(statement: &str) -> String {
    let quoted = format!("'{}'", statement.replace('\'', "''"));
    match statement.contains('\\') {
        true => format!("CONCAT({})", quoted.replace('\\', "', CHAR(92), '")),
        false => quoted,
    }
}

/// The certificate subject that a stand-in requires, and that no client has. Later steps recognize a stand-in by it,
/// because `ALTER USER job` without a host can give the stand-in a password, or unlock it.
const SUBJECT: &str = "/CN=fencegate-locked";
/// A database that every account may log in to.
pub(super) const ANY_DATABASE: &str = "information_schema";
/// The rights of the lock's account. `ALL` would grow with the server's version, and an administrator can grant
/// only the rights that it has.
const LOCK_RIGHTS: &str = "SELECT, INSERT, UPDATE, DELETE, CREATE, ALTER, DROP";
const COUNT_ERRORS: &str = "SET @failed = @failed + @@error_count;";
/// Runs the statement in `@step`. A failed `PREPARE` also drops an earlier statement of this name, so none runs
/// twice.
const EXECUTE_STEP: &str = "PREPARE step FROM @step; EXECUTE step;";
