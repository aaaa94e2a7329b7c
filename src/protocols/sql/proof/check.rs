//! Probes orphaned sessions over a client's own database connection, so that the gate needs no user of its own for
//! that. A session is *orphaned* if, after a lost response or a crash, its writes may still take effect. A *probe*
//! kills it, and asks whether it is gone. If it is, new holders need not wait for the configured time `settle_after`.
//!
//! A *raise* stores a new highest token, and waits for older writes. Once an orphan's `settle_after` is over, it delays
//! a raise only if a probe has seen it alive. So a client whose token may be new probes before its token is compared.
//! It probes again while it waits, and raises wait for its probe of each new orphan. Any other client probes a new
//! orphan once.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::{ProofState, SessionQueries, SqlConnection, SqlSessionId, probe};
use crate::config::ProofCoverage;
use crate::decide::proof::{ClientProber, OrphanedSession, ProbeFinding};
use crate::decide::rules::verdict::Verdict;
use crate::gate::admission::resource_claims_of;
use crate::marks::keeper::{Flight, Keeper};
use crate::net::NetStream;
use crate::observe::paced;
use crate::protocols::sql::DatabaseDialect;
use crate::protocols::sql::connections::SqlSessionEnd;
use crate::protocols::sql::holder::SqlHolder;
use crate::protocols::sql::identity::OwnSessionId;

impl ProofState {
    /// The session's identity for its record. If a session has none, the reason is logged, once for each CPU core.
    pub(super) fn identity<D: DatabaseDialect>(holder: &SqlHolder<'_, D>) -> Option<SqlSessionId> {
        let why = match holder.proof_state.own.as_ref()? {
            Ok(own) => return Some(own.whole()),
            Err(why) => why,
        };
        if !holder.parts().0.has_logged_no_proof.swap(true, Ordering::Relaxed) {
            let listener = &holder.gate().listener.name;
            tracing::info!(%listener, %why, "a session can't be found again at the server, so after a crash or a lost answer new holders wait for settle_after");
        }
        None
    }

    /// Whether a session has been orphaned since this session's last probe.
    #[inline]
    pub(crate) fn has_new_orphans<D: DatabaseDialect>(holder: &SqlHolder<'_, D>) -> bool {
        holder.proof_state.orphan_count_at_last_check != holder.parts().1.orphans().count()
    }
}

/// Queries the identity of a new session. `skip_reason` is a reason not to ask.
///
/// # Errors
/// The connection broke.
pub(super) async fn identify<D: SessionQueries>(
    holder: &mut SqlHolder<'_, D>,
    conn: &mut impl SqlConnection,
    skip_reason: Option<&str>,
) -> Result<(), SqlSessionEnd> {
    let gate = holder.gate();
    if !D::records_sessions(&gate.settings.options) || holder.rule().is_none() {
        return Ok(());
    }
    // The route still leads to the session's server. Otherwise the session's connection would be lost.
    let server = gate.route().and_then(|route| route.server());
    let server = server.as_ref().unwrap_or(&gate.listener.upstream.url).to_string();
    let address = conn.address();
    let asking = async {
        if let Some(why) = skip_reason {
            return Ok(Err(why.into()));
        }
        let own = match D::identify(conn).await {
            Ok(own) => Ok(SqlSessionId {
                server,
                address,
                ..own
            }),
            Err(error) => Err(error.into_reason()?),
        };
        conn.clear_traces().await.map(|()| own)
    };
    let own = holder.in_time(asking).await?;
    let core = holder.parts().0;
    holder.proof_state.own = Some(match own {
        Ok(identity) => Ok(OwnSessionId::new(identity, &core.identity)),
        Err(mut why) => {
            core.why_no_identity.share(&mut why);
            Err(why)
        }
    });
    Ok(())
}

