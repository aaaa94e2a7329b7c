//! The scratch table of `verify`. A user who may create none only presents the tokens, and the gate compares them.

use async_trait::async_trait;

use super::transaction::presentation;
use super::{Database, Failure, Way};
use crate::clients::{ClientError, Rejection, in_time};
use crate::hold::Token;
use crate::setup::guard::NamedGuard;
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
            false if self.place.gates[0].per_transaction().is_some() => {
                Created::Nothing("The user may create no table, so only the tokens were tried")
            }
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

    async fn check_guards(&mut self, token: &Token) -> Outcome {
        if self.place.guards.is_empty() {
            return Outcome::failure(NO_GUARD_NAMED.into());
        }
        let mut tries = Vec::new();
        // Gates can lead to different servers.
        for gate in &self.place.gates {
            if tries.is_empty() || gate.report().is_some_and(|report| !report.is_standby) {
                tries.push(self.guards_behind(gate, token).await);
            }
        }
        Outcome::worst(tries)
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

    async fn guards_behind(&self, gate: &Gate, token: &Token) -> Outcome {
        let product = self.database.product();
        let mut shown = Vec::new();
        let mut flaws = Vec::new();
        for named @ NamedGuard { table, .. } in &self.place.guards {
            let asking =
                async { Ok::<_, ClientError>(self.run(gate, token, &product.question(table)).await?) };
            match in_time(asking).await.map(|rows| product.judge(named, &rows)) {
                Ok(Ok(policy)) => shown.push(format!("{table} needs the lock {policy}")),
                Ok(Err(flaw)) => flaws.push(format!("{table}: {flaw}")),
                Err(error) => flaws.push(format!("{table}: its guard can't be read: {error}")),
            }
        }
        match flaws.is_empty() {
            true => Outcome::Shown(shown.join("; ")),
            false => Outcome::failure(flaws.join(". ")),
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
        let unsent = |error| Failure::Login(ClientError::Unreachable(error));
        let wanted = gate.per_transaction();
        let port = &gate.port(wanted.is_none().then_some(token)).map_err(unsent)?;
        let way = Way::Through { port, question: None };
        let Some(wanted) = wanted else {
            return self.database.run(way, &gate.url, &[statement]).await;
        };
        let first = presentation(self.database, self.place, wanted, token).map_err(unsent)?;
        let statements = ["START TRANSACTION", &first, statement, "COMMIT"];
        self.database.run(way, &gate.url, &statements).await
    }
}

const NO_GUARD_NAMED: &str = "a transaction without a token passes the gate, so only a guard can stop it; name each \
    protected table with --guard TABLE, or give the rule missing: deny";
