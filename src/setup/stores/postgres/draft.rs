//! The part of `fencegate init` for PostgreSQL. It adds to the draft (the configuration that `init` will write) a
//! listener, its rules, and the lock-down: the steps that close the server to direct writes.
//!
//! `pg_hba.conf` decides by the client's address and the database, and the server sees the logins of the job (the
//! user's program) come from the gate. The job's user can't read that file, so `init` asks the server which
//! authentication it demands from this host.

use std::collections::BTreeSet;
use std::io;

use super::logins::{
    MAINTENANCE_DATABASES, REPLICATION, checked_auth_request, maintenance, requires_password,
};
use super::server_info::PostgresServerInfo;
use super::{PostgresStore, lock_down};
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::{ExistingListener, ExistingRule, RuleOwner};
use crate::setup::draft::{ConfigDraft, RulePosition, Yaml, shell_quote, yaml};
use crate::setup::stores::drafting::source_address_for_store;
use crate::setup::stores::sql::{ExistingJobs, SqlAccount};

/// The databases that an account may reach through the gate.
enum ReachableDatabases {
    Only(Vec<String>),
    /// All databases except these. This suits an account that may create databases, as a restore or a test run does.
    AllBut(Vec<String>),
}

/// Adds the databases to the draft. The URLs must all have the same server.
pub(super) async fn add(draft: &mut ConfigDraft, urls: &[&Endpoint]) -> io::Result<()> {
    let accounts = SqlAccount::all_of(&PostgresStore, urls, &MAINTENANCE_DATABASES).await?;
    let first = &accounts[0];
    let info = PostgresServerInfo::of(first).await?;
    let existing_jobs = ExistingJobs::of(draft, &accounts).await?;
    let (name, listener) = match (&existing_jobs.own, &existing_jobs.resource) {
        (Some(own), Some(resource)) => (own.name.clone(), extend(draft, own, &accounts, resource)),
        _ => add_listener(draft, &accounts, info.as_ref(), &existing_jobs).await?,
    };
    for account in &accounts {
        account.add_steps(
            draft,
            (&name, &listener),
            info.as_ref().map(|info| &*info.product),
        );
    }
    draft.install_guards("postgres", &listener, |host, port| {
        format!(
            "psql -v ON_ERROR_STOP=1 -h {host} -p {port} -U {} -d {}",
            shell_quote(&first.user),
            shell_quote(&first.databases[0])
        )
    });
    add_lock_down(draft, &accounts, info, &existing_jobs.lock_database(first)).await
}

