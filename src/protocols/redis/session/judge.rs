//! Decides about data commands. The server's table says which keys a command touches, and the rules say
//! which resources these are. Then the tokens are compared with the marks: at once, or after a wait in which
//! everything else goes on. In a transaction the tokens are compared as the commands come, and raise no mark
//! before `EXEC`.

use std::time::Duration;

use super::access::only_reads;
use super::admit::{Occasion, Request};
use super::ahead::RaisedAhead;
use super::backend::{find_keys, reach};
use super::client::{ReceivedCommand, Transaction};
use super::decision::{Decided, Decision, NotSent};
use super::env::Env;
use super::fence::NOT_ENFORCED;
use super::holder::TrackedHolder;
use super::last::{Pop, is_built_in};
use super::login::check_login;
use super::pending::ReplyKind;
use super::record::Record;
use super::relay::{Relay, WakeOn};
use super::report::report_write;
use super::resource::Resources;
use super::room::{make_room, need_place};
use super::used::Used;
use super::{End, RULES_CHANGED};
use crate::base::Reason;
use crate::base::pause::Pause;
use crate::decide::rules::Scope;
use crate::decide::rules::redis::{Act, Key, NEEDS_FENCE, Notes};
use crate::decide::rules::verdict::{Claims, Fault, Objection, Verdict};
use crate::gate::admission::{self, Refusal};
use crate::marks::keeper::{Flight, Refused};
use crate::protocols::redis::classify::{Kind, only_shows};
use crate::protocols::redis::command::{lower, may_block};
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::keys::Keys;
use crate::wire::resp::addresses::Listing;

/// Decides about the commands of one connection that may touch data.
#[derive(Default)]
pub(super) struct Judge {
    /// What the rules have said about the command that was judged last.
    pub notes: Notes,
    pub record: Record,
    pub ahead: RaisedAhead,
    pub used: Used,
    pub holder: TrackedHolder,
}

/// The flight of a command that was let through, and the resources for which it was compared.
type Admitted<'a> = (Flight<'a>, Resources);

