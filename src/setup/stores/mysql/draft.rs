//! MySQL and MariaDB. An account is a user at certain hosts, so the gate's host must have the same one as the job's.

use std::io;

use super::Mysql;
use crate::endpoint::Endpoint;
use crate::setup::draft::{Draft, shell, yaml};
use crate::setup::stores::drafting::{source_for_store, takes_any_password};
use crate::setup::stores::sql::Account;

/// What the server says about a login from this host. Without a login, these are the usual values.
struct Facts {
    product: Option<String>,
    /// It tells servers apart.
    server: Option<String>,
    /// This host, as the server sees it.
    gate: String,
    /// The pattern for the account's hosts.
    hosts: String,
}

/// The URLs have the same server.
pub(super) async fn add(draft: &mut Draft, urls: &[&Endpoint]) -> io::Result<()> {
    let accounts = Account::all_of(&Mysql, draft, urls, &["information_schema"]).await?;
    let mut facts = Vec::new();
    for account in &accounts {
        facts.push(Facts::of(draft, account).await?);
    }
    let first = &accounts[0];
    let name = draft.unique("mysql");
    let resource = draft.resource(format!("{name}/{}", first.databases[0]), facts[0].server.clone());
    let fence = draft.database_fence(&resource, "connection_attribute", "fencing_");
    let rule = |account: &Account<'_>| {
        yaml! { name: draft.unique("job"), match: yaml! { user: &*account.user } }.and(fence.clone())
    };
    let rules = Vec::from_iter(accounts.iter().map(rule));
    let keys = yaml! { protocol: "mysql", upstream: first.upstream(draft, &name, "")?, rules: rules };
    let listener = draft.listener(&name, 3307, keys);
    for (account, facts) in accounts.iter().zip(&facts) {
        account.add_steps(
            draft,
            &listener,
            facts.product.as_deref(),
            &lock_down(account, facts).await?,
        );
    }
    if !draft.guards.is_empty() {
        add_guards(draft, first, &facts[0], &listener).await?;
    }
    offer_lock(draft, first, &facts[0].hosts).await;
    Ok(())
}

impl Facts {
    /// It sends no wrong password, because that could lock the account. A server that checks none names no account.
    async fn of(draft: &Draft, account: &Account<'_>) -> io::Result<Facts> {
        let answer = account.ask(QUESTION).await?.concat();
        let [product, gate, current, server] = Vec::from_iter(answer.splitn(4, '\n'))[..] else {
            if draft.lends_address() {
                return Err(io::Error::other(
                    "init must log in to see which account the server gives this host; put the job's password into MYSQL_PWD",
                ));
            }
            return Ok(Facts {
                product: None,
                server: None,
                gate: source_for_store(&account.server).await?.to_string(),
                hosts: "%".into(),
            });
        };
        let (user, hosts) = current.rsplit_once('@').unwrap_or_default();
        if user != account.user || hosts.is_empty() {
            return Err(takes_any_password(
                "drop the anonymous accounts, and start the server without skip-grant-tables",
            ));
        }
        if draft.lends_address() && !hosts.contains(['%', '_', '/']) {
            return Err(io::Error::other(format!(
                "the account '{user}'@'{hosts}' is only for this host, and the gate would lend it to the hosts of --jobs; drop or \
                 rename it, so that this host has the job's own account, such as '{user}'@'%'"
            )));
        }
        Ok(Facts {
            product: Some(product.into()),
            server: Some(server.into()),
            gate: gate.into(),
            hosts: hosts.into(),
        })
    }
}

async fn lock_down(account: &Account<'_>, Facts { gate, hosts, .. }: &Facts) -> io::Result<String> {
    let user = &account.user;
    let grants = account.ask("SHOW GRANTS").await?;
    // MariaDB also lists the grants of roles, and the hash of the password.
    let own = grants
        .iter()
        .filter(|grant| grant.contains('@') && !grant.starts_with("GRANT USAGE"));
    let lines = own.map(|grant| {
        format!(
            "\n    {};",
            grant.split(" IDENTIFIED ").next().unwrap_or_default()
        )
    });
    Ok(format!(
        "MySQL: as its administrator, move the account to the gate's address. Then KILL its open sessions, and lock any other account of this user:\n    \
         RENAME USER '{user}'@'{hosts}' TO '{user}'@'{gate}'; CREATE USER '{user}'@'{hosts}' ACCOUNT LOCK;\n\
         If it is the DEFINER of views, triggers, routines or events, these now fail for all users. Then give the locked account \
         the grants that the job has, and no others.{}",
        lines.collect::<String>()
    ))
}

async fn add_guards(
    draft: &mut Draft,
    account: &Account<'_>,
    facts: &Facts,
    listener: &str,
) -> io::Result<()> {
    let program = match &facts.product {
        Some(product) if product.starts_with("MariaDB") => "mariadb",
        _ => "mysql",
    };
    let tls = if draft.tls.is_some() && program == "mariadb" {
        " --ssl"
    } else {
        ""
    };
    draft.install_guards(program, listener, |host, port| {
        format!(
            "{program} --protocol=tcp{tls} -h {host} -P {port} -u {} -D {}",
            shell(&account.user),
            shell(&account.databases[0])
        )
    });
    if account
        .ask("SELECT @@log_bin > @@log_bin_trust_function_creators")
        .await?
        == ["1"]
    {
        draft.steps.lock_down.push(BINARY_LOG.into());
    }
    Ok(())
}

async fn offer_lock(draft: &mut Draft, account: &Account<'_>, hosts: &str) {
    let user = format!("{}_lock", account.user);
    let database = account.lock_database();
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
    let statements = format!(
        "CREATE DATABASE `{database}`; CREATE USER '{user}'@'{hosts}' IDENTIFIED BY 'THE PASSWORD OF THE JOB'{tls}; GRANT ALL ON `{pattern}`.* TO '{user}'@'{hosts}';"
    );
    account.offer_lock(draft, &user, &statements);
}

const BINARY_LOG: &str = "The server has a binary log, so only an account with SUPER may create the triggers of step 4. \
    Either run their SQL as the administrator, or allow triggers and functions to other accounts until then:\n    \
    SET GLOBAL log_bin_trust_function_creators = 1;";
const QUESTION: &str = "SELECT CONCAT_WS('\n', \
    CONCAT(IF(@@version LIKE '%MariaDB%', 'MariaDB ', 'MySQL '), SUBSTRING_INDEX(@@version, '-', 1)), \
    SUBSTRING_INDEX(USER(), '@', -1), CURRENT_USER(), @@hostname, @@port, @@datadir)";
