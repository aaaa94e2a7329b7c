//! Room for a new holder while idle connections of an older one have all of `max_connections`.
//!
//! A token counts only after the server has accepted its client, and only a command tells the resource. So a client
//! gets that far on one of a few spare connections. Once its token is admitted, idle sessions that are overtaken close
//! themselves, and it takes the place of one. No write runs on a spare connection, so it can be closed at any time.

use std::future::pending;
use std::task::Context;
use std::time::{Duration, Instant};

use super::commands::NotSent;
use super::resource::{Resource, asks, error_reply};
use super::used::Used;
use super::wait::WakeOn;
use super::{End, Session};
use crate::base::Reason;
use crate::gate::admission::{self, no_connection};
use crate::gate::upstream::demand::DemandWatch;
use crate::gate::upstream::{Conn, NoConn, Use};
use crate::net::Alarm;
use crate::observe::events::Actor;
use crate::observe::paced;

/// How long a client can keep a spare connection, apart from one wait for its raise and for a place.
const SPARE_TIME: Duration = Duration::from_secs(5);

/// How a connection stands towards `max_connections`.
#[derive(Default)]
pub(super) struct Room {
    pub(super) used: Used,
    spare: Option<Spare>,
    watch: Option<DemandWatch>,
}

/// The connection to the server is a spare one.
#[derive(Clone, Copy)]
struct Spare {
    until: Instant,
    /// The client has had its try. The connection ends once all its commands are answered.
    is_refused: bool,
}

impl Spare {
    fn from_now(is_refused: bool) -> Spare {
        let until = Instant::now() + SPARE_TIME;
        Spare { until, is_refused }
    }
}

impl Room {
    #[inline]
    pub(super) fn is_spare(&self) -> bool {
        self.spare.is_some()
    }

    pub(super) fn spare_until(&self) -> Option<Instant> {
        self.spare.map(|spare| spare.until)
    }
}

