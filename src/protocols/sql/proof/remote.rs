//! Finds out whether a database can hand a session's work to another process or server, for example through `postgres_fdw`.
//! The extensions and storage engines that can do so are called *remote parts*.
//!
//! Such work can go on after its statement was interrupted, and after its session is gone. So in a database with remote
//! parts, neither an error nor the end of the session proves that a statement is over. New lock holders wait for the
//! configured time `settle_after` instead.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::time::Instant;

use tokio::time::timeout;

use super::{
    FORMAT, FORMAT_UNCOVERED, ProofState, SessionQueries, SqlConnection, SqlQueryError, SqlSessionId, check,
};
use crate::config::ProofCoverage;
use crate::gate::upstream::UpstreamConn;
use crate::protocols::sql::DatabaseDialect;
use crate::protocols::sql::connections::SqlSessionEnd;
use crate::protocols::sql::holder::SqlHolder;
use crate::protocols::sql::identity::RemoteWork;
use crate::protocols::sql::session::SqlSession;
use crate::wire::conversation::{ServerActivity, SqlConversation};

impl RemoteWork {
    /// Whether these bytes of the client may start work that their response doesn't wait for.
    #[inline]
    pub(crate) fn detaches(&mut self, piece: &[u8]) -> bool {
        if !self.parts.is_empty() && !self.detaches {
            let names = |function: &[u8]| {
                piece
                    .windows(function.len())
                    .any(|text| text.eq_ignore_ascii_case(function))
            };
            let has = |name: &str| self.parts.iter().any(|part| part == name);
            self.detaches = DETACHING_FUNCTIONS
                .iter()
                .any(|(part, function)| has(part) && names(function.as_bytes()));
        }
        self.detaches
    }
}

/// Queries the remote parts of a new session's database, and the session's identity. `skip_reason` is a reason not to ask.
///
/// # Errors
/// The connection broke.
pub(crate) async fn identify<D: SessionQueries>(
    holder: &mut SqlHolder<'_, D>,
    conn: &mut impl SqlConnection,
    skip_reason: Option<&str>,
) -> Result<(), SqlSessionEnd> {
    // This is asked even with `upstream.proof: false`, because an interrupted statement needs the parts too.
    if holder.rule().is_some() && skip_reason.is_none() {
        holder.remote.parts = holder.in_time(parts::<D>(conn)).await?;
        holder.warn_of_gap();
        if !D::records_sessions(&holder.gate().settings.options) {
            return holder.in_time(conn.clear_traces()).await;
        }
    }
    check::identify(holder, conn, skip_reason).await
}

/// The names of the remote parts in the connection's database.
pub(super) async fn parts<D: SessionQueries>(
    conn: &mut impl SqlConnection,
) -> Result<Vec<String>, SqlSessionEnd> {
    match conn.query(D::REMOTE_PARTS).await {
        Ok(parts) => Ok(parts),
        Err(SqlQueryError::Error { .. }) => Ok(vec![ProofCoverage::UNLISTED.into()]),
        Err(SqlQueryError::Broken(end)) => Err(end),
    }
}

/// Like [`parts`], after a cancel request that may still hit this query. Empty if the server refuses the query twice.
pub(crate) async fn parts_after_cancel<D: SessionQueries>(
    conn: &mut impl SqlConnection,
) -> Result<Vec<String>, SqlSessionEnd> {
    for _ in 0..2 {
        match conn.query(D::REMOTE_PARTS).await {
            Ok(parts) => return Ok(parts),
            Err(error) => error.into_reason()?,
        };
    }
    Ok(Vec::new())
}

