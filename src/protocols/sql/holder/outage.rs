//! What a PostgreSQL or MySQL session does while etcd or its server is unreachable, or while its gate shuts down.
//!
//! A gate that keeps its marks (each resource's highest token) in etcd needs a lease there to admit fenced writes. Each
//! *term* of that lease has its own *keeper*, the object that holds the fences. Work that names no resource meets no
//! fence, so it needs no lease. A pooled session with such work can therefore outlive a term, and then goes on with the
//! next keeper. Each fenced statement is still checked against the keeper that has admitted it.

use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::SqlHolder;
use crate::base::Reason;
use crate::decide::rules::verdict::Verdict;
use crate::gate::admission::Refusal;
use crate::marks::keeper::Keeper;
use crate::protocols::sql::DatabaseDialect;
use crate::protocols::sql::connections::SqlSessionEnd;

/// A session's keeper, and the later ones. The session borrows from them, so they stay until its end.
#[derive(Debug)]
pub(in crate::protocols::sql) struct KeeperChain {
    pub(super) first: Arc<Keeper>,
    later: OnceLock<Box<KeeperChain>>,
    /// How many keepers the session has had before `first`.
    earlier: usize,
}

impl KeeperChain {
    pub(crate) fn new(first: Arc<Keeper>) -> KeeperChain {
        KeeperChain {
            first,
            later: OnceLock::new(),
            earlier: 0,
        }
    }

    fn chain_next(&self, next: Arc<Keeper>) -> &KeeperChain {
        self.later.get_or_init(|| {
            Box::new(KeeperChain {
                earlier: self.earlier + 1,
                ..KeeperChain::new(next)
            })
        })
    }
}

impl<D: DatabaseDialect> SqlHolder<'_, D> {
    /// Whether the session goes on without the lease. Ask it only between two transactions.
    pub(in crate::protocols::sql) fn outlives_lease(&self) -> bool {
        self.claims.verdict() == Verdict::Pass && self.gate().current_keeper.etcd().belongs_to_group()
    }

    pub(in crate::protocols::sql) fn has_lease(&self) -> bool {
        self.keeper.is_owner()
    }

    /// Changes to the keeper of the present term. The session must not be under any fence.
    ///
    /// # Errors
    /// The session's rule enforces, and the rules or the mode of another active gate keep this gate from serving.
    pub(in crate::protocols::sql) fn follow_term(&mut self) -> Result<(), SqlSessionEnd> {
        if self.has_lease() {
            return Ok(());
        }
        let current_keeper = &self.gate().current_keeper;
        if self.is_enforced() && !current_keeper.etcd().belongs_to_group() {
            return Err(self.not_owner());
        }
        let latest = current_keeper.get();
        if latest.is_owner() && self.keepers.earlier < TERMS_MAX {
            self.keepers = self.keepers.chain_next(latest);
            self.keeper = &self.keepers.first;
            // Each keeper has its own count of orphaned sessions (those with lost responses), so start again at 0.
            self.proof_state.orphan_count_at_last_check = 0;
        }
        Ok(())
    }

    /// Ends when etcd is silent, if each transaction has its own tokens. Such a transaction should not wait for the marks
    /// any longer, because other work waits for its pooled connection.
    pub(super) fn etcd_silence(&self) -> impl Future<Output = Refusal> + use<D> {
        let serving = self.is_per_transaction().then(|| Arc::clone(&self.serving));
        async move {
            let Some(serving) = serving else {
                return pending().await;
            };
            while !serving.gate.current_keeper.etcd().is_silent() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Refusal::new(
                Reason::StoreUnavailable,
                "etcd doesn't answer, so nothing was sent; try again",
            )
        }
    }

    /// Whether a shutdown is about to end the session.
    pub(in crate::protocols::sql) fn is_stopping(&self) -> bool {
        self.gate().phase.is_closed() || self.tracked.must_close_when_idle()
    }

    /// Whether the client only loses its connection when the session ends for this reason, and gets no error.
    pub(in crate::protocols::sql) fn only_disconnects(&self, reason: Reason) -> bool {
        let is_outage = match reason {
            Reason::UpstreamUnreachable
            | Reason::UpstreamFailed
            | Reason::UpstreamTimeout
            | Reason::NotOwner => true,
            Reason::Draining => self.is_stopping(),
            Reason::StaleToken
            | Reason::MissingToken
            | Reason::MalformedToken
            | Reason::StepTooLarge
            | Reason::UnknownToken
            | Reason::WrongLock
            | Reason::NotAllowed
            | Reason::StoreUnavailable
            | Reason::Overloaded
            | Reason::UnmatchedWrite
            | Reason::BadRequest
            | Reason::AmbiguousPath
            | Reason::MethodOverride
            | Reason::UpgradeRefused => false,
        };
        is_outage && !D::HAS_OUTAGE_ERRORS
    }
}

/// A session changes its keeper at most this often. After that, its next fenced transaction ends the session. This
/// bounds the memory of old keepers.
const TERMS_MAX: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