impl Session<'_> {
    // ---- the new holder

    /// Opens a connection to the server, if need be a spare one. A client that neither has a token nor `logs_in` first
    /// waits for a place.
    pub(super) async fn connect(&mut self, logs_in: bool) -> Result<Conn, NotSent> {
        let (pool, spare, wanted) = (&self.core.pool, &self.core.spare, self.wanted());
        let may_be_spare = self.gate.settings.rules.takes_tokens_of_connections();
        let is_urgent = may_be_spare && (logs_in || self.profile.is_holder);
        let connecting = async move {
            let mut connected = Err(NoConn::Full);
            for (is_tried, pool, wanted, patience) in [
                (is_urgent, pool, wanted, Duration::ZERO),
                (is_urgent, spare, Use::FencedWrite, Duration::ZERO),
                (true, pool, wanted, pool.upstream().connect_timeout),
                (may_be_spare, spare, Use::FencedWrite, Duration::ZERO),
            ] {
                if is_tried && matches!(connected, Err(NoConn::Full)) {
                    connected = pool.connect(wanted, patience).await;
                }
            }
            connected
        };
        let connected = self.meanwhile(Box::pin(connecting)).await?;
        let mut conn = connected.map_err(|why| error_reply(no_connection(pool, &why, false), &[]))?;
        self.log_in(&mut conn).await?;
        self.room.spare = spare.counts(&conn).then(|| Spare::from_now(false));
        Ok(conn)
    }

    fn wanted(&self) -> Use {
        // If only transactions have tokens, no client can present one before it has a connection.
        match self.profile.is_holder || !self.gate.settings.rules.takes_tokens_of_connections() {
            true => Use::FencedWrite,
            false => Use::Other,
        }
    }

    /// Gives a spare connection back: by taking a place that is free, or by ending the session.
    #[cold]
    pub(super) fn release_spare(&mut self) -> Result<(), End> {
        let Some(spare) = self.room.spare else {
            return Ok(());
        };
        if let Some(slot) = self.core.pool.free_slot(self.wanted()) {
            self.server.count_in(slot);
            self.room.spare = None;
            return Ok(());
        }
        let is_over = spare.until <= Instant::now();
        match self.is_resting() {
            true if is_over || spare.is_refused && self.profile.transaction.is_none() => {
                self.is_ending = true;
                Err(End::Order)
            }
            false if is_over => Err(End::Lost(Reason::Overloaded)),
            true | false => Ok(()),
        }
    }

    /// Gets a place for a command that may not run on a spare connection, and that has no token to compare.
    pub(super) async fn need_place(&mut self) -> Result<(), NotSent> {
        if self.room.is_spare() {
            Box::pin(self.make_room(&[], false, Duration::ZERO)).await?;
        }
        Ok(())
    }

    /// Gets a place in exchange for the spare connection. Returns whether the command's tokens have raised a mark.
    /// They have to be compared again afterwards.
    pub(super) async fn make_room(
        &mut self,
        resources: &[Resource],
        write: bool,
        drain_timeout: Duration,
    ) -> Result<bool, NotSent> {
        let has_token = resources.iter().any(Resource::has_token);
        if has_token {
            self.check_login()?;
        }
        // It is taken out, because the waits have limits of their own.
        let Some(spare) = self.room.spare.take() else {
            return Ok(false);
        };
        let refused = has_token.then(|| self.keeper.look(&asks(resources))).flatten();
        let placed = match refused {
            Some(refused) => Err(self.not_admitted(refused, resources).into()),
            None if spare.is_refused => Err(self.no_place(false)),
            None if has_token => self.displace(resources, write, drain_timeout).await,
            None => self.wait_for_place(false).await.map(|()| false),
        };
        if placed.is_err() {
            self.room.spare = Some(if spare.is_refused {
                spare
            } else {
                Spare::from_now(true)
            });
        }
        placed
    }

    /// Lets the tokens count, and waits for the place of a session that is overtaken.
    async fn displace(
        &mut self,
        resources: &[Resource],
        write: bool,
        drain_timeout: Duration,
    ) -> Result<bool, NotSent> {
        self.demand_check();
        let (gate, keeper, pool) = (self.gate, self.keeper, &self.core.pool);
        let (asks, stated, mut alarm) = (asks(resources), self.profile.stated(), Alarm::default());
        let admission = keeper.admit(&asks, &gate.wait_limit, write, Actor::Client(self.peer.ip));
        let admission = admission.described(&stated, |index| resources[index].access());
        let admission = admission::wait(keeper, admission, &asks, drain_timeout, &mut alarm, pending());
        let _shared = self.share_login();
        let raised = match self.drive(WakeOn::Hangup, admission).await?.ok_or(End::Gone)? {
            Ok(admitted) => admitted.raised,
            Err(refusal) => return Err(error_reply(refusal, resources).into()),
        };
        match pool.free_slot(Use::FencedWrite) {
            Some(slot) => self.server.count_in(slot),
            None => {
                let _waiting = pool.demand().announce();
                self.wait_for_place(raised).await?;
            }
        }
        Ok(raised)
    }

    async fn wait_for_place(&mut self, raised: bool) -> Result<(), NotSent> {
        let slot = self.meanwhile(self.core.pool.next_slot(self.wanted())).await?;
        let slot = slot.ok_or_else(|| self.no_place(raised))?;
        self.server.count_in(slot);
        Ok(())
    }

    fn no_place(&self, raised: bool) -> NotSent {
        error_reply(no_connection(&self.core.pool, &NoConn::Full, raised), &[]).into()
    }

    // ---- the older holder

    /// Whether this session, which has nothing under way, has to end for a new holder. If not, its task is woken when
    /// the next one comes.
    #[inline]
    pub(super) fn must_be_evicted(&mut self, cx: &Context<'_>) -> bool {
        let watch = &mut self.room.watch;
        let watch = watch.get_or_insert_with(|| self.core.pool.demand().watch(cx));
        watch.is_anyone_waiting() && self.is_evicted()
    }

    #[cold]
    fn is_evicted(&self) -> bool {
        let is_evicted = self.profile.transaction.is_none()
            && !self.server.state.subscriptions.is_any()
            && self.room.used.is_overtaken(&self.profile.identity, self.keeper);
        if is_evicted {
            paced!(
                info,
                listener = &*self.gate.listener.name,
                client = %self.peer.ip,
                why = "its token is stale, and a newer holder needs its place among max_connections",
                "a connection is closed"
            );
        }
        is_evicted
    }
}
