//! Checks for `init` that PostgreSQL asks the gate's host for a password. A server that trusts this host would let in
//! every client of the gate. This file also names the maintenance databases, which tools log in to.

use std::io;

use super::auth_request::ServerAuthRequest;
use crate::setup::draft::ConfigDraft;
use crate::setup::stores::drafting::any_password_error;
use crate::setup::stores::sql::SqlAccount;

/// The authentication that the server demands. It is an error if the server refuses this host, or trusts it unsafely.
pub(super) async fn checked_auth_request(
    draft: &ConfigDraft,
    account: &SqlAccount<'_>,
    database: &str,
) -> io::Result<ServerAuthRequest> {
    const HINT: &str = "let pg_hba.conf ask this host for the job's password, with scram-sha-256";
    match ServerAuthRequest::query_all_servers(account, database).await? {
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

/// Whether the listener gets `require_password`. The gate then checks at each login that the server asks for a
/// password, because `pg_hba.conf` may trust the gate's host for other databases, or after a later change.
pub(super) fn requires_password(draft: &ConfigDraft, account: &SqlAccount<'_>) -> bool {
    account.password.is_some() || draft.serves_other_hosts()
}

/// The databases in [`MAINTENANCE_DATABASES`] that the account's URLs don't name.
pub(super) fn maintenance(account: &SqlAccount<'_>) -> impl Iterator<Item = &'static str> {
    MAINTENANCE_DATABASES
        .into_iter()
        .filter(|database| !account.databases.iter().any(|own| own == database))
}

/// The databases that tools log in to when they create or drop another database.
pub(super) const MAINTENANCE_DATABASES: [&str; 2] = ["postgres", "template1"];
/// The database name that stands for the connections of `pg_basebackup` in the gate's rules.
pub(super) const REPLICATION: &str = "replication";
