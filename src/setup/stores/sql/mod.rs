//! The code of `init`, `lock-down` and `verify` that PostgreSQL and MySQL share: the accounts of the job (the user's
//! program), and the temporary table that `verify` writes. The trait [`SqlDriver`] has what differs between the two.

mod account;
mod existing_jobs;
mod listener_urls;
mod table;
mod transaction;

use async_trait::async_trait;

pub(super) use self::account::SqlAccount;
pub(super) use self::existing_jobs::ExistingJobs;
pub(super) use self::listener_urls::urls_of;
pub(super) use self::table::ScratchTable;
use super::{StoreDriver, TrialResponses};
use crate::clients::ClientError;
use crate::endpoint::{Endpoint, UrlError, UrlLogin};
use crate::hold::InternalPort;
use crate::report::{GateReport, ProofStatus};
use crate::setup::draft;
use crate::setup::guard::SqlProduct;
use crate::setup::target::TargetGate;
use crate::wire::report::PROOF;

#[async_trait(?Send)]
pub(super) trait SqlDriver: StoreDriver {
    /// Logs in, runs the statements up to the first error, and ends the session. Returns the first value of each row.
    async fn run(
        &self,
        route: SessionRoute<'_>,
        url: &Endpoint,
        statements: &[&str],
    ) -> Result<Vec<String>, SqlSessionError>;

    /// The SQL that sets these variables in an open transaction. The names and values must need no escapes.
    fn set_for_transaction(&self, values: &[(&str, &str)]) -> String;

    /// The name of the variable in which a transaction presents the tokens of several locks.
    fn name_of_token_list(&self) -> &'static str;

    /// The product, which decides how the catalogue is queried.
    fn product(&self) -> SqlProduct;

    /// The rights that a user needs to end the sessions of other users, as a phrase for the user.
    fn rights_for_proof(&self) -> &'static str;

    /// The SQL keywords before the name of a new scratch table.
    fn create_table(&self) -> &'static str;

    /// A query that returns 0 if the server's database names are case-sensitive. `None` if they always are.
    fn query_about_case(&self) -> Option<&'static str>;
}

/// The route by which a session reaches its server.
#[derive(Clone, Copy)]
pub(super) enum SessionRoute<'w> {
    ToStore,
    /// Through a local port, which adds the TLS that the URL asks for. `query` asks a gate for a report, which
    /// comes back in the login's error.
    Through {
        port: &'w InternalPort,
        query: Option<&'w str>,
    },
}

/// The error of a session, by the phase in which it happened.
pub(super) enum SqlSessionError {
    Login(ClientError),
    Statement(ClientError),
}

impl From<SqlSessionError> for ClientError {
    fn from(failure: SqlSessionError) -> ClientError {
        match failure {
            SqlSessionError::Login(error) | SqlSessionError::Statement(error) => error,
        }
    }
}

/// The login of a URL that must name a database.
pub(super) fn login_of(url: &Endpoint) -> Result<UrlLogin, UrlError> {
    match url.login() {
        UrlLogin { path: place, .. } if place.is_empty() => Err(UrlError::NoDatabase(url.family().into())),
        UrlLogin { user: None, .. } => Err(UrlError::NoUser(url.family().into())),
        login => Ok(login),
    }
}

/// Asks the gate whether it could end an old session at the server, and confirm that it is gone.
pub(super) async fn proof(
    database: &dyn SqlDriver,
    gate: &TargetGate,
) -> Result<Option<ProofStatus>, ClientError> {
    let route = SessionRoute::Through {
        port: &gate.port(None)?,
        query: Some(PROOF),
    };
    match database.run(route, &gate.url, &["SELECT 1"]).await {
        Err(SqlSessionError::Login(ClientError::Rejected { message, .. }))
            if let Some(report) = GateReport::read(&message) =>
        {
            Ok(report.proof)
        }
        Err(failure) => Err(failure.into()),
        Ok(_) => Ok(None),
    }
}

/// The read with which `init` tests its configuration, directly and through the gate. `query` returns one value that
/// tells accounts and databases apart. Each server is read directly, because the gate may choose any of them.
pub(super) async fn read_direct_and_via_gate(
    database: &dyn SqlDriver,
    route: &draft::TrialRead,
    port: &InternalPort,
    query: &str,
) -> Result<TrialResponses, ClientError> {
    let mut direct = Vec::new();
    for server in route.store.for_each_host() {
        direct.extend(
            database
                .run(SessionRoute::ToStore, &server, &[query])
                .await
                .into_iter()
                .flatten(),
        );
    }
    let through = SessionRoute::Through { port, query: None };
    let through = database.run(through, &route.store, &[query]).await?.concat();
    Ok(TrialResponses { direct, through })
}