/// Probes the unresolved orphans, if one of them is new to the session.
///
/// # Errors
/// The connection broke.
pub(crate) async fn check_new_orphans<D: SessionQueries>(
    holder: &mut SqlHolder<'_, D>,
    conn: &mut impl SqlConnection,
) -> Result<(), SqlSessionEnd> {
    if ProofState::has_new_orphans(holder) && conn.is_free() {
        let mut prober = OrphanProber::new(holder);
        Box::pin(prober.first_probe::<D>(conn)).await?;
        holder.proof_state.orphan_count_at_last_check = prober.seen;
    }
    Ok(())
}

/// [`SqlHolder::admit`] for a session whose connection to the server is `conn`.
///
/// # Errors
/// The session may not run a statement.
pub(crate) async fn admit<'k, D: SessionQueries>(
    holder: &mut SqlHolder<'k, D>,
    client: &NetStream,
    conn: &mut impl SqlConnection,
) -> Result<Flight<'k>, SqlSessionEnd> {
    // The fences that count are those of the latest rules.
    holder.take_new_rules();
    let (_, keeper, claims) = holder.parts();
    let may_wait = claims.verdict() == Verdict::Compare
        && keeper.try_admit(&resource_claims_of(claims), false).is_none();
    match may_wait || ProofState::has_new_orphans(holder) && holder.has_token() {
        true => Box::pin(admit_while_probing(holder, client, conn)).await,
        false => holder.admit(client).await,
    }
}

async fn admit_while_probing<'k, D: SessionQueries>(
    holder: &mut SqlHolder<'k, D>,
    client: &NetStream,
    conn: &mut impl SqlConnection,
) -> Result<Flight<'k>, SqlSessionEnd> {
    // A client without a token doesn't probe. Its next statement could ask about the result of its last one, and the
    // gate's queries would come between the two.
    let mut prober = OrphanProber::new(holder);
    let probes = holder.has_token();
    if probes {
        if ProofState::has_new_orphans(holder) {
            prober.orphans_of_upstream();
            prober.keeper.orphans().request_probe(&prober.upstream);
            prober.keeper.orphans().orphan_added.notify_waiters();
        }
        prober.first_probe::<D>(conn).await?;
        holder.proof_state.orphan_count_at_last_check = prober.seen;
        prober.keeper.orphans().client_probers.add(&prober.checker);
    }
    let admitted = {
        let mut admitting = pin!(holder.admit(client));
        loop {
            if let Ok(admitted) = timeout(POLL_INTERVAL, &mut admitting).await {
                break admitted;
            }
            let working = timeout(prober.timeout, conn.work_while_waiting());
            working.await.map_err(SqlSessionEnd::unreachable)??;
            if probes {
                prober.probe_again::<D>(conn).await?;
            }
        }
    };
    if probes && admitted.is_ok() && prober.seen != prober.keeper.orphans().count() {
        // Another gate has stored the higher token. This gate has heard of the orphan only during this admission.
        prober.first_probe::<D>(conn).await?;
    }
    if admitted.is_err() && !conn.is_free() {
        // The session's next transaction probes before it begins.
        holder.proof_state.orphan_count_at_last_check = 0;
    }
    admitted
}

/// Probes orphaned sessions over the connection of one client.
struct OrphanProber {
    keeper: Arc<Keeper>,
    upstream: String,
    /// Selects the orphans that this client can probe, and tracks which of them it has probed.
    checker: Arc<ClientProber>,
    /// The identity of the client's own session, or why it is unknown.
    own: Result<SqlSessionId, Arc<str>>,
    cover: ProofCoverage,
    resources: Vec<String>,
    timeout: Duration,
    /// The gate's count of orphaned sessions at the last probe.
    seen: u64,
    probed_at: Instant,
    /// The time between two probes. It grows up to [`PROBE_INTERVAL_MAX`].
    pause: Duration,
}

