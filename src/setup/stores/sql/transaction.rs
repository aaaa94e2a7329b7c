//! Builds the statement with which a transaction of `fencegate verify` presents its resource and its token. A rule
//! with `scope: transaction` needs that in each transaction, in place of a token at the login.

use std::io;

use super::SqlDriver;
use crate::decide::rules::BY_LOCK;
use crate::hold::HolderTokens;
use crate::report::PerTransaction;
use crate::setup::target::VerifyTarget;

/// The statement that presents the token. It follows `BEGIN`.
pub(super) fn token_statement(
    database: &dyn SqlDriver,
    target: &VerifyTarget,
    wanted: &PerTransaction,
    token: &HolderTokens,
) -> io::Result<String> {
    let own = &*target.own_resource;
    let mut values: Vec<_> = wanted.resource_names.iter().map(|name| (&**name, own)).collect();
    let number = match token.list() {
        // Only the gate knows which of several locks guards one of the user's resources, so it gets all tokens.
        Some(list) if target.resources().iter().any(|resource| resource.name != own) => {
            values.push((database.name_of_token_list(), list));
            BY_LOCK
        }
        Some(_) | None => &token.first.to_string(),
    };
    values.extend(wanted.token_names.iter().map(|name| (&**name, number)));
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "_.".contains(character);
    match values.iter().find(|(name, _)| !name.chars().all(is_plain)) {
        Some((name, _)) => Err(io::Error::other(format!(
            "verify can't set {name:?}; use only letters, digits, _ and . in the rule's names"
        ))),
        None => Ok(database.set_for_transaction(&values)),
    }
}
