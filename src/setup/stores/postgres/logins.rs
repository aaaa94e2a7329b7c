//! What the server must demand from the gate's host, and the databases that tools log in to.

use std::io;

use super::auth_request::ServerAuthRequest;
use crate::setup::draft::ConfigDraft;
use crate::setup::stores::drafting::any_password_error;
use crate::setup::stores::sql::SqlAccount;

/// An error if the server trusts this host, or refuses it.
pub(super) async fn checked_auth_request(
    draft: &ConfigDraft,
    account: &SqlAccount<'_>,
    database: &str,
) -> io::Result<ServerAuthRequest> {
    const HINT: &str = "let pg_hba.conf ask this host for the job's password, with scram-sha-256";
    match ServerAuthRequest::at_each(account, database).await? {
        ServerAuthRequest::Nothing { .. } if account.password.is_some() => Err(any_password_error(HINT)),
        ServerAuthRequest::Nothing { .. } if draft.serves_other_hosts() => Err(io::Error::other(format!(
            "the server lets {} in from this host without a password, so the gate would let in each program on the hosts of --jobs; {HINT}",
            account.user
        ))),
        ServerAuthRequest::Refusal => Err(io::Error::other(format!(
            "the server closes {database} to this host; {HINT}"
        ))),
        auth_request => Ok(auth_request),
    }
}

/// The gate checks this for each login, because `pg_hba.conf` may trust its host for other databases, or later.
pub(super) fn requires_password(draft: &ConfigDraft, account: &SqlAccount<'_>) -> bool {
    account.password.is_some() || draft.serves_other_hosts()
}

/// Those of [`MAINTENANCE`] that the account's URLs don't name.
pub(super) fn maintenance(account: &SqlAccount<'_>) -> impl Iterator<Item = &'static str> {
    MAINTENANCE
        .into_iter()
        .filter(|database| !account.databases.iter().any(|own| own == database))
}

/// Tools log in to these when they create or drop a database.
pub(super) const MAINTENANCE: [&str; 2] = ["postgres", "template1"];
/// In the gate's rules, this stands for the connections of `pg_basebackup`.
pub(super) const REPLICATION: &str = "replication";