impl OrphanProber {
    fn new<D: SessionQueries>(holder: &SqlHolder<'_, D>) -> OrphanProber {
        let (_, keeper, claims) = holder.parts();
        let gate = holder.gate();
        let own = holder.proof_state.own.clone();
        let own = own
            .unwrap_or_else(|| Err(NOT_ASKED.into()))
            .map(|own| own.whole());
        OrphanProber {
            keeper: Arc::clone(keeper),
            upstream: gate.listener.upstream.to_string(),
            checker: checker::<D>(gate.listener.upstream.to_string(), own.clone().ok()),
            own,
            cover: holder.cover(),
            resources: claims.all().map(|claim| claim.resource.to_owned()).collect(),
            timeout: gate.settings.response_timeout,
            seen: 0,
            probed_at: Instant::now(),
            pause: Duration::ZERO,
        }
    }

    /// Probes all unresolved orphans. It waits briefly for those that it has just killed, because this connection may
    /// not be free again. It waits longer for an orphan whose `settle_after` is over. An earlier raise may have ignored
    /// that orphan for lack of a login to probe with, and then only this wait protects the client.
    async fn first_probe<D: SessionQueries>(
        &mut self,
        conn: &mut impl SqlConnection,
    ) -> Result<(), SqlSessionEnd> {
        let mut orphans = self.unresolved();
        let mut fresh = orphans.clone();
        let mut overdue = orphans.clone();
        overdue.retain(|orphan| orphan.has_settled(Instant::now()));
        let is_overdue =
            |orphan: &Arc<OrphanedSession>| overdue.iter().any(|other| Arc::ptr_eq(orphan, other));
        fresh.retain(|orphan| orphan.finding().is_none() || is_overdue(orphan));
        for round in 1..=OVERDUE_PROBE_ROUNDS_MAX {
            self.probe::<D>(conn, orphans, false).await?;
            fresh.retain(|orphan| {
                orphan.finding() == Some(ProbeFinding::Alive)
                    && (round < PROBE_ROUNDS_MAX || is_overdue(orphan))
            });
            if fresh.is_empty() {
                break;
            }
            sleep(PROBE_ROUND_PAUSE).await;
            orphans = fresh.clone();
        }
        Ok(())
    }

    async fn probe_again<D: SessionQueries>(
        &mut self,
        conn: &mut impl SqlConnection,
    ) -> Result<(), SqlSessionEnd> {
        if self.seen != self.keeper.orphans().count() {
            self.pause = Duration::ZERO;
        }
        if self.probed_at.elapsed() < self.pause {
            return Ok(());
        }
        let orphans = self.unresolved();
        let is_held = |name: &String| self.keeper.blocker_of(name).is_some();
        let is_last_resort =
            !orphans.is_empty() && !self.own_user_can_probe() && self.resources.iter().any(is_held);
        self.probe::<D>(conn, orphans, is_last_resort).await?;
        self.probed_at = Instant::now();
        self.pause = (self.pause + POLL_INTERVAL / 2).min(PROBE_INTERVAL_MAX);
        Ok(())
    }

    /// Probes these orphans, and reports the findings. Another user may see a session that this user can't. So an
    /// inconclusive finding, which leaves the orphan to `settle_after`, is reported only with `is_last_resort`.
    async fn probe<D: SessionQueries>(
        &self,
        conn: &mut impl SqlConnection,
        orphans: Vec<Arc<OrphanedSession>>,
        is_last_resort: bool,
    ) -> Result<(), SqlSessionEnd> {
        let probing = timeout(self.timeout, probe::<D>(conn, &self.own, &self.cover, &orphans));
        let findings = probing.await.map_err(SqlSessionEnd::unreachable)??;
        let counts = |finding: &ProbeFinding| is_last_resort || !finding.is_inconclusive();
        for (orphan, finding) in orphans.iter().zip(&findings) {
            if let Some(finding @ ProbeFinding::Unprovable(why)) = finding
                && !counts(finding)
                && orphan.is_first_timeout(Instant::now())
            {
                paced!(
                    warn,
                    backend = &*self.upstream,
                    why = why.to_string(),
                    "there is no proof that old sessions are gone: settle_after is over, so new holders pass"
                );
            }
        }
        let found = orphans.iter().cloned().zip(findings);
        let found: Vec<_> = found
            .filter_map(|(orphan, finding)| Some((orphan, finding.filter(counts)?)))
            .collect();
        self.log_findings(&found);
        self.keeper.report_probe(&self.upstream, found);
        if self.checker.record_probed(&orphans) {
            self.release();
        }
        Ok(())
    }

