//! Looks for old sessions over the connection of a client, so that proof needs no user of the gate's own.
//!
//! A client whose token may be new looks before it comes to its fences, because a case whose time is over holds
//! a raise only if it is seen alive. It looks again while it waits, and raises wait for its look at each new case.
//! Every other client looks once at a new case.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::{Identity, ProofState, SessionQueries, SqlConnection, look};
use crate::config::Cover;
use crate::decide::proof::{Case, Checker, Finding};
use crate::decide::rules::verdict::Verdict;
use crate::gate::admission::asks_of;
use crate::marks::keeper::{Flight, Keeper};
use crate::net::Stream;
use crate::observe::paced;
use crate::protocols::sql::Dialect;
use crate::protocols::sql::holder::Holder;
use crate::protocols::sql::identity::OwnIdentity;
use crate::protocols::sql::link::End;

impl ProofState {
    /// The session's identity for its record. The first connection without one says why in the log.
    pub(super) fn identity<D: Dialect>(holder: &Holder<'_, D>) -> Option<Identity> {
        let why = match holder.proof_state.own.as_ref()? {
            Ok(own) => return Some(own.whole()),
            Err(why) => why,
        };
        if !holder.parts().0.has_told_no_proof.swap(true, Ordering::Relaxed) {
            let listener = &holder.gate().listener.name;
            tracing::info!(%listener, %why, "a session can't be found again at the server, so after a crash or a lost answer new holders wait for settle_after");
        }
        None
    }

    /// Whether a case has opened since the session's last look.
    #[inline]
    pub fn has_news<D: Dialect>(holder: &Holder<'_, D>) -> bool {
        holder.proof_state.seen != holder.parts().1.cases().count()
    }
}

/// Learns who a new session is. `obstacle` is a reason not to ask.
///
/// # Errors
/// The connection broke.
pub(super) async fn identify<D: SessionQueries>(
    holder: &mut Holder<'_, D>,
    conn: &mut impl SqlConnection,
    obstacle: Option<&str>,
) -> Result<(), End> {
    let gate = holder.gate();
    if !D::records_sessions(&gate.settings.options) || holder.rule().is_none() {
        return Ok(());
    }
    // The session has the same server as the route. Otherwise its connection would be lost.
    let server = gate.route().and_then(|route| route.server());
    let server = server.as_ref().unwrap_or(&gate.listener.upstream.url).to_string();
    let address = conn.address();
    let asking = async {
        if let Some(why) = obstacle {
            return Ok(Err(why.into()));
        }
        let own = match D::identify(conn).await {
            Ok(own) => Ok(Identity {
                server,
                address,
                ..own
            }),
            Err(unanswered) => Err(unanswered.into_reason()?),
        };
        conn.tidy().await.map(|()| own)
    };
    let own = holder.in_time(asking).await?;
    let core = holder.parts().0;
    holder.proof_state.own = Some(match own {
        Ok(identity) => Ok(OwnIdentity::new(identity, &core.identity)),
        Err(mut why) => {
            core.why_no_identity.share(&mut why);
            Err(why)
        }
    });
    Ok(())
}

/// Looks at the open cases, if one is new to the session.
///
/// # Errors
/// The connection broke.
pub(crate) async fn check_new_cases<D: SessionQueries>(
    holder: &mut Holder<'_, D>,
    conn: &mut impl SqlConnection,
) -> Result<(), End> {
    if ProofState::has_news(holder) && conn.is_free() {
        let mut check = SessionCheck::new(holder);
        Box::pin(check.first_look::<D>(conn)).await?;
        holder.proof_state.seen = check.seen;
    }
    Ok(())
}

/// [`Holder::admit`] for a session whose connection to the server is `conn`.
///
/// # Errors
/// The session may not run a statement.
pub(crate) async fn admit<'k, D: SessionQueries>(
    holder: &mut Holder<'k, D>,
    client: &Stream,
    conn: &mut impl SqlConnection,
) -> Result<Flight<'k>, End> {
    // The fences that count are those of the latest rules.
    holder.take_new_rules();
    let (_, keeper, claims) = holder.parts();
    let may_wait = claims.verdict() == Verdict::Compare && keeper.quick(&asks_of(claims), false).is_none();
    match may_wait || ProofState::has_news(holder) && holder.has_token() {
        true => Box::pin(admit_looking(holder, client, conn)).await,
        false => holder.admit(client).await,
    }
}

