//! PostgreSQL. `pg_hba.conf` decides by the address and the database, and the job can't read that file. So `init` asks
//! the server what it demands from this host.

use std::collections::BTreeSet;
use std::io;

use super::facts::Facts;
use super::logins::{MAINTENANCE, REPLICATION, checked_demand, maintenance, requires_password};
use super::{Postgres, lock_down};
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::{Listener, Owner, Rule};
use crate::setup::draft::{Draft, Position, Yaml, shell, yaml};
use crate::setup::stores::drafting::source_for_store;
use crate::setup::stores::sql::{Account, Neighbours};

/// The databases that an account reaches through the gate.
enum Reach {
    Only(Vec<String>),
    /// For an account that may create databases, as a restore or a test run does.
    AllBut(Vec<String>),
}

/// The URLs have the same server.
pub(super) async fn add(draft: &mut Draft, urls: &[&Endpoint]) -> io::Result<()> {
    let accounts = Account::all_of(&Postgres, urls, &MAINTENANCE).await?;
    let first = &accounts[0];
    let facts = Facts::of(first).await?;
    let neighbours = Neighbours::of(draft, &accounts).await?;
    let (name, listener) = match (&neighbours.own, &neighbours.resource) {
        (Some(own), Some(resource)) => (own.name.clone(), extend(draft, own, &accounts, resource)),
        _ => add_listener(draft, &accounts, facts.as_ref(), &neighbours).await?,
    };
    for account in &accounts {
        account.add_steps(
            draft,
            (&name, &listener),
            facts.as_ref().map(|facts| &*facts.product),
        );
    }
    draft.install_guards("postgres", &listener, |host, port| {
        format!(
            "psql -v ON_ERROR_STOP=1 -h {host} -p {port} -U {} -d {}",
            shell(&first.user),
            shell(&first.databases[0])
        )
    });
    add_lock_down(draft, &accounts, facts, &neighbours.lock_database(first)).await
}

