//! PostgreSQL. `pg_hba.conf` decides by the address and the database, and the job can't read that file. So `init` asks
//! the server what it demands from this host.

use std::collections::BTreeSet;
use std::io;

use serde::Deserialize;

use super::logins::{MAINTENANCE, checked_demand, maintenance, requires_password};
use super::{Postgres, lock_down};
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::{Listener, Owner, Rule};
use crate::setup::draft::{Draft, Position, Yaml, shell, yaml};
use crate::setup::stores::drafting::source_for_store;
use crate::setup::stores::sql::{Account, Neighbours};

/// The answer to [`QUESTION`].
#[derive(Deserialize)]
struct Facts {
    product: String,
    /// It tells servers apart. A standby has none, because it has the data of another.
    started_at: Option<String>,
    /// This host's address, as the server sees it.
    seen_as: Option<String>,
    may_create: bool,
    may_replicate: bool,
    /// A provider keeps the superuser and the files for itself, and gives its customers a role with such a name.
    is_hosted: bool,
    /// All that take connections.
    all: Vec<String>,
}

/// The databases that an account reaches through the gate.
enum Reach {
    Only(Vec<String>),
    /// For an account that may create databases, as a restore or a test run does.
    AllBut(Vec<String>),
}

/// The URLs have the same server.
pub(super) async fn add(draft: &mut Draft, urls: &[&Endpoint]) -> io::Result<()> {
    let accounts = Account::all_of(&Postgres, draft, urls, &MAINTENANCE).await?;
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
    add_lock_down(draft, &accounts, facts).await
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
        .upstream(draft, &name, own)?
        .with("require_password", require_password);
    let keys = yaml! { protocol: "postgres", upstream: upstream, rules: rules };
    let address = draft.listener(&name, 5433, keys);
    Ok((name, address))
}

/// Opens more databases in the job's listener. The rules that have closed them go.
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

async fn add_lock_down(draft: &mut Draft, accounts: &[Account<'_>], facts: Option<Facts>) -> io::Result<()> {
    let first = &accounts[0];
    if draft.locks_down_network(facts.as_ref().is_some_and(|facts| facts.is_hosted)) {
        for account in accounts {
            for database in &account.databases {
                checked_demand(draft, account, database).await?;
            }
        }
        return first.lock_down_network(draft).await;
    }
    let gate = match facts.and_then(|facts| facts.seen_as) {
        Some(address) => address,
        None => source_for_store(&first.server).await?.to_string(),
    };
    for account in accounts {
        let steps = lock_down::by_account(draft, account, &gate).await?;
        account.lock_down(draft, &steps);
    }
    let again = draft.run_again("--lock-down network");
    draft.steps.note(format!(
        "PostgreSQL: the lock-down edits pg_hba.conf. If you can't, as at a hosted server, {again}. The lock then needs another server."
    ));
    first.offer_lock(draft, &first.user, "psql", &lock_down::database_for_lock(first));
    Ok(())
}

fn fence(draft: &Draft, resource: &str) -> Yaml {
    draft.database_fence(resource, "startup_option", "fencegate.")
}

impl Facts {
    async fn of(account: &Account<'_>) -> io::Result<Option<Facts>> {
        let answer = account.ask(QUESTION).await?.pop();
        Ok(answer.map(|json| serde_json::from_str(&json)).transpose()?)
    }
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
                "{}: the gate {verb} these databases: {}. Give init a URL for each one that the job uses.",
                account.server.address(),
                databases.join(", ")
            ));
        }
        let fence = fence(draft, resource);
        let each = databases.iter().map(|database| Some(&**database));
        match self {
            Reach::Only(_) => each
                .map(|one| account.rule(draft, "job", one).and(fence.clone()))
                .collect::<Vec<_>>(),
            Reach::AllBut(_) => {
                let mut rules = account.named_rules(draft, &fence, Some(resource));
                rules.extend(each.map(|one| account.rule(draft, "closed", one).with("action", "deny")));
                rules.push(account.rule(draft, "job", None).and(fence));
                rules
            }
        }
    }
}

const QUESTION: &str = "SELECT json_build_object(\
    'product', 'PostgreSQL ' || split_part(current_setting('server_version'), ' ', 1), \
    'started_at', CASE WHEN NOT pg_is_in_recovery() THEN extract(epoch FROM pg_postmaster_start_time())::text END, \
    'seen_as', host(inet_client_addr()), \
    'may_create', rolcreatedb OR rolsuper, 'may_replicate', rolreplication OR rolsuper, \
    'is_hosted', EXISTS (SELECT FROM pg_roles WHERE rolname ~ '.(superuser|pg_admin)$' AND NOT rolsuper), \
    'all', ARRAY(SELECT datname FROM pg_database WHERE datallowconn ORDER BY 1)) FROM pg_roles WHERE rolname = session_user";
/// In the gate's rules, this stands for the connections of `pg_basebackup`.
const REPLICATION: &str = "replication";