async fn admit_looking<'k, D: SessionQueries>(
    holder: &mut Holder<'k, D>,
    client: &Stream,
    conn: &mut impl SqlConnection,
) -> Result<Flight<'k>, End> {
    // Without a token, the client's next statement could be one that asks about its last one.
    let (mut check, looks) = (SessionCheck::new(holder), holder.has_token());
    if looks {
        if ProofState::has_news(holder) {
            check.recognize_cases();
            check.keeper.cases().demand(&check.upstream);
            check.keeper.cases().opened.notify_waiters();
        }
        check.first_look::<D>(conn).await?;
        holder.proof_state.seen = check.seen;
        check.keeper.cases().checkers.add(&check.checker);
    }
    let admitted = {
        let mut admitting = pin!(holder.admit(client));
        loop {
            if let Ok(admitted) = timeout(ROUND, &mut admitting).await {
                break admitted;
            }
            let working = timeout(check.patience, conn.meanwhile());
            working.await.map_err(End::unreachable)??;
            if looks {
                check.look_again::<D>(conn).await?;
            }
        }
    };
    if looks && admitted.is_ok() && check.seen != check.keeper.cases().count() {
        // Another gate has raised the mark, and this one has only heard of the session with its join.
        check.first_look::<D>(conn).await?;
    }
    if admitted.is_err() && !conn.is_free() {
        // The session's next transaction looks before it begins.
        holder.proof_state.seen = 0;
    }
    admitted
}

/// The looks of one session.
struct SessionCheck {
    keeper: Arc<Keeper>,
    upstream: String,
    checker: Arc<Checker>,
    own: Result<Identity, Arc<str>>,
    cover: Cover,
    resources: Vec<String>,
    patience: Duration,
    seen: u64,
    looked_at: Instant,
    pause: Duration,
}

impl SessionCheck {
    fn new<D: SessionQueries>(holder: &Holder<'_, D>) -> SessionCheck {
        let ((_, keeper, claims), gate) = (holder.parts(), holder.gate());
        let own = holder.proof_state.own.clone();
        let own = own
            .unwrap_or_else(|| Err(NOT_ASKED.into()))
            .map(|own| own.whole());
        SessionCheck {
            keeper: Arc::clone(keeper),
            upstream: gate.listener.upstream.to_string(),
            checker: checker::<D>(gate.listener.upstream.to_string(), own.clone().ok()),
            own,
            cover: holder.cover(),
            resources: claims.all().map(|claim| claim.resource.to_owned()).collect(),
            patience: gate.settings.response_timeout,
            seen: 0,
            looked_at: Instant::now(),
            pause: Duration::ZERO,
        }
    }

    /// A session that was ended just now gets a moment to go, because this connection may not be free again. It gets more
    /// if its time is over: a raise without a login may have passed it, and then nothing else makes this client wait.
    async fn first_look<D: SessionQueries>(&mut self, conn: &mut impl SqlConnection) -> Result<(), End> {
        let mut cases = self.unresolved();
        let mut fresh = cases.clone();
        let mut overdue = cases.clone();
        overdue.retain(|case| case.has_settled(Instant::now()));
        let is_overdue = |case: &Arc<Case>| overdue.iter().any(|other| Arc::ptr_eq(case, other));
        fresh.retain(|case| case.finding().is_none() || is_overdue(case));
        for round in 1..=OVERDUE_LINGERS {
            self.look::<D>(conn, cases, false).await?;
            fresh.retain(|case| {
                case.finding() == Some(Finding::Alive) && (round < LINGERS || is_overdue(case))
            });
            if fresh.is_empty() {
                break;
            }
            sleep(LINGER).await;
            cases = fresh.clone();
        }
        Ok(())
    }

    async fn look_again<D: SessionQueries>(&mut self, conn: &mut impl SqlConnection) -> Result<(), End> {
        if self.seen != self.keeper.cases().count() {
            self.pause = Duration::ZERO;
        }
        if self.looked_at.elapsed() < self.pause {
            return Ok(());
        }
        let cases = self.unresolved();
        let is_held = |name: &String| self.keeper.awaited(name).is_some();
        let has_last_word = !cases.is_empty() && !self.has_prover() && self.resources.iter().any(is_held);
        self.look::<D>(conn, cases, has_last_word).await?;
        (self.looked_at, self.pause) = (Instant::now(), (self.pause + ROUND / 2).min(PAUSE_MAX));
        Ok(())
    }

