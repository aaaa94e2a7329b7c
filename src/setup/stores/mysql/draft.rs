//! MySQL and MariaDB. An account is a user at certain hosts, so the gate's host must have the same one as the job's.

use std::io;
use std::net::SocketAddr;

use super::direct::judge_grant;
use super::facts::Facts;
use super::{Mysql, lock_down};
use crate::endpoint::Endpoint;
use crate::setup::draft::{Draft, Position, Yaml, shell, yaml};
use crate::setup::probe::Verdict;
use crate::setup::stores::sql::{Account, Neighbours};

/// The URLs have the same server.
pub(super) async fn add(draft: &mut Draft, urls: &[&Endpoint]) -> io::Result<()> {
    let accounts = Account::all_of(&Mysql, urls, &[lock_down::ANY_DATABASE]).await?;
    let neighbours = Neighbours::of(draft, &accounts).await?;
    let mut facts = Vec::new();
    for account in &accounts {
        facts.push(Facts::of(draft, account, &neighbours).await?);
        refuse_grants_for(account, &neighbours.databases).await?;
    }
    let first = &accounts[0];
    let (name, listener) = match (&neighbours.own, &neighbours.resource) {
        (Some(own), Some(resource)) => {
            let fence = fence(draft, resource);
            let rules: Vec<_> = accounts
                .iter()
                .flat_map(|one| one.named_rules(draft, &fence, None))
                .collect();
            (own.name.clone(), draft.extend(own, rules, Position::First))
        }
        _ => add_listener(draft, &accounts, &facts[0], &neighbours)?,
    };
    for (account, facts) in accounts.iter().zip(&facts) {
        account.add_steps(draft, (&name, &listener), facts.product.as_deref());
    }
    // Without a login, the product is unknown.
    if facts[0].is_mariadb() || facts[0].product.is_none() {
        note_skip_ssl(draft, &listener);
    }
    add_lock_down(draft, &accounts, &facts, &neighbours.lock_database(first)).await?;
    if !draft.wishes.guards.is_empty() {
        add_guards(draft, first, &facts[0], &listener).await?;
    }
    Ok(())
}

/// Returns its name, and its address for the jobs.
fn add_listener(
    draft: &mut Draft,
    accounts: &[Account<'_>],
    facts: &Facts,
    neighbours: &Neighbours,
) -> io::Result<(String, String)> {
    let first = &accounts[0];
    let name = draft.unique("mysql");
    let new = format!("{name}/{}", first.databases[0]);
    let resource = neighbours
        .resource
        .clone()
        .unwrap_or_else(|| draft.resource(new, &first.target(facts.server.as_deref())));
    let fence = fence(draft, &resource);
    let mut rules = Vec::new();
    for account in accounts {
        rules.extend(account.named_rules(draft, &fence, Some(&resource)));
        rules.push(account.rule(draft, "job", None).and(fence.clone()));
    }
    let keys = yaml! { protocol: "mysql" }.and(draft.lock_down_key(draft.locks_down_network(false)));
    let keys = keys.and(
        yaml! { upstream: first.upstream(draft, &name, "", neighbours.gate_user.clone())?, rules: rules },
    );
    let address = draft.listener(&name, 3307, keys);
    Ok((name, address))
}

/// These clients insist on TLS. `hold` offers it under `--via`, if the listener has TLS or a loopback address.
fn note_skip_ssl(draft: &mut Draft, listener: &str) {
    let is_job = draft.wishes.guards.is_empty();
    let is_loopback = listener.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback());
    let when = match (is_job, draft.tls.is_some()) {
        (true, has_tls) if has_tls || is_loopback => " if you use --catch in place of --via",
        (_, false) => ", because the listener has no TLS",
        (_, true) => return,
    };
    draft.steps.note(format!(
        "The client programs of MariaDB 11.4 or newer need --skip-ssl{when}."
    ));
}

fn fence(draft: &Draft, resource: &str) -> Yaml {
    draft.database_fence(resource, "connection_attribute", "fencing_")
}

/// No rule can keep a session out of another job's database, so the user must say that both jobs share it.
async fn refuse_grants_for(account: &Account<'_>, other_jobs: &[String]) -> io::Result<()> {
    if other_jobs.is_empty() {
        return Ok(());
    }
    let grants = account.ask("SHOW GRANTS").await?;
    let may_write = |database: &&String| {
        let mut verdicts = grants.iter().filter_map(|grant| judge_grant(grant, database));
        verdicts.any(|verdict| matches!(verdict, Verdict::Open(_)))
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
    draft: &mut Draft,
    accounts: &[Account<'_>],
    facts: &[Facts],
    locks: &str,
) -> io::Result<()> {
    let first = &accounts[0];
    if draft.locks_down_network(false) {
        return first.lock_down_network(draft).await;
    }
    for (account, facts) in accounts.iter().zip(facts) {
        draft.lock_down_by_address(lock_down::close(account, facts).await?);
    }
    let user = format!("{}_lock", first.user);
    let statements = lock_down::account_for_lock(first, (&user, locks), &facts[0]).await;
    first.offer_lock(draft, (&user, locks), "mysql or mariadb", &statements);
    Ok(())
}

async fn add_guards(
    draft: &mut Draft,
    account: &Account<'_>,
    facts: &Facts,
    listener: &str,
) -> io::Result<()> {
    let program = if facts.is_mariadb() { "mariadb" } else { "mysql" };
    let tls = match (facts.is_mariadb(), &draft.tls) {
        (true, Some(_)) => " --ssl",
        (true, None) => " --skip-ssl",
        (false, _) => "",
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
        draft.steps.lock_down(BINARY_LOG.into());
    }
    Ok(())
}

const BINARY_LOG: &str = "The server has a binary log, so only an account with SUPER may create the triggers of step 4. \
    Either run their SQL as the administrator, or allow triggers and functions to other accounts until then:\n    \
    SET GLOBAL log_bin_trust_function_creators = 1;";
