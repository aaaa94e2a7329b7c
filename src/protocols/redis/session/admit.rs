//! Decides about all other commands. The server's table says which keys a command touches, and the rules say
//! which resources these are. Then the tokens are compared with the marks: at once, or after a wait in which
//! everything else goes on. In a transaction the tokens are compared as the commands come, and raise no mark
//! before `EXEC`.

use std::future::{Future, pending};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use super::background::is_built_in;
use super::client::Transaction;
use super::commands::{Decision, NotSent};
use super::pending::ReplyKind;
use super::pop::Pop;
use super::resource::{Resource, Resources, asks, error_reply};
use super::wait::WakeOn;
use super::{RULES_CHANGED, Session};
use crate::base::Reason;
use crate::decide::rules::redis::{Act, NEEDS_FENCE, Table, Touched};
use crate::decide::rules::verdict::{Claims, Fault, Objection, Verdict};
use crate::decide::rules::{Renaming, Rules, Scope, changes_locks};
use crate::gate::admission::{self, Refusal};
use crate::marks::keeper::{Flight, Refused, WaitLimit};
use crate::net::Alarm;
use crate::observe::events::Actor;
use crate::observe::paced;
use crate::protocols::redis::classify::Kind;
use crate::protocols::redis::command::{lower, may_block};
use crate::protocols::redis::control::ControlError;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::keys::Keys;
use crate::wire::resp::addresses::Listing;

/// The flight of a command that was let through, and the resources for which it was compared.
type Admitted<'a> = (Flight<'a>, Resources);

