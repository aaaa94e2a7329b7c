//! PostgreSQL.

mod client;
mod demand;
mod direct;
mod draft;
mod facts;
mod lock_down;
mod logins;

use std::io;

use async_trait::async_trait;

use self::demand::Demand;
use super::sql::{self, Table};
use super::{Answers, Data, Profile, Reception, Scratch, Store, Stranger};
use crate::clients::ClientError;
use crate::endpoint::{Endpoint, Login};
use crate::hold::OwnPort;
use crate::report::Proof;
use crate::setup::draft::existing::Listener;
use crate::setup::draft::{Draft, TrialRead};
use crate::setup::place::{Gate, Place};
use crate::setup::probe::{Probe, Verdict};
use crate::setup::stores::request::Request;
use crate::setup::stores::step::Step;

pub(super) struct Postgres;

#[async_trait(?Send)]
impl Store for Postgres {
    fn profile(&self) -> Profile {
        Profile {
            data: Data::Tables,
            tolerates_bare_connection: true,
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
        const QUESTION: &str = "SELECT format('%s in %s, number %s', current_user, datname, oid) FROM pg_database WHERE datname = current_database()";
        sql::read_both_ways(self, way, port, QUESTION).await
    }

    async fn write_directly(&self, probe: &Probe<'_>) -> Result<Verdict, ClientError> {
        direct::attempt(probe).await
    }

    fn scratch<'p>(&self, place: &'p Place) -> Box<dyn Scratch + 'p> {
        Box::new(Table::new(&Postgres, place))
    }

    async fn proof(&self, _: &Place, gate: &Gate) -> Result<Option<Proof>, ClientError> {
        sql::proof(self, gate).await
    }

    fn accounts_to_try(&self, job: &Login) -> Option<Vec<String>> {
        Some(job.user.iter().cloned().chain(["postgres".into()]).collect())
    }

    async fn receive(&self, stranger: Stranger<'_>, url: &Endpoint) -> Result<Reception, ClientError> {
        Ok(match Demand::at(url, stranger.user, stranger.name).await? {
            Demand::Nothing { is_in: true } => Reception::Admitted,
            _ => Reception::Refused,
        })
    }
}