impl Judge {
    /// Decides about a command. `words` are those that have come.
    pub(super) async fn decide<'a>(
        &mut self,
        relay: &mut Relay<'a>,
        words: &[&[u8]],
        received: &ReceivedCommand,
    ) -> Decided<'a> {
        let (count, behind) = (received.count(), received.behind());
        let is_whole = words.len() == count;
        reach(relay, &mut self.record, false).await?;
        let (table, keys) = find_keys(relay, words, received).await?;
        let command = table.find(words[0], words.get(1).copied());
        let first = lower(words[0]);
        if relay.profile.transaction.is_some() && command.is_none() && keys.is_empty() {
            // It could be EXEC under another name. A server that doesn't know the command refuses it too.
            relay.profile.abort_transaction();
            let text = format!("ERR unknown command '{}'", first.escape_ascii());
            return Err(NotSent::Error(text.into()));
        }
        let own_name = || str::from_utf8(&first).unwrap_or_default();
        let name = command.map_or_else(own_name, |command| &command.name);
        let rules = relay.env.rules();
        let kind @ Kind { write, .. } = Kind::of(command, &keys, rules);
        let act = relay.env.act(name, kind, &relay.profile.identity);
        rules.extract(&act, keys.of(words, write), &mut self.notes);
        if matches!(keys, Keys::Withheld) {
            rules.miss_keys(&act, &mut self.notes);
        }
        if relay.profile.is_reader() {
            if write || !command.is_some_and(only_shows) {
                return Err(only_reads(name.as_bytes()));
            }
            self.notes.claims.forget_tokens();
        }
        let writes_now = write && relay.profile.transaction.is_none();
        if writes_now
            && relay.is_too_far_ahead(received.len)
            && self.notes.claims.verdict() == Verdict::Compare
        {
            return Err(NotSent::AwaitsReplies);
        }
        let (claims, warnings) = (&self.notes.claims, &relay.env.gate.decisions(None).warnings);
        let uncompared = (claims.is_uncompared() && act.identity.carries_token())
            .then(|| warnings.sample(|| rules.miss(&act, keys.of(words, write), claims)));
        self.used.note_all(&self.notes.claims, &relay.profile.identity);
        let mut may_block =
            command.is_some_and(|command| may_block(&command.name, command.flags.blocking, words));
        // Nothing waits in a transaction, and the gate's own question would become a part of it.
        if let Some(transaction) = &mut relay.profile.transaction {
            transaction.may_block |= std::mem::take(&mut may_block);
        }
        // Libraries send commands such as `INFO` when they connect, and a holder may begin with a read that isn't compared.
        if relay.server.is_spare()
            && relay.profile.transaction.is_none()
            && (write || may_block || !keys.is_empty() && !relay.profile.is_holder)
            && matches!(self.notes.claims.verdict(), Verdict::Pass | Verdict::Observe)
        {
            need_place(relay).await?;
        }
        relay.last.pop = (may_block && is_whole)
            .then(|| self.copy_of_pop(name, words))
            .flatten();
        let compared = self.carry_out_verdict(relay, name, write, behind).await;
        if let Err(not_sent) = &compared
            && Box::pin(pop_waits_on(relay, not_sent)).await?
        {
            return Ok(Decision::Again);
        }
        relay.last.retries = None;
        let is_counted = relay.env.counts(&self.notes.claims, write);
        if is_counted && !matches!(compared, Err(NotSent::AwaitsReplies | NotSent::End(_))) {
            let act = relay.env.act(name, kind, &relay.profile.identity);
            if !self.note_observed(relay, &act, keys.of(words, write)) && compared.is_ok() {
                relay
                    .env
                    .count_forwarded(&act, keys.of(words, write), &self.notes.claims);
            }
        }
        relay.last.is_timed |=
            is_counted && write && compared.is_ok() && !may_block && !self.notes.claims.is_exempt();
        let (flight, resources) = compared.map_err(|not_sent| match not_sent {
            NotSent::Refused(mut error) => {
                let scope = error.rule.map(|rule| rules.former.scope(&rules.rules[rule]));
                if (error.refusal.reason, scope) == (Reason::MissingToken, Some(Scope::Transaction)) {
                    error.refusal.detail = NEEDS_FENCE.into();
                }
                let act = relay.env.act(name, kind, &relay.profile.identity);
                let Refusal { reason, resource, .. } = &error.refusal;
                let refused = (*reason, error.rule, resource.as_deref());
                let key = rules.refused_key(&act, keys.of(words, write), refused);
                error.has_undeclared_keys = act.undeclared;
                error.for_command(name).for_key(key).into()
            }
            not_sent => not_sent,
        })?;
        if let Some(write) = uncompared {
            warnings.passed(write, relay.env.peer.ip);
        }
        if relay.profile.wants_fencing && (write || self.notes.claims.is_exempt()) {
            report_write(relay, &self.notes.claims);
        }
        let kind = match may_block {
            true => ReplyKind::Blocking { unblocking: None },
            false => Listing::of(words).map_or(ReplyKind::Plain, ReplyKind::Listing),
        };
        relay.last.blocks_in_module = may_block && !is_built_in(name);
        if name == "asking" {
            self.record.identify_before_prefix(relay).await?;
            // It counts for the server's next command, which must not be one of the gate's own.
            ask_for_client_id(relay);
            relay.server.state.asking_at = Some(relay.server.end());
        }
        relay.last.writes_without_token = writes_now && self.notes.claims.writes_without_token();
        relay.last.writes_by_lock = writes_now && relay.profile.identity.names_a_lock();
        relay.open.set_loose(may_block && relay.last.writes_without_token);
        let may_be_ended =
            flight.is_fenced_write() || relay.last.writes_without_token || relay.last.writes_by_lock;
        let ends_in_a_stop = write && relay.env.disconnects_in_outages();
        if may_block && (may_be_ended || ends_in_a_stop) {
            ask_for_client_id(relay);
        }
        Ok(Decision::Send(kind, flight, resources))
    }

    /// Carries out the verdict on the command that was judged last.
    async fn carry_out_verdict<'a>(
        &mut self,
        relay: &mut Relay<'a>,
        command: &str,
        write: bool,
        behind: &[u8],
    ) -> Result<Admitted<'a>, NotSent> {
        let (claims, mut resources) = (&self.notes.claims, Resources::new());
        match claims.verdict() {
            Verdict::Refuse(objection) => return Err(objected(objection, claims, command).into()),
            Verdict::Pass => relay.env.gate.count_free(claims),
            // `note_observed` counts it.
            Verdict::Observe => {}
            Verdict::Compare => {
                let mut request = Request::of(claims, write);
                if relay.profile.transaction.is_none() {
                    let time_left = relay.last.pop_without_token().and_then(Pop::time_left);
                    request.patience = request.patience.min(time_left.unwrap_or(Duration::MAX));
                    return self.admit(relay, request, behind).await;
                }
                request.look(relay.env.keeper)?;
                if write && relay.server.is_holding() {
                    resources = request.resources;
                }
            }
        }
        if let Some(transaction) = &mut relay.profile.transaction {
            if transaction.needs_enforcing && claims.is_observed() {
                return Err(ErrorReply::new(Reason::NotAllowed, NOT_ENFORCED).into());
            }
            transaction.writes_by_lock |= write && relay.profile.identity.names_a_lock();
            let added = transaction.add(claims, write);
            added.map_err(|objection| objected(objection, &transaction.claims, command))?;
        }
        Ok((Flight::unfenced(), resources))
    }

    fn copy_of_pop(&self, name: &str, words: &[&[u8]]) -> Option<Pop> {
        Pop::of(name, words, !self.notes.claims.writes_without_token())
    }

    /// Carries out the verdict on all commands of a transaction together.
    pub(super) async fn admit_transaction<'a>(
        &mut self,
        relay: &mut Relay<'a>,
        queued: &Transaction,
        behind: &[u8],
    ) -> Result<Admitted<'a>, NotSent> {
        // A transaction ends under the rules that it began with, and a paused client can keep it open for ever.
        if relay.is_replaced() {
            let (env, latest) = (relay.env, relay.env.current_gate.get());
            if queued.write && (env.is_renamed() || !latest.gate.takes_session_of(env.gate, env.peer.ip))
                || env.overrules(queued.writes_without_token, queued.writes_by_lock)
            {
                return Err(ErrorReply::new(Reason::Draining, RULES_CHANGED).into());
            }
        }
        let (claims, request) = (&queued.claims, Request::of(&queued.claims, queued.write));
        match claims.verdict() {
            Verdict::Pass | Verdict::Observe => {
                need_place(relay).await?;
                Ok((Flight::unfenced(), request.resources))
            }
            Verdict::Compare => self.admit(relay, request, behind).await,
            Verdict::Refuse(objection) => {
                // The older of two tokens is stale, because the client itself has presented a newer one.
                let older = objection.claim.filter(|_| objection.fault == Fault::TwoTokens);
                let Some((index, Some(highest))) = older.map(|index| (index, claims.highest(index))) else {
                    return Err(objected(objection, claims, "exec").into());
                };
                Err(request.refused(Refused::Stale { index, highest }, relay.env.keeper))
            }
        }
    }

    /// Counts and logs the decisions of rules that only observe. Returns whether one of them would refuse the command.
    fn note_observed<'k>(
        &self,
        relay: &Relay<'_>,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>> + Clone,
    ) -> bool {
        let (Env { gate, keeper, .. }, claims) = (relay.env, &self.notes.claims);
        gate.traffic.note_resources(claims);
        let mut would_refuse = false;
        for observer in claims.observers() {
            let Some(refusal) = admission::observe(keeper, claims, observer, gate.decisions(observer.rule))
            else {
                continue;
            };
            let mut error = ErrorReply::by(observer.rule, refusal).for_command(act.name);
            error.write = act.write;
            error.has_undeclared_keys = act.undeclared;
            if error.refusal.resource.is_none() {
                let refused = (error.refusal.reason, observer.rule, None);
                error = error.for_key(relay.env.rules().refused_key(act, keys.clone(), refused));
            }
            relay.env.tell(&error, true, &relay.profile);
            would_refuse = true;
        }
        would_refuse
    }

    /// Gets all that a request needs before it is sent: a place among `max_connections`, a flight, and the record.
    async fn admit<'a>(
        &mut self,
        relay: &mut Relay<'a>,
        request: Request,
        behind: &[u8],
    ) -> Result<Admitted<'a>, NotSent> {
        let (gate, ahead) = (relay.env.gate, &mut self.ahead);
        let mut has_raised = ahead.has_present() | make_room(relay, Some(&request)).await?;
        let flight = if let Some(flight) = request.at_once(&relay.env) {
            flight
        } else {
            check_login(relay)?;
            // The text goes to the log only.
            let left = || ErrorReply::new(Reason::Draining, "the client left while its command waited");
            let needs_record = request.write && !self.record.is_done();
            let mut record = |relay: &Relay<'_>| self.record.begin(relay);
            let turn = Occasion::Turn {
                ahead,
                record: if needs_record { Some(&mut record) } else { None },
                behind,
                has_raised,
            };
            let admitted = Box::pin(request.wait(relay, turn)).await?.ok_or_else(left)??;
            has_raised |= admitted.raised;
            admitted.flight
        };
        // A join that was begun ahead may have ended only now.
        gate.count_through(&request.resources, has_raised || self.ahead.has_present());
        // A client that is refused at once costs no record. No raise waits for the flight meanwhile.
        if flight.is_fenced_write() && !self.record.is_done() {
            Box::pin(self.record.write(relay, &request)).await?;
        }
        let settle_after = gate.listener.upstream.settle_after;
        Ok((flight.settles_after(settle_after), request.resources))
    }
}

