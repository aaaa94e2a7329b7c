//! The temporary table that `fencegate verify` creates, changes and drops through a gate, to test PostgreSQL or
//! MySQL. If the login may not create tables, `verify` only presents its tokens, and the gate still compares them.
//!
//! This file also checks the *guards* of the user's tables: the triggers that `fencegate guard` has installed.

use async_trait::async_trait;

use super::transaction::token_statement;
use super::{SessionRoute, SqlDriver, SqlSessionError};
use crate::clients::{ClientError, StoreErrorKind, with_step_timeout};
use crate::hold::HolderTokens;
use crate::setup::guard::NamedGuard;
use crate::setup::outcome::CheckOutcome;
use crate::setup::stores::spelling::{self, FOLD_CASE_HINT, other_case};
use crate::setup::stores::{FirstWrite, ScratchObject};
use crate::setup::target::{TargetGate, VerifyTarget};

pub(in crate::setup::stores) struct ScratchTable<'p> {
    database: &'static dyn SqlDriver,
    target: &'p VerifyTarget,
    exists: bool,
}

#[async_trait(?Send)]
impl ScratchObject for ScratchTable<'_> {
    async fn create(&mut self, token: &HolderTokens) -> Result<FirstWrite, ClientError> {
        let statement = format!(
            "{} {} (n int PRIMARY KEY)",
            self.database.create_table(),
            self.target.name
        );
        self.exists = self.write(&self.target.gates[0], token, &statement).await?;
        Ok(match self.exists {
            true => FirstWrite::Object,
            false if self.target.gates[0].per_transaction().is_some() => {
                FirstWrite::Nothing("The user may create no table, so only the tokens were tried")
            }
            false => FirstWrite::Nothing("The user may create no table, so only the logins were tried"),
        })
    }

    async fn change(&mut self, gate: &TargetGate, token: &HolderTokens) -> Result<(), ClientError> {
        let statement = match self.exists {
            true => format!("INSERT INTO {0} SELECT count(*) FROM {0}", self.target.name),
            false => "SELECT 1".into(),
        };
        self.write(gate, token, &statement).await.map(drop)
    }

    async fn is_unchanged(&mut self, token: &HolderTokens) -> Result<bool, ClientError> {
        let query = format!("SELECT count(*) FROM {}", self.target.name);
        Ok(self.query(token, &query).await? == ["0"])
    }

    async fn remove(&mut self, token: &HolderTokens) -> Result<(), ClientError> {
        let statement = format!("DROP TABLE IF EXISTS {}", self.target.name);
        self.query(token, &statement).await.map(drop)
    }

    async fn check_spellings(&mut self, token: &HolderTokens) -> Result<CheckOutcome, ClientError> {
        let Some(query) = self.database.query_about_case() else {
            return Ok(CheckOutcome::Unknown(spelling::SINGLE_SPELLING_NOTE.into()));
        };
        if with_step_timeout(self.query(token, query)).await? == ["0"] {
            return Ok(CheckOutcome::Shown(
                "the server tells the names of databases apart by their case".into(),
            ));
        }
        let other = (other_case(&self.target.path), FOLD_CASE_HINT);
        spelling::check(self.target, &[other], async |_| Ok(true)).await
    }

    async fn check_guards(&mut self, token: &HolderTokens) -> CheckOutcome {
        if self.target.guards.is_empty() {
            return CheckOutcome::failure(NO_GUARD_NAMED.into());
        }
        let mut tries = Vec::new();
        // Each gate is asked, because gates can lead to different servers.
        for gate in &self.target.gates {
            if tries.is_empty() || gate.report().is_some_and(|report| !report.is_standby) {
                tries.push(self.check_guards_via(gate, token).await);
            }
        }
        CheckOutcome::worst(tries)
    }
}

impl<'p> ScratchTable<'p> {
    pub(crate) fn new(database: &'static dyn SqlDriver, target: &'p VerifyTarget) -> ScratchTable<'p> {
        ScratchTable {
            database,
            target,
            exists: false,
        }
    }

    async fn check_guards_via(&self, gate: &TargetGate, token: &HolderTokens) -> CheckOutcome {
        let product = self.database.product();
        let mut shown = Vec::new();
        let mut errors = Vec::new();
        for named @ NamedGuard { table, .. } in &self.target.guards {
            let querying =
                async { Ok::<_, ClientError>(self.run(gate, token, &product.catalog_query(table)).await?) };
            match with_step_timeout(querying)
                .await
                .map(|rows| product.judge(named, &rows))
            {
                Ok(Ok(policy)) => shown.push(format!("{table} needs the lock {policy}")),
                Ok(Err(error)) => errors.push(format!("{table}: {error}")),
                Err(error) => errors.push(format!("{table}: its guard can't be read: {error}")),
            }
        }
        match errors.is_empty() {
            true => CheckOutcome::Shown(shown.join("; ")),
            false => CheckOutcome::failure(errors.join(". ")),
        }
    }

    /// Runs a write. Returns `false` if the gate has let the session in, but the user lacks the right for the
    /// statement.
    async fn write(
        &self,
        gate: &TargetGate,
        token: &HolderTokens,
        statement: &str,
    ) -> Result<bool, ClientError> {
        match self.run(gate, token, statement).await {
            Ok(_) => Ok(true),
            Err(SqlSessionError::Statement(error))
                if error.rejection() == Some(StoreErrorKind::Forbidden) =>
            {
                Ok(false)
            }
            Err(failure) => Err(failure.into()),
        }
    }

    async fn query(&self, token: &HolderTokens, statement: &str) -> Result<Vec<String>, ClientError> {
        Ok(self.run(&self.target.gates[0], token, statement).await?)
    }

    async fn run(
        &self,
        gate: &TargetGate,
        token: &HolderTokens,
        statement: &str,
    ) -> Result<Vec<String>, SqlSessionError> {
        let unsent = |error| SqlSessionError::Login(ClientError::Unreachable(error));
        let wanted = gate.per_transaction();
        let port = &gate.port(wanted.is_none().then_some(token)).map_err(unsent)?;
        let route = SessionRoute::Through { port, query: None };
        let Some(wanted) = wanted else {
            return self.database.run(route, &gate.url, &[statement]).await;
        };
        let first = token_statement(self.database, self.target, wanted, token).map_err(unsent)?;
        let statements = ["START TRANSACTION", &first, statement, "COMMIT"];
        self.database.run(route, &gate.url, &statements).await
    }
}

const NO_GUARD_NAMED: &str = "a transaction without a token passes the gate, so only a guard can stop it; name each \
    protected table with --guard TABLE, or give the rule missing: deny";
