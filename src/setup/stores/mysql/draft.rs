//! The part of `fencegate init` for MySQL and MariaDB. It adds to the draft (the configuration that `init` will write)
//! a listener, its rules, and the lock-down: the steps that close the server to direct writes.
//!
//! A MySQL account is a user at certain hosts, and the server sees the logins of the job (the user's program) come
//! from the gate. So the gate's host must get the same account as the job's hosts.

use std::io;
use std::net::SocketAddr;

use super::direct::judge_grant;
use super::server_info::MysqlServerInfo;
use super::{MysqlStore, lock_down};
use crate::endpoint::Endpoint;
use crate::setup::draft::{ConfigDraft, RulePosition, Yaml, shell_quote, yaml};
use crate::setup::probe::BypassVerdict;
use crate::setup::stores::sql::{ExistingJobs, SqlAccount};

/// Adds the databases to the draft. The URLs must all have the same server.
pub(super) async fn add(draft: &mut ConfigDraft, urls: &[&Endpoint]) -> io::Result<()> {
    let accounts = SqlAccount::all_of(&MysqlStore, urls, &[lock_down::ANY_DATABASE]).await?;
    let existing_jobs = ExistingJobs::of(draft, &accounts).await?;
    let mut info = Vec::new();
    for account in &accounts {
        info.push(MysqlServerInfo::of(draft, account, &existing_jobs).await?);
        refuse_grants_for(account, &existing_jobs.databases).await?;
    }
    let first = &accounts[0];
    let (name, listener) = match (&existing_jobs.own, &existing_jobs.resource) {
        (Some(own), Some(resource)) => {
            let fence = fence(draft, resource);
            let rules: Vec<_> = accounts
                .iter()
                .flat_map(|one| one.named_rules(draft, &fence, None))
                .collect();
            (own.name.clone(), draft.extend(own, rules, RulePosition::First))
        }
        _ => add_listener(draft, &accounts, &info[0], &existing_jobs)?,
    };
    for (account, info) in accounts.iter().zip(&info) {
        account.add_steps(draft, (&name, &listener), info.product.as_deref());
    }
    // Without a login the product is unknown, so the server may be MariaDB.
    if info[0].is_mariadb() || info[0].product.is_none() {
        add_skip_ssl_note(draft, &listener);
    }
    add_lock_down(draft, &accounts, &info, &existing_jobs.lock_database(first)).await?;
    if !draft.options.guards.is_empty() {
        add_guards(draft, first, &info[0], &listener).await?;
    }
    Ok(())
}

/// Adds a new listener. Returns its name, and the address at which the jobs reach it.
fn add_listener(
    draft: &mut ConfigDraft,
    accounts: &[SqlAccount<'_>],
    info: &MysqlServerInfo,
    existing_jobs: &ExistingJobs,
) -> io::Result<(String, String)> {
    let first = &accounts[0];
    let name = draft.unique_name("mysql");
    let new = format!("{name}/{}", first.databases[0]);
    let resource = existing_jobs
        .resource
        .clone()
        .unwrap_or_else(|| draft.choose_resource(new, &first.target(info.server.as_deref())));
    let fence = fence(draft, &resource);
    let mut rules = Vec::new();
    for account in accounts {
        rules.extend(account.named_rules(draft, &fence, Some(&resource)));
        rules.push(account.rule(draft, "job", None).and(fence.clone()));
    }
    let keys = yaml! { protocol: "mysql" }.and(draft.lock_down_key(draft.locks_down_network(false)));
    let keys = keys.and(
        yaml! { upstream: first.upstream(draft, &name, "", existing_jobs.gate_user.clone())?, rules: rules },
    );
    let address = draft.add_listener(&name, 3307, keys);
    Ok((name, address))
}

/// Tells the user when MariaDB's newer clients need `--skip-ssl`, because they insist on TLS. `hold` offers TLS under
/// `--via` if the listener has TLS or a loopback address.
fn add_skip_ssl_note(draft: &mut ConfigDraft, listener: &str) {
    let is_job = draft.options.guards.is_empty();
    let is_loopback = listener.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback());
    let when = match (is_job, draft.tls.is_some()) {
        (true, has_tls) if has_tls || is_loopback => " if you use --catch in place of --via",
        (_, false) => ", because the listener has no TLS",
        (_, true) => return,
    };
    draft.steps.add_note(format!(
        "The client programs of MariaDB 11.4 or newer need --skip-ssl{when}."
    ));
}

fn fence(draft: &ConfigDraft, resource: &str) -> Yaml {
    draft.database_fence(resource, "connection_attribute", "fencing_")
}

/// Refuses an account that may write to another job's database. No rule can keep a session out of that database,
/// so the user must revoke the grant, or say that both jobs share the database.
async fn refuse_grants_for(account: &SqlAccount<'_>, other_jobs: &[String]) -> io::Result<()> {
    if other_jobs.is_empty() {
        return Ok(());
    }
    let grants = account.query("SHOW GRANTS").await?;
    let may_write = |database: &&String| {
        let mut verdicts = grants.iter().filter_map(|grant| judge_grant(grant, database));
        verdicts.any(|verdict| matches!(verdict, BypassVerdict::Open(_)))
    };
    if let Some(database) = other_jobs.iter().find(may_write) {
        return Err(io::Error::other(format!(
            "another job has the database {database}, and the account {} may write there too. Revoke that right, or add a \
             URL for that database if both jobs use it",
            account.user
        )));
    }
    Ok(())
}

async fn add_lock_down(
    draft: &mut ConfigDraft,
    accounts: &[SqlAccount<'_>],
    info: &[MysqlServerInfo],
    locks: &str,
) -> io::Result<()> {
    let first = &accounts[0];
    if draft.locks_down_network(false) {
        return first.lock_down_network(draft).await;
    }
    for (account, info) in accounts.iter().zip(info) {
        draft.lock_down_by_address(lock_down::close(account, info).await?);
    }
    let user = format!("{}_lock", first.user);
    let statements = lock_down::account_for_lock(first, (&user, locks), &info[0]).await;
    first.suggest_lock(draft, (&user, locks), "mysql or mariadb", &statements);
    Ok(())
}

async fn add_guards(
    draft: &mut ConfigDraft,
    account: &SqlAccount<'_>,
    info: &MysqlServerInfo,
    listener: &str,
) -> io::Result<()> {
    let program = if info.is_mariadb() { "mariadb" } else { "mysql" };
    let tls = match (info.is_mariadb(), &draft.tls) {
        (true, Some(_)) => " --ssl",
        (true, None) => " --skip-ssl",
        (false, _) => "",
    };
    draft.install_guards(program, listener, |host, port| {
        format!(
            "{program} --protocol=tcp{tls} -h {host} -P {port} -u {} -D {}",
            shell_quote(&account.user),
            shell_quote(&account.databases[0])
        )
    });
    if account
        .query("SELECT @@log_bin > @@log_bin_trust_function_creators")
        .await?
        == ["1"]
    {
        draft.steps.add_lock_down(BINARY_LOG_STEP.into());
    }
    Ok(())
}

const BINARY_LOG_STEP: &str = "The server has a binary log, so only an account with SUPER may create the triggers of step 4. \
    Either run their SQL as the administrator, or allow triggers and functions to other accounts until then:\n    \
    SET GLOBAL log_bin_trust_function_creators = 1;";