/// Returns its name, and its address for the jobs.
async fn add_listener(
    draft: &mut Draft,
    accounts: &[Account<'_>],
    facts: Option<&Facts>,
    neighbours: &Neighbours,
) -> io::Result<(String, String)> {
    let first = &accounts[0];
    let name = draft.unique("postgres");
    let server = first.target(facts.and_then(|facts| facts.started_at.as_deref()));
    let resource = neighbours.resource.clone();
    let resource =
        resource.unwrap_or_else(|| draft.resource(format!("{name}/{}", first.databases[0]), &server));
    let mut rules = Vec::new();
    for account in accounts {
        let reach = Reach::of(draft, account, &neighbours.databases).await?;
        rules.extend(reach.rules(draft, account, &resource));
    }
    // The gate's own session must not keep the job from dropping its database.
    let own = first
        .log_in(MAINTENANCE[0])
        .await
        .map_or(&*first.databases[0], |()| MAINTENANCE[0]);
    let require_password = accounts
        .iter()
        .all(|account| requires_password(draft, account))
        .then_some("true");
    let upstream = first
        .upstream(draft, &name, own, neighbours.gate_user.clone())?
        .with("require_password", require_password);
    let lock_down = draft.lock_down_key(is_by_network(draft, facts));
    let keys = yaml! { protocol: "postgres" }
        .and(lock_down)
        .and(yaml! { upstream: upstream, rules: rules });
    let address = draft.listener(&name, 5433, keys);
    Ok((name, address))
}

/// Opens more databases in the job's listener. A rule that has closed just such a database goes. One with a list stays,
/// behind the new rules.
fn extend(draft: &mut Draft, listener: &Listener, accounts: &[Account<'_>], resource: &str) -> String {
    let closes = |rule: &Rule, account: &Account<'_>| {
        let has_database = account
            .databases
            .iter()
            .any(|own| rule.condition("database") == Some(own));
        rule.owner == Owner::Nobody && rule.condition("user") == Some(&account.user) && has_database
    };
    let rules = listener.rules().iter().enumerate();
    let closing = rules.filter(|(_, rule)| accounts.iter().any(|account| closes(rule, account)));
    draft.remove_rules(listener, &closing.map(|(index, _)| index).collect::<Vec<_>>());
    let fence = fence(draft, resource);
    let rules = accounts
        .iter()
        .flat_map(|account| account.named_rules(draft, &fence, None));
    let rules = rules.collect();
    draft.extend(listener, rules, Position::First)
}

async fn add_lock_down(
    draft: &mut Draft,
    accounts: &[Account<'_>],
    facts: Option<Facts>,
    locks: &str,
) -> io::Result<()> {
    let first = &accounts[0];
    for account in accounts {
        for database in &account.databases {
            checked_demand(draft, account, database).await?;
        }
    }
    if is_by_network(draft, facts.as_ref()) {
        return first.lock_down_network(draft).await;
    }
    let gate = match facts.and_then(|facts| facts.seen_as) {
        Some(address) => address,
        None => source_for_store(&first.server).await?,
    };
    for account in accounts {
        let step = lock_down::close(account, &[gate.into()], requires_password(draft, account)).await?;
        draft.lock_down_by_address(step);
    }
    draft
        .steps
        .risk("PostgreSQL: an owner can still drop its database from another one.");
    let statements = lock_down::database_for_lock(locks, &first.user);
    first.offer_lock(draft, (&first.user, locks), "psql", &statements);
    Ok(())
}

fn is_by_network(draft: &Draft, facts: Option<&Facts>) -> bool {
    draft.locks_down_network(facts.is_some_and(|facts| facts.is_hosted))
}

fn fence(draft: &Draft, resource: &str) -> Yaml {
    draft.database_fence(resource, "startup_option", "fencegate.")
}

impl Reach {
    /// Another application's database may be open to this host, and closed to those of the job. Those of `other_jobs` have
    /// their own locks.
    async fn of(draft: &mut Draft, account: &Account<'_>, other_jobs: &[String]) -> io::Result<Reach> {
        let mut closed: BTreeSet<String> = other_jobs.iter().cloned().collect();
        closed.retain(|database| !MAINTENANCE.contains(&&**database) && database != REPLICATION);
        if !draft.lends_address() {
            return Ok(Reach::AllBut(closed.into_iter().collect()));
        }
        let facts = Facts::of(account).await?;
        let mut open = account.databases.clone();
        open.extend(maintenance(account).map(str::to_owned));
        if facts.as_ref().is_some_and(|facts| facts.may_replicate) {
            open.push(REPLICATION.into());
            draft.steps.note("PostgreSQL: for pg_basebackup through the gate, this host needs the job's line for replication in pg_hba.conf.");
        }
        Ok(match facts.filter(|facts| facts.may_create) {
            Some(Facts { all, .. }) => {
                closed.extend(all.into_iter().filter(|database| !open.contains(database)));
                Reach::AllBut(closed.into_iter().collect())
            }
            None => Reach::Only(open),
        })
    }

    fn rules(&self, draft: &mut Draft, account: &Account<'_>, resource: &str) -> Vec<Yaml> {
        let (verb, databases) = match self {
            Reach::Only(databases) => ("takes only", databases),
            Reach::AllBut(databases) => ("refuses", databases),
        };
        if !databases.is_empty() {
            draft.steps.note(format!(
                "{}: the gate {verb} these databases: {}.",
                account.server.address(),
                first_of(databases)
            ));
        }
        let fence = fence(draft, resource);
        match self {
            Reach::Only(_) => databases
                .iter()
                .map(|one| account.rule(draft, "job", Some(one)).and(fence.clone()))
                .collect::<Vec<_>>(),
            Reach::AllBut(_) => {
                let mut rules = account.named_rules(draft, &fence, Some(resource));
                rules.extend(account.denying_rule(draft, databases));
                rules.push(account.rule(draft, "job", None).and(fence));
                rules
            }
        }
    }
}

/// Names a few of the databases for a note. The rule in the file has all of them.
fn first_of(databases: &[String]) -> String {
    match databases.split_at_checked(NAMED_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => databases.join(", "),
    }
}

const NAMED_MAX: usize = 8;