    /// Wakes the raises that wait for this session's probe. None waits unless the orphan registry refers to `checker`.
    fn release(&self) {
        if Arc::weak_count(&self.checker) > 0 {
            self.keeper.close_orphans();
        }
    }

    fn log_findings(&self, found: &[(Arc<OrphanedSession>, ProbeFinding)]) {
        let backend = &*self.upstream;
        let mut sessions = 0;
        for (orphan, finding) in found {
            match finding {
                ProbeFinding::Gone => sessions += usize::from(orphan.finding() != Some(ProbeFinding::Gone)),
                // A session often needs a moment to end.
                ProbeFinding::Alive if self.pause == PROBE_INTERVAL_MAX => {
                    paced!(
                        warn,
                        backend,
                        "an old session is still alive at the store: new holders wait until it has ended"
                    );
                }
                ProbeFinding::Unprovable(why) if orphan.finding().as_ref() != Some(finding) => {
                    paced!(
                        warn,
                        backend,
                        why = why.to_string(),
                        "there is no proof that old sessions are gone: new holders wait for settle_after"
                    );
                }
                ProbeFinding::Alive | ProbeFinding::Unprovable(_) => {}
            }
        }
        if sessions > 0 {
            tracing::info!(
                backend,
                sessions,
                "the store confirms that old sessions are gone: no raise waits for them"
            );
        }
    }

    /// The orphans to probe. If the gate has `upstream.username`, only those that this user has probed already.
    fn unresolved(&mut self) -> Vec<Arc<OrphanedSession>> {
        self.seen = self.keeper.orphans().count();
        let mut orphans = self.orphans_of_upstream();
        let own_user_can_probe = self.own_user_can_probe();
        orphans.retain(|orphan| !own_user_can_probe || orphan.finding().is_some());
        orphans
    }

    /// The unresolved orphans of the session's upstream. That includes those of its server under another URL.
    fn orphans_of_upstream(&self) -> Vec<Arc<OrphanedSession>> {
        let mut orphans = self.keeper.orphans().unresolved();
        for orphan in &orphans {
            if !orphan.has_home_at(&self.upstream) && self.checker.can_probe(orphan) {
                orphan.add_home(&self.upstream);
                self.keeper.orphans().orphan_added.notify_waiters();
            }
        }
        orphans.retain(|orphan| orphan.has_home_at(&self.upstream));
        orphans
    }

    fn own_user_can_probe(&self) -> bool {
        self.keeper.orphans().has_prover(&self.upstream)
    }
}

/// Selects the orphans that a session at this upstream probes: those with the same URL, or with the same server.
fn checker<D: SessionQueries>(upstream: String, own: Option<SqlSessionId>) -> Arc<ClientProber> {
    ClientProber::new(move |session| {
        let has_its_server =
            |own: &SqlSessionId| SqlSessionId::of::<D>(session).is_some_and(|it| own.is_at_same_server(&it));
        *session.upstream == upstream || own.as_ref().is_some_and(has_its_server)
    })
}

impl Drop for OrphanProber {
    fn drop(&mut self) {
        let mut owed = self.keeper.orphans().unresolved();
        owed.retain(|orphan| self.checker.has_yet_to_probe(orphan));
        if self.checker.record_probed(&owed) {
            self.release();
        }
    }
}

const NOT_ASKED: &str = "upstream.proof was off when the new holder logged in";
/// How often the connection of a waiting client is used to stop older statements, or to probe.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PROBE_INTERVAL_MAX: Duration = Duration::from_millis(400);
/// The pause between the probes in `first_probe`.
const PROBE_ROUND_PAUSE: Duration = Duration::from_millis(10);
/// How often `first_probe` probes an orphan that is still alive.
const PROBE_ROUNDS_MAX: usize = 4;
/// The same limit for an orphan whose `settle_after` is over.
const OVERDUE_PROBE_ROUNDS_MAX: usize = 100;
