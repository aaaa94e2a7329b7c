//! Recovers the accounts and databases of a PostgreSQL or MySQL listener from its rules. `fencegate lock-down` needs
//! them, because it has only the configuration, and not the URLs that `init` got.

use super::existing_jobs::named_database;
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::{ExistingListener, ExistingRule};
use crate::setup::error::SetupInputError;

/// A URL for each user and database in the listener's rules. A database in `maintenance_databases`, such as `postgres`,
/// counts only if a resource is named after it. A rule without a database gets `fallback`, if any.
pub(in crate::setup::stores) fn urls_of(
    listener: &ExistingListener,
    server: &Endpoint,
    maintenance_databases: &[&str],
    fallback: Option<&str>,
) -> Result<Vec<Endpoint>, SetupInputError> {
    let mut places = Vec::new();
    for rule in listener.fenced_rules() {
        let user = rule.condition("user").filter(|user| is_literal_name(user));
        let user = user.ok_or_else(|| missing_key_error(rule, "user"))?;
        let database = database_of(rule, server).filter(|name| is_literal_name(name));
        let is_own = |name: &&str| !maintenance_databases.contains(name) || in_resource(rule, name);
        places.push((rule, user, database.filter(is_own)));
    }
    let mut named = Vec::new();
    for (rule, user, database) in &places {
        let has_other = places
            .iter()
            .any(|(_, same, other)| same == user && other.is_some());
        match database.or(fallback) {
            _ if database.is_none() && has_other => {}
            Some(database) if named.contains(&(user, database)) => {}
            Some(database) => named.push((user, database)),
            None => return Err(missing_key_error(rule, "database")),
        }
    }
    let url = |(user, database): (&&str, &str)| {
        let password = server.login().password;
        server.with_login(user, password.as_deref()).with_path(database)
    };
    Ok(named.into_iter().map(url).collect())
}

/// The rule's database. A resource's name counts only if it has the form that `init` writes, which ends with a
/// database.
fn database_of<'r>(rule: &'r ExistingRule, server: &Endpoint) -> Option<&'r str> {
    let is_of_init = rule
        .resource()
        .is_some_and(|name| name.starts_with(server.protocol.name()));
    named_database(rule).filter(|_| is_of_init || rule.condition("database").is_some())
}

fn in_resource(rule: &ExistingRule, database: &str) -> bool {
    let name = rule.resource().and_then(|name| name.split_once('/'));
    name.is_some_and(|(_, own)| own == database)
}

fn is_literal_name(name: &str) -> bool {
    !name.contains(['*', '{'])
}

fn missing_key_error(rule: &ExistingRule, key: &str) -> SetupInputError {
    SetupInputError::new(format!(
        "the rule {:?} names no single {key}; write `{key}: NAME` in its match, or `lock_down: network` in the listener",
        rule.name
    ))
}
