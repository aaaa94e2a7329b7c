//! What PostgreSQL and MySQL share: the job's accounts in a draft, and the scratch table.

mod account;
mod in_file;
mod neighbours;
mod table;
mod transaction;

use async_trait::async_trait;

pub(super) use self::account::Account;
pub(super) use self::in_file::urls_of;
pub(super) use self::neighbours::Neighbours;
pub(super) use self::table::Table;
use super::{Answers, Store};
use crate::clients::ClientError;
use crate::endpoint::{Endpoint, Login, UrlError};
use crate::hold::OwnPort;
use crate::report::{Proof, Report};
use crate::setup::draft;
use crate::setup::guard::Product;
use crate::setup::place::Gate;
use crate::wire::report::PROOF;

#[async_trait(?Send)]
pub(super) trait Database: Store {
    /// Logs in, runs the statements up to the first error, and ends the session. Returns the first value of each row.
    async fn run(&self, way: Way<'_>, url: &Endpoint, statements: &[&str]) -> Result<Vec<String>, Failure>;

    /// The text that gives these names their values in an open transaction. None of them needs an escape.
    fn set_for_transaction(&self, values: &[(&str, &str)]) -> String;

    /// Where a transaction presents the tokens of several locks.
    fn name_of_token_list(&self) -> &'static str;

    /// Whose catalogue it has.
    fn product(&self) -> Product;

    /// What a user needs to end the sessions of others, in words.
    fn rights_for_proof(&self) -> &'static str;

    /// The words before the name of a new scratch table.
    fn create_table(&self) -> &'static str;

    /// A query that gives 0 if the server tells databases apart by their case. `None` if each server does.
    fn query_about_case(&self) -> Option<&'static str>;
}

/// How a session reaches its URL.
#[derive(Clone, Copy)]
pub(super) enum Way<'w> {
    ToStore,
    /// The port makes the TLS that the URL asks for. A gate answers the question in the login's error.
    Through {
        port: &'w OwnPort,
        question: Option<&'w str>,
    },
}

/// Where a session has failed.
pub(super) enum Failure {
    Login(ClientError),
    Statement(ClientError),
}

impl From<Failure> for ClientError {
    fn from(failure: Failure) -> ClientError {
        match failure {
            Failure::Login(error) | Failure::Statement(error) => error,
        }
    }
}

/// The login of a URL that must name a database.
pub(super) fn login_of(url: &Endpoint) -> Result<Login, UrlError> {
    match url.login() {
        Login { place, .. } if place.is_empty() => Err(UrlError::NoDatabase(url.family().into())),
        Login { user: None, .. } => Err(UrlError::NoUser(url.family().into())),
        login => Ok(login),
    }
}

pub(super) async fn proof(database: &dyn Database, gate: &Gate) -> Result<Option<Proof>, ClientError> {
    let way = Way::Through {
        port: &gate.port(None)?,
        question: Some(PROOF),
    };
    match database.run(way, &gate.url, &["SELECT 1"]).await {
        Err(Failure::Login(ClientError::Rejected { message, .. }))
            if let Some(report) = Report::read(&message) =>
        {
            Ok(report.proof)
        }
        Err(failure) => Err(failure.into()),
        Ok(_) => Ok(None),
    }
}

/// `question` gives one value that tells accounts and databases apart. Of several servers, the gate chooses one.
pub(super) async fn read_both_ways(
    database: &dyn Database,
    way: &draft::TrialRead,
    port: &OwnPort,
    question: &str,
) -> Result<Answers, ClientError> {
    let mut direct = Vec::new();
    for server in way.store.for_each_host() {
        direct.extend(
            database
                .run(Way::ToStore, &server, &[question])
                .await
                .into_iter()
                .flatten(),
        );
    }
    let through = Way::Through { port, question: None };
    let through = database.run(through, &way.store, &[question]).await?.concat();
    Ok(Answers { direct, through })
}
