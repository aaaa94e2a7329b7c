//! What the file of `init --add` has at a database server. A session can write wherever its account may, so two locks can
//! share a server only with different accounts and different databases.

use std::io;

use super::Account;
use crate::setup::draft::Draft;
use crate::setup::draft::existing::{Listener, Rule};

#[derive(Default)]
pub(in crate::setup::stores) struct Neighbours {
    /// The resource that this job has at the server.
    pub resource: Option<String>,
    /// The listener that takes all accounts of this job.
    pub own: Option<Listener>,
    /// The databases that other jobs have named.
    pub databases: Vec<String>,
}

impl Neighbours {
    /// It is an error if another lock has one of these accounts or databases.
    pub async fn of(draft: &mut Draft, accounts: &[Account<'_>]) -> io::Result<Neighbours> {
        let server = &accounts[0].server;
        let addresses: Vec<_> = server.for_each_host().iter().map(|one| one.address()).collect();
        let mut found = Neighbours::default();
        for listener in draft.existing.at(server.protocol, &addresses, None).await {
            for rule in listener.fenced() {
                let is_own = draft.owns(&rule.owner);
                for account in accounts {
                    check(&listener, rule, account, is_own)?;
                }
                match is_own {
                    true => found.resource = rule.resource().map(str::to_owned),
                    false => found.databases.extend(named_database(rule).map(str::to_owned)),
                }
            }
            let takes = |account: &Account<'_>| {
                listener
                    .fenced()
                    .any(|rule| rule.condition("user") == Some(&account.user))
            };
            if draft.has_alone(&listener) && accounts.iter().all(takes) {
                found.own = Some(listener);
            }
        }
        if !found.databases.is_empty() {
            draft.steps.risk(format!(
                "{}: init can't see all grants. If a job may write to another job's database, it does so under the wrong lock.",
                server.address()
            ));
        }
        Ok(found)
    }
}

fn check(listener: &Listener, rule: &Rule, account: &Account<'_>, is_own: bool) -> io::Result<()> {
    let has_user = rule.may_take("user", &account.user);
    let has = |database: &&String| match rule.condition("database") {
        Some(_) => rule.may_take("database", database),
        None => named_database(rule) == Some(database),
    };
    let database = account.databases.iter().find(has);
    match database.map(|database| format!("the database {database}")) {
        Some(what) if is_own && has_user => Err(listener.has_already(rule, &what)),
        _ if is_own => Ok(()),
        Some(what) => Err(listener.shared(rule, &what, "Give each job a database of its own")),
        None if has_user => {
            let what = format!(
                "the account {}, whose sessions can write to each of its databases",
                account.user
            );
            Err(listener.shared(rule, &what, "Give each job an account of its own"))
        }
        None => Ok(()),
    }
}

/// A rule for all databases of an account has the job's first one in its resource.
pub(super) fn named_database(rule: &Rule) -> Option<&str> {
    let in_resource = || Some(rule.resource()?.split_once('/')?.1);
    rule.condition("database").or_else(in_resource)
}