impl<'a> Session<'a> {
    /// Decides about a command of `count` words. `words` are those that have come.
    pub(super) async fn decide_by_keys(
        &mut self,
        words: &[&[u8]],
        count: usize,
        behind: &[u8],
    ) -> Result<Decision<'a>, NotSent> {
        let is_whole = words.len() == count;
        self.reach().await?;
        let mut table = self.table().await?;
        if table.find(words[0], words.get(1).copied()).is_none() {
            if !is_whole {
                return Err(NotSent::NeedsMore);
            }
            // It may be new on the server.
            table = self.ask(self.core.control.newer_table()).await?;
            self.server.table = Some(Arc::clone(&table));
        }
        let command = table.find(words[0], words.get(1).copied());
        let keys = match command.map_or(Touched::Unclear, |command| command.touched(words, count)) {
            Touched::Keys(places) => Keys::At(places),
            Touched::Later | Touched::Unclear if !is_whole => return Err(NotSent::NeedsMore),
            Touched::Later | Touched::Unclear => self.ask(self.core.control.keys(words)).await?,
        };
        let first = lower(words[0]);
        if self.profile.transaction.is_some() && command.is_none() && keys.is_empty() {
            // It could be EXEC under another name. A server that doesn't know the command refuses it too.
            self.profile.abort_transaction();
            let text = format!("ERR unknown command '{}'", first.escape_ascii());
            return Err(NotSent::Error(text.into()));
        }
        let name = command.map_or_else(
            || std::str::from_utf8(&first).unwrap_or_default(),
            |command| &command.name,
        );
        let rules = &self.gate.settings.rules;
        let Kind { write, undeclared } = Kind::of(command, &keys, rules);
        let act = Act {
            name,
            write,
            undeclared,
            identity: &self.profile.identity,
            from: self.peer.sender(),
        };
        rules.extract(&act, keys.of(words, write), &mut self.notes);
        let (claims, warnings) = (&self.notes.claims, &self.gate.decisions(None).warnings);
        let uncompared = (claims.is_uncompared() && act.identity.carries_token())
            .then(|| warnings.sample(|| rules.miss(&act, keys.of(words, write), claims)));
        self.room
            .used
            .note_all(&self.notes.claims, &self.profile.identity);
        // Nothing waits in a transaction, and the gate's own question would become a part of it.
        let may_block = self.profile.transaction.is_none()
            && command.is_some_and(|command| may_block(&command.name, command.flags.blocking, words));
        // Libraries send commands such as `INFO` when they connect, and a holder may begin with a read that isn't compared.
        if self.room.is_spare()
            && self.profile.transaction.is_none()
            && (write || may_block || !keys.is_empty() && !self.profile.is_holder)
            && matches!(self.notes.claims.verdict(), Verdict::Pass | Verdict::Observe)
        {
            self.need_place().await?;
        }
        let is_pop = may_block && is_whole && self.notes.claims.writes_without_token();
        self.pop = is_pop.then(|| Pop::of(name, words)).flatten();
        let compared = self.carry_out_verdict(name, write, behind).await;
        if let Err(not_sent) = &compared
            && Box::pin(self.pop_waits_on(not_sent)).await?
        {
            return Ok(Decision::Again);
        }
        if !matches!(compared, Err(NotSent::AwaitsAuth | NotSent::End(_))) {
            self.note_observed(name);
        }
        let (flight, resources) = compared.map_err(|not_sent| match not_sent {
            NotSent::Refused(mut error) => {
                let scope = error.rule.map(|rule| rules.former.scope(&rules.rules[rule]));
                if (error.refusal.reason, scope) == (Reason::MissingToken, Some(Scope::Transaction)) {
                    error.refusal.detail = NEEDS_FENCE.into();
                }
                let act = Act {
                    name,
                    write,
                    undeclared,
                    identity: &self.profile.identity,
                    from: self.peer.sender(),
                };
                let refused = (
                    error.refusal.reason,
                    error.rule,
                    error.refusal.resource.as_deref(),
                );
                let key = rules.refused_key(&act, keys.of(words, write), refused);
                error.for_command(name).for_key(key).into()
            }
            not_sent => not_sent,
        })?;
        if let Some(write) = uncompared {
            warnings.passed(write, self.peer.ip);
        }
        if write && self.profile.wants_fencing {
            self.report_write();
        }
        let kind = match may_block {
            true => ReplyKind::Blocking { unblocking: None },
            false => Listing::of(words).map_or(ReplyKind::Plain, ReplyKind::Listing),
        };
        self.blocks_in_module = may_block && !is_built_in(name);
        if name == "asking" {
            self.identify_before_prefix().await?;
            self.prepare_asking();
        }
        let writes_now = write && self.profile.transaction.is_none();
        self.writes_without_token = writes_now && self.notes.claims.writes_without_token();
        self.writes_by_lock = writes_now && self.profile.identity.names_a_lock();
        self.open.set_loose(may_block && self.writes_without_token);
        let may_be_ended = flight.is_fenced_write() || self.writes_without_token || self.writes_by_lock;
        if may_block && may_be_ended && self.server.state.client_id.is_none() {
            self.server.state.client_id = Some(None);
            self.send_own(ReplyKind::ClientId, &[b"CLIENT", b"ID"]);
        }
        Ok(Decision::Send(kind, flight, resources))
    }

    // ---- the tokens

    /// Carries out the verdict on the command that was judged last.
    async fn carry_out_verdict(
        &mut self,
        command: &str,
        write: bool,
        behind: &[u8],
    ) -> Result<Admitted<'a>, NotSent> {
        let claims = &self.notes.claims;
        match claims.verdict() {
            Verdict::Refuse(objection) => return Err(objected(objection, claims, command).into()),
            Verdict::Pass => self.gate.count_free(claims),
            // `note_observed` counts it.
            Verdict::Observe => {}
            Verdict::Compare => {
                let resources = Resource::all_of(claims);
                if self.profile.transaction.is_none() {
                    let time_left = self.pop.as_ref().and_then(Pop::time_left);
                    let patience = claims.drain_timeout().min(time_left.unwrap_or(Duration::MAX));
                    return self.admit(resources, write, patience, behind).await;
                }
                if let Some(refused) = self.keeper.look(&asks(&resources)) {
                    return Err(self.not_admitted(refused, &resources).into());
                }
            }
        }
        if let Some(transaction) = &mut self.profile.transaction {
            transaction.writes_by_lock |= write && self.profile.identity.names_a_lock();
            let added = transaction.add(claims, write);
            added.map_err(|objection| objected(objection, &transaction.claims, command))?;
        }
        Ok((Flight::unfenced(), Resources::new()))
    }

    /// Carries out the verdict on all commands of a transaction together.
    pub(super) async fn admit_transaction(
        &mut self,
        queued: &Transaction,
        behind: &[u8],
    ) -> Result<Admitted<'a>, NotSent> {
        // A transaction ends under the rules that it began with, and a paused client can keep it open for ever.
        if self.is_replaced() {
            let (latest, own) = (self.current_gate.get(), &self.gate.settings.rules);
            let rules = &latest.gate.settings.rules;
            let has_other_names = queued.write && rules.renaming(own) == Renaming::Renamed;
            let has_other_locks = queued.writes_by_lock && changes_locks(&**rules, own);
            if has_other_names
                || has_other_locks
                || queued.writes_without_token && rules.is_stricter_than(own)
            {
                return Err(ErrorReply::new(Reason::Draining, RULES_CHANGED).into());
            }
        }
        let (claims, write) = (&queued.claims, queued.write);
        let resources = Resource::all_of(claims);
        match claims.verdict() {
            Verdict::Pass | Verdict::Observe => {
                self.need_place().await?;
                Ok((Flight::unfenced(), resources))
            }
            Verdict::Compare => self.admit(resources, write, claims.drain_timeout(), behind).await,
            Verdict::Refuse(objection) => {
                // The older of two tokens is stale, because the client itself has presented a newer one.
                let stale = objection.claim.filter(|_| objection.fault == Fault::TwoTokens);
                let stale = stale.and_then(|index| {
                    Some(Refused::Stale {
                        index,
                        highest: claims.highest(index)?,
                    })
                });
                Err(match stale {
                    Some(refused) => self.not_admitted(refused, &resources).into(),
                    None => objected(objection, claims, "exec").into(),
                })
            }
        }
    }

    /// Compares the tokens for these resources, and waits if older writes have to settle first. `behind` are the
    /// commands that have come after this one.
    async fn admit(
        &mut self,
        resources: Resources,
        write: bool,
        drain_timeout: Duration,
        behind: &[u8],
    ) -> Result<Admitted<'a>, NotSent> {
        let (gate, keeper) = (self.gate, self.keeper);
        let (asks, mut has_raised) = (asks(&resources), self.ahead.has_present());
        if self.room.is_spare() {
            has_raised |= Box::pin(self.make_room(&resources, write, drain_timeout)).await?;
        }
        let flight = if let Some(flight) = keeper.quick(&asks, write) {
            flight.note_writes(|index| resources[index].write);
            gate.count_through(&resources, has_raised);
            flight
        } else {
            self.check_login()?;
            self.demand_check();
            let (mut alarm, stated) = (Alarm::default(), self.profile.stated());
            // There was room for it when its raise began, and what is refused as overloaded must raise nothing.
            let own_place = (has_raised && gate.wait_limit.free() == 0).then(|| WaitLimit::new(1));
            let wait_limit = own_place.as_ref().unwrap_or(&gate.wait_limit);
            let admission = keeper.admit(&asks, wait_limit, write, Actor::Client(self.peer.ip));
            let admission = admission.described(&stated, |index| resources[index].access());
            let admission = admission::wait(keeper, admission, &asks, drain_timeout, &mut alarm, pending());
            let mut admission = pin!(admission);
            // The server gets the earlier commands first, because a raise would cut them.
            while self.relay()? {}
            let outcome = match self.arrive_with_next(admission.as_mut(), &resources, behind) {
                Poll::Ready(outcome) => Some(outcome),
                Poll::Pending => {
                    let _shared = self.share_login();
                    self.drive(WakeOn::Hangup, admission).await?
                }
            };
            let Some(outcome) = outcome else {
                // This frees its `max_waiting` place. The text goes to the log only.
                let detail = "the client left while its command waited";
                return Err(ErrorReply::new(Reason::Draining, detail).into());
            };
            let admitted = outcome.map_err(|refusal| error_reply(refusal, &resources))?;
            gate.count_through(&resources, has_raised || admitted.raised);
            admitted.flight
        };
        drop(asks);
        // After the admission, so that a refused client costs no record. No raise waits for the flight meanwhile.
        if flight.is_fenced_write() && !self.record.is_done() {
            Box::pin(self.record(&resources, drain_timeout)).await?;
        }
        let settle_after = gate.listener.upstream.settle_after;
        Ok((flight.settles_after(settle_after), resources))
    }

    /// A client without the server's password must not be able to raise a mark, and so to lock others out.
    pub(super) fn check_login(&self) -> Result<(), NotSent> {
        match self.server.state.is_authenticated {
            Some(true) => Ok(()),
            Some(false) => Err(NotSent::Error("NOAUTH Authentication required.".into())),
            None => Err(NotSent::AwaitsAuth),
        }
    }

    pub(super) fn not_admitted(&self, refused: Refused, resources: &[Resource]) -> ErrorReply {
        let asks = asks(resources);
        error_reply(Refusal::refused(refused, &asks, self.keeper), resources)
    }

    /// Counts and logs the decisions of rules that only observe.
    pub(super) fn note_observed(&self, command: &str) {
        let (gate, claims) = (self.gate, &self.notes.claims);
        for observer in claims.observers() {
            let rule = Some(observer.rule);
            if let Some(refusal) = admission::observe(self.keeper, claims, observer, gate.decisions(rule)) {
                let error = ErrorReply::by(rule, refusal).for_command(command);
                gate.tell(&error, true, self.peer, &self.profile.stated(), self.keeper);
            }
        }
    }

    // ---- the server

    /// Opens the connection that belongs to this client, unless it is open.
    pub(super) async fn reach(&mut self) -> Result<(), NotSent> {
        self.reach_for(false).await
    }

    /// The same. `logs_in`: the command gives a password or a name, so a token may follow.
    pub(super) async fn reach_for(&mut self, logs_in: bool) -> Result<(), NotSent> {
        if !self.server.is_connected() {
            let conn = self.connect(logs_in).await?;
            self.server.connect(conn);
            // The table is read at once, so that the first write does not have to wait for it. If this fails,
            // each command that needs the table asks again.
            match self.table().await {
                Err(NotSent::End(end)) => return Err(end.into()),
                Err(_) => return Ok(()),
                Ok(_) => {}
            }
        }
        if !logs_in && self.is_unknown_holder() {
            self.identify().await?;
        }
        Ok(())
    }

    /// The server's command table. It is read once for each connection.
    pub(super) async fn table(&mut self) -> Result<Arc<Table>, NotSent> {
        if let Some(table) = &self.server.table {
            return Ok(Arc::clone(table));
        }
        let table = self.ask(self.core.control.table()).await?;
        self.server.table = Some(Arc::clone(&table));
        Ok(table)
    }

    /// Waits for an answer on the control connection. Everything else goes on meanwhile.
    async fn ask<T>(
        &mut self,
        question: impl Future<Output = Result<T, ControlError>>,
    ) -> Result<T, NotSent> {
        self.meanwhile(question).await?.map_err(|error| {
            let listener = &*self.gate.listener.name;
            paced!(warn, listener, %error, "the backend can't be asked about its commands");
            ErrorReply::new(Reason::UpstreamUnreachable, error.to_string()).into()
        })
    }
}

/// The error for a command to which the rules object.
fn objected(objection: Objection, claims: &Claims, command: &str) -> ErrorReply {
    let mut refusal = Refusal::objected(objection, claims);
    if refusal.resource.is_none() {
        refusal.detail = format!("{}: {}", command.escape_debug(), refusal.detail);
    }
    ErrorReply::by(objection.rule, refusal)
}