/// The gate needs the connection's number to end a blocking command.
fn ask_for_client_id(relay: &mut Relay<'_>) {
    if relay.profile.transaction.is_none() && relay.server.state.client_id.is_none() {
        relay.server.state.client_id = Some(None);
        relay.send_own(ReplyKind::ClientId, &[b"CLIENT", b"ID"]);
    }
}

/// Whether the present command is a pop that tries again after this outcome of its admission.
async fn pop_waits_on(relay: &mut Relay<'_>, not_sent: &NotSent) -> Result<bool, End> {
    let is_temporary = matches!(not_sent, NotSent::Refused(error)
            if matches!(error.refusal.reason, Reason::Draining | Reason::StoreUnavailable | Reason::Overloaded));
    if !is_temporary || relay.last.pop_without_token().is_none() || relay.is_ending || relay.server.is_spare()
    {
        return Ok(false);
    }
    let retries = relay
        .last
        .retries
        .get_or_insert_with(|| Box::new(Pause::new(RETRY_MIN, RETRY_MAX)));
    let time_left = relay.last.pop.as_ref().and_then(Pop::time_left);
    let pause = retries.next().min(time_left.unwrap_or(Duration::MAX));
    let slept = relay.drive(WakeOn::Hangup, tokio::time::sleep(pause));
    Ok(slept.await?.is_some())
}

/// The error for a command to which the rules object.
fn objected(objection: Objection, claims: &Claims, command: &str) -> ErrorReply {
    let mut refusal = Refusal::objected(objection, claims);
    if refusal.resource.is_none() {
        refusal.detail = format!("{}: {}", command.escape_debug(), refusal.detail);
    }
    ErrorReply::by(objection.rule, refusal)
}

/// Some refusals come without a wait.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_millis(800);
