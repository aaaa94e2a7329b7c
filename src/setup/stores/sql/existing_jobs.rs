//! For `fencegate init --add`: checks that a job's new URLs fit beside the jobs that the existing configuration has at
//! the same PostgreSQL or MySQL server. A *job* is a user's program that writes under one lock. Its rules name its
//! resource, and that lock is their `owner`. The *draft* has the changes that `init` is about to make for "this job".
//!
//! A session can write wherever its account may, so each lock needs its own accounts. Jobs can share a database,
//! but each job then has its own resource there, and they don't exclude each other.

use std::collections::BTreeSet;
use std::io;

use super::SqlAccount;
use crate::setup::draft::existing::{ExistingListener, ExistingRule};
use crate::setup::draft::{ConfigDraft, Yaml, yaml};

#[derive(Default)]
pub(in crate::setup::stores) struct ExistingJobs {
    /// The resource that this job already has at the server.
    pub(crate) resource: Option<String>,
    /// The existing listener that accepts all accounts of this job.
    pub(crate) own: Option<ExistingListener>,
    /// The databases that only other jobs have named.
    pub(crate) databases: Vec<String>,
    /// The databases that both this job and another job have named.
    shared: BTreeSet<String>,
    /// The keys `username` and `password_file` for `upstream`, if a listener at the server gives the gate its own user.
    pub(crate) gate_user: Option<Yaml>,
}

impl ExistingJobs {
    /// Searches the existing listeners at the accounts' server. It is an error if another lock has one of the
    /// accounts.
    pub(crate) async fn of(draft: &mut ConfigDraft, accounts: &[SqlAccount<'_>]) -> io::Result<ExistingJobs> {
        let server = &accounts[0].server;
        let addresses: Vec<_> = server.for_each_host().iter().map(|one| one.address()).collect();
        let mut found = ExistingJobs::default();
        let mut has_other_job = false;
        for listener in draft
            .existing
            .listeners_at(server.protocol, &addresses, None)
            .await
        {
            for rule in listener.fenced_rules() {
                let is_own = draft.owns(&rule.owner);
                for account in accounts {
                    check(&listener, rule, account, is_own)?;
                }
                has_other_job |= !is_own;
                let mut named = accounts.iter().flat_map(|account| &account.databases);
                match is_own {
                    true => found.resource = rule.resource().map(str::to_owned),
                    false if let Some(shared) = named.find(|database| has(rule, database)) => {
                        found.shared.insert(shared.clone());
                    }
                    false => found.databases.extend(named_database(rule).map(str::to_owned)),
                }
            }
            found.gate_user = found.gate_user.or_else(|| gate_user(&listener));
            let takes = |account: &SqlAccount<'_>| {
                listener
                    .fenced_rules()
                    .any(|rule| rule.condition("user") == Some(&account.user))
            };
            if draft.owns_all_rules_of(&listener) && accounts.iter().all(takes) {
                found.own = Some(listener);
            }
        }
        if !found.databases.is_empty() {
            draft.steps.add_risk(format!(
                "{}: init can't see all grants. If a job may write to another job's database, it does so under the wrong lock.",
                server.address()
            ));
        }
        if !found.shared.is_empty() {
            draft.steps.add_risk(format!(
                "{}: jobs in the database {} don't exclude each other. Those that write the same rows need one lock.",
                server.address(),
                Vec::from_iter(found.shared.iter().map(String::as_str)).join(" or ")
            ));
        }
        if has_other_job && found.gate_user.is_none() {
            draft.steps.add_note(advice_for_crashes(accounts));
        }
        Ok(found)
    }

    /// A name for the database in which the job takes its lock. No two jobs get the same name, because each account that
    /// may use such a database could acquire all locks in it.
    pub(crate) fn lock_database(&self, account: &SqlAccount<'_>) -> String {
        match &account.databases[0] {
            shared if self.shared.contains(shared) => format!("{shared}_{}_locks", account.user),
            own => format!("{own}_locks"),
        }
    }
}

/// Fails if the rule matches the account, and belongs to another job or already fences a database of that account.
fn check(
    listener: &ExistingListener,
    rule: &ExistingRule,
    account: &SqlAccount<'_>,
    is_own: bool,
) -> io::Result<()> {
    if !rule.may_match("user", &account.user) {
        return Ok(());
    }
    if !is_own {
        let what = format!("the account {}", account.user);
        let hint = match rule.condition("user") {
            Some(_) => "Give each job an account of its own",
            None => "Give each job an account of its own and write it into `match.user` of its rules",
        };
        return Err(listener.shared_data_error(rule, &what, hint));
    }
    match account.databases.iter().find(|database| has(rule, database)) {
        Some(database) => Err(listener.already_fenced_error(rule, &format!("the database {database}"))),
        None => Ok(()),
    }
}

fn has(rule: &ExistingRule, database: &str) -> bool {
    match rule.condition("database") {
        Some(_) => rule.may_match("database", database),
        None => named_database(rule) == Some(database),
    }
}

/// The keys `username` and `password_file` of `upstream`, if they name a user of the gate's own. `init` may also put a
/// job's account there, to find a primary. That account doesn't count, because it can't end another job's sessions.
fn gate_user(listener: &ExistingListener) -> Option<Yaml> {
    let user = listener.upstream["username"].as_str()?;
    let is_of_job = listener
        .fenced_rules()
        .any(|rule| rule.condition("user") == Some(user));
    (!is_of_job).then(|| yaml! { username: user, password_file: listener.upstream["password_file"].as_str() })
}

fn advice_for_crashes(accounts: &[SqlAccount<'_>]) -> String {
    let server = &accounts[0].server;
    let rights = accounts[0].database.rights_for_proof();
    format!(
        "{}: give the gate a user with {rights}, in upstream.username and upstream.password_file of each listener.\n\
         Otherwise one job waits for another's old session after a crash of the gate.",
        server.address()
    )
}

/// The database of a rule. A rule for all databases of an account names none in `match`. Its resource has the form
/// `LISTENER/DATABASE`, with the job's first database.
pub(super) fn named_database(rule: &ExistingRule) -> Option<&str> {
    let in_resource = || Some(rule.resource()?.split_once('/')?.1);
    rule.condition("database").or_else(in_resource)
}
