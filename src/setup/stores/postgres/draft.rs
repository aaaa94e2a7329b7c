//! PostgreSQL. `pg_hba.conf` decides by the address and the database, and the job can't read that file. So `init` asks
//! the server what it demands from this host.

use std::io;

use serde::Deserialize;

use super::Postgres;
use super::demand::Demand;
use crate::endpoint::Endpoint;
use crate::setup::draft::{Draft, Yaml, shell, yaml};
use crate::setup::stores::drafting::{grouped, source_for_store, takes_any_password};
use crate::setup::stores::sql::Account;

/// The answer to [`QUESTION`].
#[derive(Deserialize)]
struct Facts {
    product: String,
    /// It tells servers apart.
    started_at: String,
    /// This host's address, as the server sees it.
    seen_as: Option<String>,
    may_create: bool,
    may_replicate: bool,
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
    let name = draft.unique("postgres");
    let server = facts.as_ref().map(|facts| facts.started_at.clone());
    let resource = draft.resource(format!("{name}/{}", first.databases[0]), server);
    let gate = match facts.as_ref().and_then(|facts| facts.seen_as.clone()) {
        Some(address) => address,
        None => source_for_store(&first.server).await?.to_string(),
    };
    let mut rules = Vec::new();
    for account in &accounts {
        rules.extend(Reach::of(draft, account).await?.rules(draft, account, &resource));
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
    let listener = draft.listener(&name, 5433, keys);
    for account in &accounts {
        let lock_down = lock_down(draft, account, &gate).await?;
        account.add_steps(
            draft,
            &listener,
            facts.as_ref().map(|facts| &*facts.product),
            &lock_down,
        );
    }
    draft.install_guards("postgres", &listener, |host, port| {
        format!(
            "psql -v ON_ERROR_STOP=1 -h {host} -p {port} -U {} -d {}",
            shell(&first.user),
            shell(&first.databases[0])
        )
    });
    // Each account that may connect could take the lock.
    let statements = format!(
        "CREATE DATABASE \"{0}\" OWNER \"{1}\";\n    REVOKE ALL ON DATABASE \"{0}\" FROM PUBLIC;",
        first.lock_database(),
        first.user
    );
    first.offer_lock(draft, &first.user, &statements);
    Ok(())
}

impl Facts {
    async fn of(account: &Account<'_>) -> io::Result<Option<Facts>> {
        let answer = account.ask(QUESTION).await?.pop();
        Ok(answer.map(|json| serde_json::from_str(&json)).transpose()?)
    }
}

impl Reach {
    /// Another application's database may be open to this host, and closed to those of the job.
    async fn of(draft: &mut Draft, account: &Account<'_>) -> io::Result<Reach> {
        if !draft.lends_address() {
            return Ok(Reach::AllBut(Vec::new()));
        }
        let facts = Facts::of(account).await?;
        let mut open = account.databases.clone();
        open.extend(maintenance(account).map(str::to_owned));
        if facts.as_ref().is_some_and(|facts| facts.may_replicate) {
            open.push(REPLICATION.into());
            draft.steps.note("PostgreSQL: for pg_basebackup through the gate, this host needs the job's line for replication in pg_hba.conf.");
        }
        Ok(match facts.filter(|facts| facts.may_create) {
            Some(Facts { mut all, .. }) => {
                all.retain(|database| !open.contains(database));
                Reach::AllBut(all)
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
        let fence = draft.database_fence(resource, "startup_option", "fencegate.");
        let mut rule = |name, database: Option<&str>| {
            yaml! { name: draft.unique(name), match: yaml! { user: &*account.user, database: database } }
        };
        let databases = databases.iter().map(|database| Some(&**database));
        match self {
            Reach::Only(_) => databases
                .map(|database| rule("job", database).and(fence.clone()))
                .collect(),
            Reach::AllBut(_) => {
                let mut rules =
                    Vec::from_iter(databases.map(|database| rule("closed", database).with("action", "deny")));
                rules.push(rule("job", None).and(fence));
                rules
            }
        }
    }
}

/// The gate's lines demand what the server demands from this host now.
async fn lock_down(draft: &Draft, account: &Account<'_>, gate: &str) -> io::Result<String> {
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
        let names = Vec::from_iter(alike.iter().map(|(name, _)| *name)).join("\",\"");
        lines += &format!(
            "    {kind} \"{names}\" \"{user}\" {gate}/{bits} {}\n",
            alike[0].1.unwrap_or("METHOD")
        );
    }
    lines += &format!("    host \"{}\" \"{user}\" all reject\n", closed.join("\",\""));
    Ok(format!(
        "PostgreSQL: put these lines at the top of pg_hba.conf, on each server{advice}:\n{lines}\
         Then, as its administrator:\n    \
         SELECT pg_reload_conf(); SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname IN ('{}') AND usename = '{user}' AND client_addr <> '{gate}';\n\
         Other databases stay open to the job, also that of the lock. From these, an owner can still drop its database.",
        closed.join("', '")
    ))
}

/// An error if the server trusts this host, or refuses it.
async fn checked_demand(draft: &Draft, account: &Account<'_>, database: &str) -> io::Result<Demand> {
    const CURE: &str = "let pg_hba.conf ask this host for the job's password, with scram-sha-256";
    match Demand::at_each(account, database).await? {
        Demand::Nothing { .. } if account.password.is_some() => Err(takes_any_password(CURE)),
        Demand::Nothing { .. } if draft.lends_address() => Err(io::Error::other(format!(
            "the server lets {} in from this host without a password, so the gate would let in each program on the hosts of --jobs; {CURE}",
            account.user
        ))),
        Demand::Refusal => Err(io::Error::other(format!(
            "the server closes {database} to this host; {CURE}"
        ))),
        demand => Ok(demand),
    }
}

/// The gate checks this for each login, because `pg_hba.conf` may trust its host for other databases, or later.
fn requires_password(draft: &Draft, account: &Account<'_>) -> bool {
    account.password.is_some() || draft.lends_address()
}

/// Those of [`MAINTENANCE`] that the account's URLs don't name.
fn maintenance(account: &Account<'_>) -> impl Iterator<Item = &'static str> {
    MAINTENANCE
        .into_iter()
        .filter(|database| !account.databases.iter().any(|own| own == database))
}

/// Tools log in to these when they create or drop a database.
const MAINTENANCE: [&str; 2] = ["postgres", "template1"];
const QUESTION: &str = "SELECT json_build_object(\
    'product', 'PostgreSQL ' || split_part(current_setting('server_version'), ' ', 1), \
    'started_at', extract(epoch FROM pg_postmaster_start_time())::text, 'seen_as', host(inet_client_addr()), \
    'may_create', rolcreatedb OR rolsuper, 'may_replicate', rolreplication OR rolsuper, \
    'all', ARRAY(SELECT datname FROM pg_database WHERE datallowconn ORDER BY 1)) FROM pg_roles WHERE rolname = session_user";
/// In the gate's rules, this stands for the connections of `pg_basebackup`.
const REPLICATION: &str = "replication";
