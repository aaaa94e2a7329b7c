//! MySQL and MariaDB.

mod client;
mod direct;
mod draft;
mod facts;
mod lock_down;

use std::io;

use async_trait::async_trait;

use super::sql::{self, Table};
use super::{Answers, Data, Profile, Reception, Scratch, Store, Stranger};
use crate::clients::ClientError;
use crate::clients::mysql::{LOGIN_DENIED, at_local_port, log_in};
use crate::endpoint::{Endpoint, Login};
use crate::hold::OwnPort;
use crate::report::{Proof, Report};
use crate::setup::draft::existing::Listener;
use crate::setup::draft::{Draft, TrialRead};
use crate::setup::place::{Gate, Place};
use crate::setup::probe::{Probe, Verdict};
use crate::setup::stores::request::Request;
use crate::setup::stores::step::Step;
use crate::wire::report::{PROOF, QUESTION_ATTRIBUTE};

pub(super) struct Mysql;

#[async_trait(?Send)]
impl Store for Mysql {
    fn profile(&self) -> Profile {
        Profile {
            data: Data::Tables,
            tolerates_bare_connection: false,
        }
    }

    fn with_account(&self, url: &Endpoint, warnings: &mut Vec<String>) -> Endpoint {
        client::with_account(url, warnings)
    }

    async fn draft(&self, draft: &mut Draft, urls: &[&Endpoint]) -> io::Result<()> {
        draft::add(draft, urls).await
    }

    async fn lock_down(&self, listener: &Listener, url: &Endpoint, request: &Request) -> io::Result<Step> {
        lock_down::of_listener(listener, url, request).await
    }

    async fn read_both_ways(&self, way: &TrialRead, port: &OwnPort) -> Result<Answers, ClientError> {
        const QUESTION: &str = "SELECT CONCAT(CURRENT_USER(), ' in ', DATABASE())";
        sql::read_both_ways(self, way, port, QUESTION).await
    }

    async fn write_directly(&self, probe: &Probe<'_>) -> Result<Verdict, ClientError> {
        direct::attempt(probe).await
    }

    fn scratch<'p>(&self, place: &'p Place) -> Box<dyn Scratch + 'p> {
        Box::new(Table::new(&Mysql, place))
    }

    async fn proof(&self, _: &Place, gate: &Gate) -> Result<Option<Proof>, ClientError> {
        sql::proof(self, gate).await
    }

    /// A failed login could lock the job's account.
    fn accounts_to_try(&self, job: &Login) -> Option<Vec<String>> {
        let mut users: Vec<_> = job.user.iter().cloned().chain(["root".into()]).collect();
        users.retain(|user| job.password.is_none() || job.user.as_ref() != Some(user));
        Some(users)
    }

    /// With the question about proof, a gate lets the server check a login that has no token.
    async fn receive(&self, stranger: Stranger<'_>, url: &Endpoint) -> Result<Reception, ClientError> {
        let port = OwnPort::without_token(url)?;
        let options = at_local_port(port.number)
            .user(Some(stranger.user))
            .db_name(Some(stranger.name))
            .connect_attribute(QUESTION_ATTRIBUTE, PROOF);
        match log_in(options.into(), None).await {
            Ok(_) => Ok(Reception::Admitted),
            Err(mysql_async::Error::Server(error)) if Report::read(&error.message).is_some() => {
                Ok(Reception::Admitted)
            }
            Err(mysql_async::Error::Server(error)) if REFUSALS.contains(&error.code) => {
                Ok(Reception::Refused)
            }
            Err(error) => Err(port.cause_of(error.into())),
        }
    }
}

/// For the login, the database, the host and a login by socket, and for a locked account in MySQL and in MariaDB.
const REFUSALS: [u16; 6] = [LOGIN_DENIED, 1044, 1130, 1698, 3118, 4151];
