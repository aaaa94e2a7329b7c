//! Lets a new lock holder in while the idle Redis connections of an older one use all slots of `max_connections`.
//!
//! A token counts only after the server has accepted its client, and only a command names the resource. So the client gets
//! that far on one of a few *spare* connections beyond the limit. Once its token is admitted, idle sessions with stale
//! tokens close themselves, and it takes one of their slots. No write runs on a spare connection, so the gate can close it
//! at any time.

use std::task::Context;
use std::time::{Duration, Instant};

use super::RedisShell;
use super::admission::AdmissionPurpose;
use crate::base::Reason;
use crate::gate::admission::no_connection_refusal;
use crate::gate::upstream::{ConnPurpose, ConnSlot, PoolError, UpstreamConn};
use crate::protocols::redis::RedisCore;
use crate::protocols::redis::session::machine::{
    AdmissionRequest, CommandResource, NotSent, RedisSessionEnd, ServerConnKind, error_reply,
};

/// The state of a connection that has no slot among `max_connections`.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpareConnState {
    pub(crate) until: Instant,
    /// The client has failed to get a slot. The connection ends once all its commands are answered.
    is_refused: bool,
}

/// How long a client can keep a spare connection, apart from one wait for its token's admission and for a slot.
const SPARE_TIME: Duration = Duration::from_secs(5);

impl SpareConnState {
    pub(crate) fn from_now(is_refused: bool) -> SpareConnState {
        let until = Instant::now() + SPARE_TIME;
        SpareConnState { until, is_refused }
    }
}

impl RedisShell<'_> {
    /// Opens a connection to the server, if need be a spare one. A client that has no token and is not logging in
    /// (`logs_in`) waits for a slot before it gets a spare connection.
    pub(super) async fn connect_regular_or_spare(&mut self, logs_in: bool) -> Result<UpstreamConn, NotSent> {
        let RedisCore { pool, spare, .. } = self.env.core();
        let wanted = self.conn_purpose();
        let may_be_spare = self.env.rules().accepts_connection_tokens();
        let is_urgent = may_be_spare && (logs_in || self.machine.profile.is_holder);
        let connecting = async move {
            let mut connected = Err(PoolError::Full);
            for (is_tried, pool, wanted, timeout) in [
                (is_urgent, pool, wanted, Duration::ZERO),
                (is_urgent, spare, ConnPurpose::FencedWrite, Duration::ZERO),
                (true, pool, wanted, pool.upstream().connect_timeout),
                (may_be_spare, spare, ConnPurpose::FencedWrite, Duration::ZERO),
            ] {
                if is_tried && matches!(connected, Err(PoolError::Full)) {
                    connected = pool.connect(wanted, timeout).await;
                }
            }
            connected
        };
        let connected = self.while_relaying(Box::pin(connecting)).await?;
        connected.map_err(|why| error_reply(no_connection_refusal(pool, &why, false), &[]).into())
    }

    /// Which of the connections to the server the client may use.
    fn conn_purpose(&self) -> ConnPurpose {
        let profile = &self.machine.profile;
        // If only transactions have tokens, no client can present one before it has a connection.
        match !profile.is_reader() && (profile.is_holder || !self.env.rules().accepts_connection_tokens()) {
            true => ConnPurpose::FencedWrite,
            false => ConnPurpose::Other,
        }
    }

    /// Gets a slot in exchange for a spare connection. Returns whether one of the request's tokens has become its
    /// resource's highest. The tokens have to be compared again afterwards.
    pub(super) async fn acquire_slot(&mut self, request: &AdmissionRequest) -> Result<bool, NotSent> {
        // The state is taken out, so that its deadline doesn't apply: the waits below have limits of their own.
        let spare = self.server.spare.take();
        let refused = spare.filter(|spare| spare.is_refused);
        let holder = request.has_token().then_some(request);
        let placed = match holder.map_or(Ok(()), |holder| self.machine.check_tokens(&holder.resources)) {
            Err(stale) => Err(stale),
            Ok(()) if refused.is_some() => Err(self.no_slot_error(false)),
            Ok(()) => self.wait_for_slot(holder).await,
        };
        if placed.is_err() {
            self.server.spare = refused.or_else(|| Some(SpareConnState::from_now(true)));
        }
        placed
    }

    /// Waits for a slot. The tokens of a `holder` are admitted first, so that a session with stale tokens frees its slot.
    async fn wait_for_slot(&mut self, holder: Option<&AdmissionRequest>) -> Result<bool, NotSent> {
        let pool = &self.env.core().pool;
        let mut has_raised = false;
        let mut slot = None;
        if let Some(holder) = holder {
            let outcome = self
                .wait_for_admission(holder, AdmissionPurpose::FreeSlot)
                .await?;
            has_raised = outcome.ok_or(RedisSessionEnd::ClientGone)??.raised;
            slot = pool.try_take_slot(ConnPurpose::FencedWrite);
        }
        if slot.is_none() {
            let _waiting = holder.map(|_| pool.demand().announce());
            slot = self
                .while_relaying(pool.wait_for_slot(self.conn_purpose()))
                .await?;
        }
        self.take_slot(slot.ok_or_else(|| self.no_slot_error(has_raised))?);
        Ok(has_raised)
    }

    fn take_slot(&mut self, slot: ConnSlot) {
        self.server.spare = None;
        if let Some(conn) = &mut self.server.conn {
            slot.give_to(conn);
            self.machine.server.conn_kind = ServerConnKind::Open;
        }
    }

    fn no_slot_error(&self, has_raised: bool) -> NotSent {
        error_reply(
            no_connection_refusal(&self.env.core().pool, &PoolError::Full, has_raised),
            &[],
        )
        .into()
    }

    /// Gives a spare connection back: by taking a slot that is free, or by ending the session.
    #[cold]
    pub(super) fn release_spare(&mut self, spare: SpareConnState) -> Result<(), RedisSessionEnd> {
        if let Some(slot) = self.env.core().pool.try_take_slot(self.conn_purpose()) {
            self.take_slot(slot);
            return Ok(());
        }
        let is_over = spare.until <= Instant::now();
        match self.is_fully_idle() {
            true if is_over || spare.is_refused && self.machine.profile.transaction.is_none() => {
                self.env.log_close("it has found no place among max_connections");
                self.end();
                Err(RedisSessionEnd::Graceful)
            }
            false if is_over => Err(RedisSessionEnd::Lost(Reason::Overloaded)),
            true | false => Ok(()),
        }
    }

    /// Whether this idle session has to end, so that a new holder gets its slot. If not, this task is woken when the
    /// next holder needs a slot.
    #[inline]
    pub(super) fn must_free_slot(&mut self, cx: &Context<'_>) -> bool {
        let watch = &mut self.tracking.demand;
        let watch = watch.get_or_insert_with(|| self.env.core().pool.demand().watch(cx));
        watch.is_anyone_waiting() && self.is_overtaken()
    }

    /// Whether the connection has used a resource, and its present tokens are stale for all that it has used.
    #[cold]
    fn is_overtaken(&self) -> bool {
        let machine = &self.machine;
        let used = machine.used.all(&machine.profile.identity);
        let is_stale =
            |resource: &CommandResource| self.env.keeper.fences.has_seen_higher_token(&resource.as_claim());
        let is_overtaken = machine.profile.transaction.is_none()
            && !machine.server.may_send_pushes()
            && !used.is_empty()
            && used.iter().all(is_stale);
        if is_overtaken {
            let why = "its token is stale, and a newer holder needs its place among max_connections";
            self.env.log_close(why);
        }
        is_overtaken
    }
}
