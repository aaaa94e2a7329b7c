//! Admits the statements of a PostgreSQL or MySQL session. It compares the session's tokens with the marks (each
//! resource's highest token). A higher token *raises* the mark: it is stored, and the session waits for older writes.
//! The result is a flight, the permit to send statements to the server, or a refusal.

use std::pin::pin;

use super::SqlHolder;
use super::record::FirstRecord;
use crate::base::Reason;
use crate::decide::rules::verdict::Verdict;
use crate::gate::admission::fast_path::enter_fast_path;
use crate::gate::admission::{self, AdmissionContext};
use crate::marks::keeper::{Flight, SessionWatch};
use crate::net::{DeadlineTimer, NetStream};
use crate::observe::events::RaiseSource;
use crate::protocols::sql::DatabaseDialect;
use crate::protocols::sql::connections::SqlSessionEnd;

impl<'k, D: DatabaseDialect> SqlHolder<'k, D> {
    /// Compares the session's tokens, and waits for older writes where that is needed.
    ///
    /// # Errors
    /// The session may not run a statement.
    pub(crate) async fn admit(&mut self, client: &NetStream) -> Result<Flight<'k>, SqlSessionEnd> {
        self.admit_as(client, true).await
    }

    /// Like [`SqlHolder::admit`]. `is_at_rest` says that the session has no open transaction or statement.
    pub(in crate::protocols::sql) async fn admit_as(
        &mut self,
        client: &NetStream,
        is_at_rest: bool,
    ) -> Result<Flight<'k>, SqlSessionEnd> {
        self.take_new_rules();
        self.check_is_current()?;
        self.require_read_only();
        if self.is_counted() {
            self.observe();
        }
        let flight = match enter_fast_path(self.keeper, &self.claims, true, self.decisions()) {
            Some(flight) => flight,
            None if self.claims.verdict() == Verdict::Observe => Flight::unfenced(),
            None => Box::pin(self.enter(client)).await?,
        };
        self.warn_of_unread_token();
        self.count_unnamed_work();
        // Under `missing: pass`, the fences admit a session again after a raise. But a transaction or statement
        // that began before the raise must end (S15 in `contributing/design.md`).
        if let Some(watch) = self.watch.take_if(|watch| watch.is_overtaken())
            && !is_at_rest
        {
            return Err(self.cut(watch.cut()).into());
        }
        self.watch
            .get_or_insert_with(|| Box::new(SessionWatch::of(&flight)));
        Ok(flight.settles_after(self.gate().listener.upstream.settle_after))
    }

    /// The slow path of the admission, which may wait.
    async fn enter(&mut self, client: &NetStream) -> Result<Flight<'k>, SqlSessionEnd> {
        let gate = &self.serving.gate;
        let session = self.first_session();
        let entrance = AdmissionContext {
            decisions: gate.decisions(self.claims.rule()),
            wait_limit: &gate.wait_limit,
            write: true,
            by: RaiseSource::Client(self.origin.client()),
            stated: &self.stated,
        };
        let silence = self.etcd_silence();
        let mut alarm = DeadlineTimer::default();
        let entered = {
            let mut entering = pin!(admission::enter(
                self.keeper,
                &self.claims,
                entrance,
                &mut alarm,
                client.wait_until_peer_leaves()
            ));
            let at_once = session.and_then(|session| {
                self.keeper.admit_beside(entering.as_mut(), || {
                    let begun = self
                        .keeper
                        .begin_record(session.clone(), gate.listener.upstream.settle_after);
                    self.first_record = FirstRecord::Begun(Box::new(begun));
                })
            });
            match at_once {
                Some(entered) => entered?,
                // If etcd is silent for too long, the transaction is refused. The raise itself goes on.
                None => tokio::select! {
                    biased;
                    entered = entering => entered?,
                    refusal = silence => return Err(refusal.into()),
                },
            }
        };
        Ok(entered.flight)
    }

    /// Reports a login that an enforcing rule would refuse. Without this, only its first statement would be reported.
    pub(crate) fn observe_login_without_token(&self) {
        let objection = self.claims.objection().filter(|_| !self.has_token());
        if objection.is_some_and(|objection| objection.reason() != Reason::MissingToken) {
            self.observe();
        }
    }

    /// Counts a statement that is observed or unmatched, and reports it if enforcing would refuse it.
    #[inline(never)]
    fn observe(&self) {
        let claims = &*self.claims;
        if matches!(claims.verdict(), Verdict::Refuse(_)) {
            return;
        }
        self.gate().traffic.record_resources(claims);
        let mut observers = claims.observers();
        match observers
            .find_map(|observer| admission::observe(self.keeper, claims, observer, self.decisions()))
        {
            Some(refusal) => self.report_refusal(&refusal, true),
            None => self.count_forwarded(),
        }
    }
}
