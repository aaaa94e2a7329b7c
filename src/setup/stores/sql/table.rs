//! The scratch table of `verify`. A user who may create none only logs in, and the gate compares the token there.

use async_trait::async_trait;

use super::{Database, Failure, Way};
use crate::clients::{ClientError, Rejection, in_time};
use crate::hold::Token;
use crate::setup::outcome::Outcome;
use crate::setup::place::{Gate, Place};
use crate::setup::stores::spelling::{self, FOLD, other_case};
use crate::setup::stores::{Created, Scratch};

pub(in crate::setup::stores) struct Table<'p> {
    database: &'static dyn Database,
    place: &'p Place,
    exists: bool,
}

#[async_trait(?Send)]
impl Scratch for Table<'_> {
    async fn create(&mut self, token: &Token) -> Result<Created, ClientError> {
        let statement = format!(
            "{} {} (n int PRIMARY KEY)",
            self.database.create_table(),
            self.place.name
        );
        self.exists = self.write(&self.place.gates[0], token, &statement).await?;
        Ok(match self.exists {
            true => Created::Object,
            false => Created::Nothing("The user may create no table, so only the logins were tried"),
        })
    }

    async fn change(&mut self, gate: &Gate, token: &Token) -> Result<(), ClientError> {
        let statement = match self.exists {
            true => format!("INSERT INTO {0} SELECT count(*) FROM {0}", self.place.name),
            false => "SELECT 1".into(),
        };
        self.write(gate, token, &statement).await.map(drop)
    }

    async fn is_unchanged(&mut self, token: &Token) -> Result<bool, ClientError> {
        let query = format!("SELECT count(*) FROM {}", self.place.name);
        Ok(self.ask(token, &query).await? == ["0"])
    }

    async fn remove(&mut self, token: &Token) -> Result<(), ClientError> {
        let statement = format!("DROP TABLE IF EXISTS {}", self.place.name);
        self.ask(token, &statement).await.map(drop)
    }

    async fn check_spellings(&mut self, token: &Token) -> Result<Outcome, ClientError> {
        let Some(query) = self.database.query_about_case() else {
            return Ok(Outcome::Unknown(spelling::ONLY_ONE.into()));
        };
        if in_time(self.ask(token, query)).await? == ["0"] {
            return Ok(Outcome::Shown(
                "the server tells the names of databases apart by their case".into(),
            ));
        }
        let other = (other_case(&self.place.path), FOLD);
        spelling::check(self.place, &[other], async |_| Ok(true)).await
    }
}

impl<'p> Table<'p> {
    pub fn new(database: &'static dyn Database, place: &'p Place) -> Table<'p> {
        Table {
            database,
            place,
            exists: false,
        }
    }

    /// False if the gate has let the session in, and the user lacks the right for this statement.
    async fn write(&self, gate: &Gate, token: &Token, statement: &str) -> Result<bool, ClientError> {
        match self.run(gate, token, statement).await {
            Ok(_) => Ok(true),
            Err(Failure::Statement(error)) if error.rejection() == Some(Rejection::Forbidden) => Ok(false),
            Err(failure) => Err(failure.into()),
        }
    }

    async fn ask(&self, token: &Token, statement: &str) -> Result<Vec<String>, ClientError> {
        Ok(self.run(&self.place.gates[0], token, statement).await?)
    }

    async fn run(&self, gate: &Gate, token: &Token, statement: &str) -> Result<Vec<String>, Failure> {
        let port = &token
            .port(&gate.url)
            .map_err(|error| Failure::Login(ClientError::Unreachable(error)))?;
        let way = Way::Through { port, question: None };
        self.database.run(way, &gate.url, statement).await
    }
}
