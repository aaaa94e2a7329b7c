//! Decides whether a database session may pipeline: send requests to the server before the earlier ones are answered.
//!
//! After a lost connection, the server goes on with all requests that it has got. But `settle_after`, the time for
//! which a new holder then waits, covers only one request (A4 in `docs/guarantees.md`). So a session may pipeline only
//! if some login could kill it before the next holder writes. That is the gate's own user, or else the next holder's
//! login, if all holders have the same account.

use std::marker::PhantomData;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use crate::decide::rules::database::{DatabaseRule, DatabaseRules};
use crate::gate::Gate;
use crate::protocols::sql::holder::SqlHolder;
use crate::protocols::sql::{DatabaseDialect, SqlProtocol};

/// The server and the rules of each listener of one dialect.
struct SiblingListeners<D> {
    all: Vec<(String, Arc<DatabaseRules>)>,
    dialect: PhantomData<D>,
}

impl<D: DatabaseDialect> SqlHolder<'_, D> {
    /// Whether the session may pipeline. If not, this is logged once for each CPU core.
    pub(in crate::protocols::sql) fn may_send_ahead(&self) -> bool {
        let may = !self.may_lack_proof() && (self.is_killable_by_own_user() || self.has_only_account());
        if !may && !self.parts().0.has_logged_slow_batches.swap(true, Relaxed) {
            tracing::info!(
                listener = &*self.gate().listener.name,
                "batches and pipelines take more round trips, because no login is known to end their session with proof; \
                 set upstream.username, or let the rules of a resource match only one user"
            );
        }
        may
    }

    /// Whether the gate's own user could kill this session.
    fn is_killable_by_own_user(&self) -> bool {
        let Some((name, kill_rights)) = D::own_user(&self.gate().settings.options) else {
            return false;
        };
        let is_own = |rule: &DatabaseRule| rule.user_for_server(self.login()) == name;
        kill_rights.can_kill_all_sessions()
            || kill_rights.can_kill_own_sessions() && self.rule().is_some_and(is_own)
    }

    /// Whether each holder of the session's resources logs in at the same server as the same user.
    fn has_only_account(&self) -> bool {
        let (core, _, claims) = self.parts();
        let gate = self.gate();
        let Some(index) = claims.rule() else {
            return false;
        };
        let rules = &gate.settings.rules.rules;
        let known = core
            .has_only_account
            .get_or_init(|| rules.iter().map(|_| OnceLock::new()).collect());
        if let Some(known) = known[index].get() {
            return *known;
        }
        let listeners = gate.siblings().shared(SiblingListeners::<D>::of);
        // During a start or a reload, these listeners may belong to another configuration.
        listeners.include(&gate.settings.rules)
            && *known[index].get_or_init(|| listeners.have_only_account_of(&rules[index], &core.upstream))
    }
}

impl<D: DatabaseDialect> SiblingListeners<D> {
    fn of(gates: Vec<Arc<Gate<SqlProtocol<D>>>>) -> Self {
        let all = gates.iter().map(|gate| {
            (
                gate.listener.upstream.to_string(),
                Arc::clone(&gate.settings.rules),
            )
        });
        SiblingListeners {
            all: all.collect(),
            dialect: PhantomData,
        }
    }

    fn include(&self, rules: &Arc<DatabaseRules>) -> bool {
        self.all.iter().any(|(_, other)| Arc::ptr_eq(other, rules))
    }

    fn have_only_account_of(&self, own: &DatabaseRule, upstream: &str) -> bool {
        let agrees = |(server, rules): &(String, Arc<DatabaseRules>)| {
            let mut rivals = rules.rules.iter().filter(|rule| rule.may_share_resource(own));
            rivals.all(|rule| rule.user == own.user && server == upstream)
        };
        own.takes_one_user() && self.all.iter().all(agrees)
    }
}