    /// Another user may see what this one can't. So only with `has_last_word`, a case is left to the time.
    async fn look<D: SessionQueries>(
        &self,
        conn: &mut impl SqlConnection,
        cases: Vec<Arc<Case>>,
        has_last_word: bool,
    ) -> Result<(), End> {
        let looking = timeout(self.patience, look::<D>(conn, &self.own, &self.cover, &cases));
        let findings = looking.await.map_err(End::unreachable)??;
        let counts = |finding: &Finding| has_last_word || !finding.is_unseen();
        for (case, finding) in cases.iter().zip(&findings) {
            if let Some(finding @ Finding::Unprovable(why)) = finding
                && !counts(finding)
                && case.is_passed_first(Instant::now())
            {
                paced!(
                    warn,
                    backend = &*self.upstream,
                    why = why.to_string(),
                    "there is no proof that old sessions are gone: settle_after is over, so new holders pass"
                );
            }
        }
        let found = cases.iter().cloned().zip(findings);
        let found: Vec<_> = found
            .filter_map(|(case, finding)| Some((case, finding.filter(counts)?)))
            .collect();
        self.tell(&found);
        self.keeper.report_look(&self.upstream, found);
        if self.checker.has_seen(&cases) {
            self.release();
        }
        Ok(())
    }

    /// Lets the raises go on that have waited for this session's look. None has before the registry knows of it.
    fn release(&self) {
        if Arc::weak_count(&self.checker) > 0 {
            self.keeper.close_cases();
        }
    }

    fn tell(&self, found: &[(Arc<Case>, Finding)]) {
        let (backend, mut sessions) = (&*self.upstream, 0);
        for (case, finding) in found {
            match finding {
                Finding::Gone => sessions += usize::from(case.finding() != Some(Finding::Gone)),
                // A session often needs a moment to end.
                Finding::Alive if self.pause == PAUSE_MAX => {
                    paced!(
                        warn,
                        backend,
                        "an old session is still alive at the store: new holders wait until it has ended"
                    );
                }
                Finding::Unprovable(why) if case.finding().as_ref() != Some(finding) => {
                    paced!(
                        warn,
                        backend,
                        why = why.to_string(),
                        "there is no proof that old sessions are gone: new holders wait for settle_after"
                    );
                }
                Finding::Alive | Finding::Unprovable(_) => {}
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

    /// The cases to look at. `upstream.username` has the first look.
    fn unresolved(&mut self) -> Vec<Arc<Case>> {
        self.seen = self.keeper.cases().count();
        let (mut cases, has_prover) = (self.recognize_cases(), self.has_prover());
        cases.retain(|case| !has_prover || case.finding().is_some());
        cases
    }

    /// The open cases of the session's upstream. That includes those of its server that were recorded under another URL.
    fn recognize_cases(&self) -> Vec<Arc<Case>> {
        let mut cases = self.keeper.cases().unresolved();
        for case in &cases {
            if !case.is_at_home(&self.upstream) && self.checker.looks_for(case) {
                case.add_home(&self.upstream);
                self.keeper.cases().opened.notify_waiters();
            }
        }
        cases.retain(|case| case.is_at_home(&self.upstream));
        cases
    }

    fn has_prover(&self) -> bool {
        self.keeper.cases().has_prover(&self.upstream)
    }
}

/// For a session at this upstream. It looks for the sessions with the same URL, and those with the same server.
fn checker<D: SessionQueries>(upstream: String, own: Option<Identity>) -> Arc<Checker> {
    Checker::new(move |session| {
        let has_its_server =
            |own: &Identity| Identity::of::<D>(session).is_some_and(|it| own.has_server_of(&it));
        *session.upstream == upstream || own.as_ref().is_some_and(has_its_server)
    })
}

impl Drop for SessionCheck {
    fn drop(&mut self) {
        let mut owed = self.keeper.cases().unresolved();
        owed.retain(|case| self.checker.owes(case));
        if self.checker.has_seen(&owed) {
            self.release();
        }
    }
}

const NOT_ASKED: &str = "upstream.proof was off when the new holder logged in";
/// How often a client that waits has its connection do something.
const ROUND: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(400);
const LINGER: Duration = Duration::from_millis(10);
const LINGERS: usize = 4;
const OVERDUE_LINGERS: usize = 100;
