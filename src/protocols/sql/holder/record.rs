//! Records a PostgreSQL or MySQL session in the ledger (the gate's durable storage) before its first fenced message.
//!
//! After a lost response or a crash, the session is *orphaned*, and its writes are *in doubt*: they may still take
//! effect. With the record, a gate can kill the session at the server, so that new holders need not wait for
//! `settle_after`. This file also reports such writes to the fences.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::SqlHolder;
use crate::base::Reason;
use crate::config::ListenerConfig;
use crate::decide::proof::StoreSession;
use crate::gate::OUTDATED_SESSION_MESSAGE;
use crate::marks::keeper::{Flight, LostResponse, PendingSessionRecord, RecordedSession};
use crate::protocols::sql::DatabaseDialect;
use crate::protocols::sql::connections::SqlSessionEnd;

/// A session's record, if it has one, and the listener for which it was made. Drop it after the connection is
/// closed. Unless [`SqlSessionRecord::ended`] was called, the session counts as orphaned from then on.
#[derive(Debug, Default)]
pub(in crate::protocols::sql) struct SqlSessionRecord {
    made: Option<Box<(RecordedSession, Arc<ListenerConfig>)>>,
    /// Until then, an interrupted statement may still take effect. After a crash, a gate needs the record to know that.
    kept_until: Option<Instant>,
}

/// The progress of a session's first record. The gate starts to store the record while it stores the session's higher
/// token, which can be at the login.
#[derive(Debug, Default)]
pub(super) enum FirstRecord {
    #[default]
    NotBegun,
    Begun(Box<PendingSessionRecord>),
    /// The record was handed to a [`SqlSessionRecord`], or storing it has failed.
    Taken,
}

impl SqlSessionRecord {
    /// The server has answered all statements of the session.
    pub(crate) fn ended(self) {
        let is_settled = self.kept_until.is_none_or(|until| until <= Instant::now());
        if let Some(record) = self.made.filter(|_| is_settled) {
            record.0.ended();
        }
    }
}

impl<D: DatabaseDialect> SqlHolder<'_, D> {
    /// Records the session, if this flight needs a record and the session has no valid one.
    #[inline]
    pub(in crate::protocols::sql) async fn record(
        &mut self,
        flight: &Flight<'_>,
        record: &mut SqlSessionRecord,
    ) -> Result<(), SqlSessionEnd> {
        let gate = self.gate();
        let is_valid = |(recorded, listener): &(RecordedSession, Arc<ListenerConfig>)| {
            recorded.is_for(self.keeper) && Arc::ptr_eq(listener, &gate.listener)
        };
        let is_needed = flight.is_fenced_write() && D::records_sessions(&gate.settings.options);
        match is_needed && !record.made.as_deref().is_some_and(is_valid) {
            true => Box::pin(self.record_anew(record)).await,
            false => Ok(()),
        }
    }

    /// What the first record would say, unless it has begun or isn't needed.
    pub(super) fn first_session(&self) -> Option<StoreSession> {
        let gate = self.gate();
        let is_due = matches!(self.first_record, FirstRecord::NotBegun) && self.proof_state.own.is_some();
        (is_due && D::records_sessions(&gate.settings.options)).then(|| self.session())
    }

    /// What a record would say now.
    pub(in crate::protocols::sql) fn session(&self) -> StoreSession {
        StoreSession {
            upstream: Arc::clone(&self.serving.core.upstream),
            identity: self.identity().map(Arc::from),
        }
    }

    async fn record_anew(&mut self, record: &mut SqlSessionRecord) -> Result<(), SqlSessionEnd> {
        // The identity is queried only at the login. At that time no rule matched, or `upstream.proof` was off.
        if self.has_been_reloaded && self.proof_state.own.is_none() {
            return Err(SqlSessionEnd::new(Reason::Draining, OUTDATED_SESSION_MESSAGE));
        }
        let listener = Arc::clone(&self.gate().listener);
        // The record stays valid only under the same URL. A reload can give the same server another URL, and after a
        // crash, resources wait for the sessions under that new URL.
        if let Some((recorded, before)) = record.made.as_deref_mut()
            && recorded.is_for(self.keeper)
            && before.upstream.to_string() == *self.serving.core.upstream
            && before.upstream.settle_after == listener.upstream.settle_after
        {
            *before = listener;
            return Ok(());
        }
        let session = self.session();
        let begun = match std::mem::replace(&mut self.first_record, FirstRecord::Taken) {
            FirstRecord::Begun(begun) => Some(begun),
            FirstRecord::NotBegun | FirstRecord::Taken => None,
        };
        let recording = self.keeper.record(session, listener.upstream.settle_after, begun);
        // If this wait is abandoned, the record is erased. A single active gate doesn't need etcd's response for it.
        let recorded = tokio::select! {
            biased;
            recorded = timeout(RECORD_MAX, recording) => recorded,
            refusal = self.etcd_silence(), if self.keeper.fences.is_one_of_several => return Err(refusal.into()),
        };
        let Ok(Ok(recorded)) = recorded else {
            let detail = "the session could not be recorded, so nothing was sent; try again";
            return Err(SqlSessionEnd::new(Reason::StoreUnavailable, detail));
        };
        if let Some(earlier) = record.made.replace(Box::new((recorded, listener))) {
            earlier.0.ended();
        }
        Ok(())
    }

    /// The flight ends without a response, so it is in doubt from now on. Its connection has to be reset before.
    pub(in crate::protocols::sql) fn lose(
        &self,
        flight: Flight<'_>,
        mut record: SqlSessionRecord,
        reason: Reason,
    ) {
        self.leave_doubt(
            flight,
            record.made.as_mut().map(|made| &mut made.0),
            reason.as_str(),
        );
    }

    /// The statements have their responses, but their work may go on elsewhere. New holders wait for `settle_after`.
    pub(in crate::protocols::sql) fn leave_answered_writes_in_doubt(
        &self,
        flight: Flight<'_>,
        record: &mut SqlSessionRecord,
        why: &Arc<str>,
    ) {
        let listener = &self.gate().listener;
        let settle_after = self.gate().settle_after();
        let resources = self.claims.enforced().map(|claim| claim.resource);
        self.keeper
            .report_interrupted(&listener.name, resources, settle_after, why);
        self.leave_doubt(flight, None, "interrupted");
        record.kept_until = record.kept_until.max(Some(Instant::now() + settle_after));
    }

    fn leave_doubt(&self, flight: Flight<'_>, session: Option<&mut RecordedSession>, reason: &'static str) {
        let lost = LostResponse {
            reason,
            listener: &self.gate().listener.name,
            rule: self.rule().map(|rule| &*rule.name),
            resource: &|index| self.claims.get(index).map(|claim| (claim.resource, claim.format)),
        };
        let flight = flight.settles_after(self.gate().settle_after());
        let has_proof = self
            .gate()
            .holds_across_reloads(|settings| D::records_sessions(&settings.options));
        match session.filter(|_| has_proof) {
            Some(session) => flight.lose_in_session(session, &lost),
            None => flight.lose(&lost),
        }
    }
}

const RECORD_MAX: Duration = Duration::from_secs(30);