/// Adds a new listener. Returns its name, and the address at which the jobs reach it.
async fn add_listener(
    draft: &mut ConfigDraft,
    accounts: &[SqlAccount<'_>],
    info: Option<&PostgresServerInfo>,
    existing_jobs: &ExistingJobs,
) -> io::Result<(String, String)> {
    let first = &accounts[0];
    let name = draft.unique_name("postgres");
    let server = first.target(info.and_then(|info| info.started_at.as_deref()));
    let resource = existing_jobs.resource.clone();
    let resource =
        resource.unwrap_or_else(|| draft.choose_resource(format!("{name}/{}", first.databases[0]), &server));
    let mut rules = Vec::new();
    for account in accounts {
        let reachable = ReachableDatabases::of(draft, account, &existing_jobs.databases).await?;
        rules.extend(reachable.rules(draft, account, &resource));
    }
    // The gate's own session logs in to a maintenance database if it can. A session in the job's database would keep
    // the job from dropping that database.
    let own = first
        .log_in(MAINTENANCE_DATABASES[0])
        .await
        .map_or(&*first.databases[0], |()| MAINTENANCE_DATABASES[0]);
    let require_password = accounts
        .iter()
        .all(|account| requires_password(draft, account))
        .then_some("true");
    let upstream = first
        .upstream(draft, &name, own, existing_jobs.gate_user.clone())?
        .with("require_password", require_password);
    let lock_down = draft.lock_down_key(is_by_network(draft, info));
    let keys = yaml! { protocol: "postgres" }
        .and(lock_down)
        .and(yaml! { upstream: upstream, rules: rules });
    let address = draft.add_listener(&name, 5433, keys);
    Ok((name, address))
}

/// Adds rules for more databases to the job's existing listener. A rule that denies exactly one of these databases is
/// removed. A rule that denies a list of databases stays, after the new rules.
fn extend(
    draft: &mut ConfigDraft,
    listener: &ExistingListener,
    accounts: &[SqlAccount<'_>],
    resource: &str,
) -> String {
    let closes = |rule: &ExistingRule, account: &SqlAccount<'_>| {
        let has_database = account
            .databases
            .iter()
            .any(|own| rule.condition("database") == Some(own));
        rule.owner == RuleOwner::Nobody && rule.condition("user") == Some(&account.user) && has_database
    };
    let rules = listener.rules().iter().enumerate();
    let closing = rules.filter(|(_, rule)| accounts.iter().any(|account| closes(rule, account)));
    draft.remove_rules(listener, &closing.map(|(index, _)| index).collect::<Vec<_>>());
    let fence = fence(draft, resource);
    let rules = accounts
        .iter()
        .flat_map(|account| account.named_rules(draft, &fence, None));
    let rules = rules.collect();
    draft.extend(listener, rules, RulePosition::First)
}

async fn add_lock_down(
    draft: &mut ConfigDraft,
    accounts: &[SqlAccount<'_>],
    info: Option<PostgresServerInfo>,
    locks: &str,
) -> io::Result<()> {
    let first = &accounts[0];
    for account in accounts {
        for database in &account.databases {
            checked_auth_request(draft, account, database).await?;
        }
    }
    if is_by_network(draft, info.as_ref()) {
        return first.lock_down_network(draft).await;
    }
    let gate = match info.and_then(|info| info.seen_as) {
        Some(address) => address,
        None => source_address_for_store(&first.server).await?,
    };
    for account in accounts {
        let step = lock_down::close(account, &[gate.into()], requires_password(draft, account)).await?;
        draft.lock_down_by_address(step);
    }
    draft
        .steps
        .add_risk("PostgreSQL: an owner can still drop its database from another one.");
    let statements = lock_down::database_for_lock(locks, &first.user);
    first.suggest_lock(draft, (&first.user, locks), "psql", &statements);
    Ok(())
}

fn is_by_network(draft: &ConfigDraft, info: Option<&PostgresServerInfo>) -> bool {
    draft.locks_down_network(info.is_some_and(|info| info.is_hosted))
}

fn fence(draft: &ConfigDraft, resource: &str) -> Yaml {
    draft.database_fence(resource, "startup_option", "fencegate.")
}

impl ReachableDatabases {
    /// Chooses the databases. Another application's database may be open to this host but closed to the job's
    /// hosts, so the gate must not open it to them. The databases in `other_jobs` are closed because they have
    /// their own locks.
    async fn of(
        draft: &mut ConfigDraft,
        account: &SqlAccount<'_>,
        other_jobs: &[String],
    ) -> io::Result<ReachableDatabases> {
        let mut closed: BTreeSet<String> = other_jobs.iter().cloned().collect();
        closed.retain(|database| !MAINTENANCE_DATABASES.contains(&&**database) && database != REPLICATION);
        if !draft.serves_other_hosts() {
            return Ok(ReachableDatabases::AllBut(closed.into_iter().collect()));
        }
        let info = PostgresServerInfo::of(account).await?;
        let mut open = account.databases.clone();
        open.extend(maintenance(account).map(str::to_owned));
        if info.as_ref().is_some_and(|info| info.may_replicate) {
            open.push(REPLICATION.into());
            draft.steps.add_note("PostgreSQL: for pg_basebackup through the gate, this host needs the job's line for replication in pg_hba.conf.");
        }
        Ok(match info.filter(|info| info.may_create) {
            Some(PostgresServerInfo { all, .. }) => {
                closed.extend(all.into_iter().filter(|database| !open.contains(database)));
                ReachableDatabases::AllBut(closed.into_iter().collect())
            }
            None => ReachableDatabases::Only(open),
        })
    }

    fn rules(&self, draft: &mut ConfigDraft, account: &SqlAccount<'_>, resource: &str) -> Vec<Yaml> {
        let (verb, databases) = match self {
            ReachableDatabases::Only(databases) => ("takes only", databases),
            ReachableDatabases::AllBut(databases) => ("refuses", databases),
        };
        if !databases.is_empty() {
            draft.steps.add_note(format!(
                "{}: the gate {verb} these databases: {}.",
                account.server.address(),
                abbreviated_list(databases)
            ));
        }
        let fence = fence(draft, resource);
        match self {
            ReachableDatabases::Only(_) => databases
                .iter()
                .map(|one| account.rule(draft, "job", Some(one)).and(fence.clone()))
                .collect::<Vec<_>>(),
            ReachableDatabases::AllBut(_) => {
                let mut rules = account.named_rules(draft, &fence, Some(resource));
                rules.extend(account.denying_rule(draft, databases));
                rules.push(account.rule(draft, "job", None).and(fence));
                rules
            }
        }
    }
}

/// Names the first few databases, for a note to the user. The rule in the file has all of them.
fn abbreviated_list(databases: &[String]) -> String {
    match databases.split_at_checked(LISTED_DATABASES_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => databases.join(", "),
    }
}

const LISTED_DATABASES_MAX: usize = 8;