impl<D: DatabaseDialect> SqlHolder<'_, D> {
    pub(in crate::protocols::sql) fn cover(&self) -> ProofCoverage {
        ProofCoverage::new(D::proof_covers(&self.gate().settings.options))
    }

    /// Why an interrupted statement of this session may still take effect, if it may.
    pub(in crate::protocols::sql) fn gap(&self) -> Option<Arc<str>> {
        self.cover().reason_if_uncovered(&self.remote.parts)
    }

    /// Whether killing the session might not prove that its writes are over. This check is quick and conservative:
    /// it can be true although there would be proof.
    #[inline]
    pub(in crate::protocols::sql) fn may_lack_proof(&self) -> bool {
        !self.has_recorded_identity() || !self.remote.parts.is_empty()
    }

    #[inline]
    fn has_recorded_identity(&self) -> bool {
        matches!(self.proof_state.own, Some(Ok(_))) && D::records_sessions(&self.gate().settings.options)
    }

    /// Warns if the server has taken longer than `settle_after`, and the session's end would prove nothing.
    #[inline]
    pub(in crate::protocols::sql) fn check_duration(&self, sent_at: Option<Instant>) {
        let Some(took) = sent_at.map(|at| at.elapsed()) else {
            return;
        };
        let gate = self.gate();
        if self.is_counted() {
            self.record_write_time(took);
        } else if took > gate.listener.upstream.settle_after
            && (!self.has_recorded_identity() || self.gap().is_some())
        {
            gate.check_duration(1, took, self.origin.client());
        }
    }

    /// The session's identity for its record, with the parts.
    pub(in crate::protocols::sql) fn identity(&self) -> Option<String> {
        let identity = SqlSessionId {
            format: self.gap().map_or(FORMAT, |_| FORMAT_UNCOVERED),
            remote_parts: self.remote.parts.clone(),
            ..ProofState::identity(self)?
        };
        serde_json::to_string(&identity).ok()
    }

    /// Warns that the session's end would prove nothing. Only the first such session of a core does that.
    fn warn_of_gap(&self) {
        if let Some(why) = self.gap()
            && !self.parts().0.has_logged_gap.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                listener = &*self.gate().listener.name,
                why = &*why,
                "the end of a session is no proof here: after an interrupted statement, a lost answer or a crash, new holders wait for settle_after"
            );
        }
    }

    /// Queries the remote parts again after the gate has cancelled a statement, because one may have been added since
    /// the login. The session's transaction may be rolled back. False if the connection can't be used any more.
    pub(in crate::protocols::sql) async fn refresh_remote_parts(
        &mut self,
        dialect: &D,
        (server, response_len): (&mut UpstreamConn, usize),
        conversation: &D::Conversation,
    ) -> bool {
        let is_at_rest = conversation.activity() == ServerActivity::Idle
            && !conversation.is_sending()
            && !conversation.is_receiving();
        if !is_at_rest || self.gap().is_some() {
            return true;
        }
        let asking = dialect.remote_parts(server, response_len, conversation);
        let Ok(Ok(parts)) = timeout(QUERY_MAX, asking).await else {
            return false;
        };
        if !parts.is_empty() {
            self.remote.parts = parts;
        }
        true
    }
}

impl<D: DatabaseDialect> SqlSession<'_, D> {
    /// The server has answered all statements of the flight, and one of them was interrupted or has detached work.
    #[cold]
    pub(in crate::protocols::sql) fn settle_interrupted(&mut self) {
        let Some(why) = self.holder.gap().filter(|_| self.has_fences()) else {
            self.link.conversation.set_interrupted(false);
            return self.settle();
        };
        // In the middle of a message, keep the flight (the permit to send), because the rest of the message needs it.
        if let Some(flight) = self.flight.take_if(|_| !self.link.conversation.is_sending()) {
            self.link.conversation.set_interrupted(false);
            self.holder
                .leave_answered_writes_in_doubt(flight, &mut self.record, &why);
            self.holder.record_flight(None);
        }
    }
}

/// Remote parts with functions that return before their work is done, each with the prefix of these functions' names.
const DETACHING_FUNCTIONS: [(&str, &str); 2] = [
    ("dblink", "dblink_send_query"),
    ("pg_background", "pg_background_"),
];
/// The timeout for querying the remote parts. A new holder waits meanwhile, and a pooler may have no free connection.
const QUERY_MAX: Duration = Duration::from_secs(5);
