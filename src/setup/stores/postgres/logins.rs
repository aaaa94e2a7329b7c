//! What the server must demand from the gate's host, and the databases that tools log in to.

use std::io;

use super::demand::Demand;
use crate::setup::draft::Draft;
use crate::setup::stores::drafting::takes_any_password;
use crate::setup::stores::sql::Account;

/// An error if the server trusts this host, or refuses it.
pub(super) async fn checked_demand(
    draft: &Draft,
    account: &Account<'_>,
    database: &str,
) -> io::Result<Demand> {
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
pub(super) fn requires_password(draft: &Draft, account: &Account<'_>) -> bool {
    account.password.is_some() || draft.lends_address()
}

/// Those of [`MAINTENANCE`] that the account's URLs don't name.
pub(super) fn maintenance(account: &Account<'_>) -> impl Iterator<Item = &'static str> {
    MAINTENANCE
        .into_iter()
        .filter(|database| !account.databases.iter().any(|own| own == database))
}

/// Tools log in to these when they create or drop a database.
pub(super) const MAINTENANCE: [&str; 2] = ["postgres", "template1"];
/// In the gate's rules, this stands for the connections of `pg_basebackup`.
pub(super) const REPLICATION: &str = "replication";
