//! A faster way for nearly every command. Here nothing is awaited or refused, and the server is not asked for keys.
//! Anything unusual is left untouched for `commands.rs`, which would decide the same about the usual commands.

use std::iter;
use std::ops::Range;

use super::access::is_stranger;
use super::admit::Request;
use super::client::{Profile, Words};
use super::env::Env;
use super::judge::Judge;
use super::pending::{PendingReplies, ReplyKind};
use super::relay::Relay;
use super::resource::Resource;
use super::used::Used;
use crate::decide::rules::redis::{Act, Key, Notes, Precedent, Table, Touched, Usual};
use crate::decide::rules::verdict::{Claims, Merged, Verdict};
use crate::gate::admission::{self, open::observe_open};
use crate::marks::keeper::Flight;
use crate::observe::Decision;
use crate::protocols::redis::classify::Kind;
use crate::protocols::redis::command::{ConnectionCommand, may_block};
use crate::protocols::redis::keys::Keys;
use crate::wire::resp::Read;

/// Takes usual commands. It must not outlive any other command or reply, because that may change the tokens.
#[derive(Default)]
pub(super) struct FastPath {
    /// For a key that is read, and for one that is written.
    precedents: [Option<Precedent>; 2],
}

/// The usual commands that have come together. The caller of each method has to put the request of an admitted command
/// at `place` among those for the server. With `IS_LONG`, the pipeline is long enough for runs.
struct Batch<'b, 'a, const IS_LONG: bool> {
    env: &'b Env<'a>,
    profile: &'b Profile,
    pending: &'b mut PendingReplies<'a>,
    used: &'b mut Used,
    /// See [`Relay::write_limit`]. It is 0 until the session is recorded.
    write_limit: u64,
    /// The rule of the last commands with one claim, and whether they had a token.
    last: (usize, bool),
    /// How many of them are not counted yet.
    uncounted: u64,
    /// The flight of the last command of this batch, if the next one may share it.
    shared: Option<Shared>,
}

/// A flight that the commands of a run can share.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shared {
    /// They need no token.
    Free,
    /// Each was admitted by itself, and can't become stale.
    Read,
    /// They have the same claim, and no other one.
    Write,
}

impl FastPath {
    /// Queues the next usual commands. False: there was none, and nothing has changed.
    #[inline]
    pub(super) fn take(&mut self, relay: &mut Relay<'_>, judge: &mut Judge) -> bool {
        let took = !relay.pending.takes_runs() && self.take_batch::<false>(relay, judge);
        relay.pending.takes_runs() && self.take_batch::<true>(relay, judge) || took
    }

    /// There are two copies of this, so that a short pipeline pays nothing for the runs.
    #[inline(never)]
    fn take_batch<const IS_LONG: bool>(&mut self, relay: &mut Relay<'_>, judge: &mut Judge) -> bool {
        let (env, server, profile) = (&relay.env, &relay.server, &relay.profile);
        let is_usual = server.is_connected()
            && !(server.state.is_monitor || server.state.is_replica || server.is_spare())
            && !(is_stranger(relay) || profile.is_reader())
            && profile.transaction.is_none()
            && profile.wants_all_replies()
            && judge.ahead.is_empty()
            && !judge.record.is_unknown_holder(relay);
        let Some(table) = server.table.as_deref().filter(|_| is_usual) else {
            return false;
        };
        let mut batch = Batch::<IS_LONG> {
            env,
            profile,
            write_limit: if judge.record.is_done() {
                relay.write_limit()
            } else {
                0
            },
            pending: &mut relay.pending,
            used: &mut judge.used,
            last: (0, true),
            uncounted: 0,
            shared: None,
        };
        let (input, parser) = relay.client.input.in_place();
        let bytes = input.filled();
        let (begins, room) = (server.end(), server.room().min(bytes.len()));
        let (notes, mut at) = (&mut judge.notes, 0);
        // A pipeline mostly repeats one command.
        let mut found = (&b""[..], None);
        let mut find = |name| {
            if found.0 != name {
                found = (name, table.find(name, None));
            }
            found.1
        };
        while at < room && batch.has_room() {
            let rest = &bytes[at..];
            let place = |len: usize| begins + at as u64..begins + (at + len) as u64;
            let taken = if let Some((len, [first, second])) = parser.glance(rest)
                && let Some(command) = find(first)
                && let Some(usual @ Usual { key: 1, .. }) = command.usual
            {
                let key = Key {
                    name: second,
                    write: usual.write && usual.changes,
                };
                let act = env.act(&command.name, Kind::with_keys(usual.write), &profile.identity);
                let precedent = &mut self.precedents[usize::from(usual.write)];
                (len, batch.judge_key(&act, key, precedent, notes, place(len)))
            } else if let Ok(Read::Command(len)) = parser.read(rest)
                && !parser.is_line()
            {
                let words = parser.words(rest).collect();
                (len, batch.judge_words(table, &words, notes, place(len)))
            } else {
                break;
            };
            let (len, Some(())) = taken else { break };
            at += len;
        }
        batch.count();
        if at > 0 {
            relay.server.queue_from(input, at);
        }
        at > 0
    }
}

impl<const IS_LONG: bool> Batch<'_, '_, IS_LONG> {
    /// The caller of [`FastPath::take`] has seen that there is room for a short pipeline.
    #[inline(always)]
    fn has_room(&self) -> bool {
        !if IS_LONG {
            self.pending.is_full()
        } else {
            self.pending.takes_runs()
        }
    }

    /// Admits a command with one key.
    #[inline(always)]
    fn judge_key(
        &mut self,
        act: &Act<'_>,
        key: Key<'_>,
        precedent: &mut Option<Precedent>,
        notes: &mut Notes,
        place: Range<u64>,
    ) -> Option<()> {
        let rules = self.env.rules();
        if let Some(precedent) = precedent
            && let Some(claim) = rules.claim_like(precedent, act, key, notes)
        {
            return self.admit_one(claim, act.write, place);
        }
        rules.extract(act, iter::once(key), notes);
        self.carry_out(&notes.claims, act.write, place)?;
        if self.env.counts(&notes.claims, act.write) {
            self.env.count_forwarded(act, iter::once(key), &notes.claims);
        }
        // A command with a precedent is not checked against the limit.
        if !act.write || self.write_limit == u64::MAX {
            *precedent = rules.precedent(act, &notes.claims);
        }
        Some(())
    }

    /// Admits any command whose keys the table tells, unless it blocks or changes the connection.
    #[inline(never)]
    fn judge_words(
        &mut self,
        table: &Table,
        words: &Words<'_>,
        notes: &mut Notes,
        place: Range<u64>,
    ) -> Option<()> {
        let command = table.find(words[0], words.get(1).copied())?;
        if ConnectionCommand::read(words).is_some() || may_block(&command.name, command.flags.blocking, words)
        {
            return None;
        }
        let keys = match command.touched(words, words.len()) {
            Touched::Keys(keys) if !keys.is_empty() => Keys::At(keys),
            Touched::Keys(_) | Touched::Unclear | Touched::Later => return None,
        };
        let (env, write) = (self.env, command.writes());
        let act = env.act(&command.name, Kind::with_keys(write), &self.profile.identity);
        env.rules().extract(&act, keys.of(words, write), notes);
        self.carry_out(&notes.claims, write, place)?;
        if env.counts(&notes.claims, write) {
            env.count_forwarded(&act, keys.of(words, write), &notes.claims);
        }
        Some(())
    }

    fn carry_out(&mut self, claims: &Claims, write: bool, place: Range<u64>) -> Option<()> {
        let (env, gate, identity) = (self.env, self.env.gate, &self.profile.identity);
        if claims.is_uncompared() && identity.carries_token() {
            let warnings = &gate.decisions(None).warnings;
            if claims.verdict() != Verdict::Pass || self.profile.wants_fencing || warnings.wants_sample() {
                return None;
            }
            warnings.count_uncompared();
        }
        match claims.verdict() {
            Verdict::Pass if self.profile.wants_fencing && claims.is_exempt() => return None,
            Verdict::Pass => {
                gate.count_free(claims);
                if self.may_share(Shared::Free) {
                    self.pending.extend_last(len_of(&place));
                } else {
                    self.pending.push(ReplyKind::Plain, Flight::unfenced(), place);
                    self.shared = Some(Shared::Free);
                }
            }
            Verdict::Observe => self.observe(claims, write, place)?,
            Verdict::Refuse(_) => return None,
            Verdict::Compare if claims.is_observed() || write && place.end > self.write_limit => return None,
            Verdict::Compare if claims.all().len() == 1 => self.admit_one(claims.get(0)?, write, place)?,
            Verdict::Compare => {
                self.used.note_all(claims, identity);
                let request = Request::of(claims, write);
                let flight = request
                    .at_once(env)?
                    .settles_after(gate.listener.upstream.settle_after);
                gate.count_through(&request.resources, false);
                self.pending.push(ReplyKind::Plain, flight, place).resources = request.resources;
                self.shared = None;
            }
        }
        Some(())
    }

    /// Lets an observed command through, unless enforcing would refuse it: that has to be logged.
    #[inline(never)]
    fn observe(&mut self, claims: &Claims, write: bool, place: Range<u64>) -> Option<()> {
        let Env { gate, keeper, .. } = *self.env;
        let rule = claims.observers().next()?.rule;
        if self.profile.wants_fencing || !observe_open(keeper, claims, gate.decisions(rule)) {
            return None;
        }
        self.used.note_all(claims, &self.profile.identity);
        gate.traffic.note_resources(claims);
        self.pending
            .push(ReplyKind::Plain, Flight::unfenced(), place)
            .is_timed = write;
        self.shared = None;
        Some(())
    }

    /// Admits a command with one claim.
    #[inline(always)]
    fn admit_one(&mut self, claim: Merged<'_>, write: bool, place: Range<u64>) -> Option<()> {
        // In a pipeline the command before often has the same resource.
        let last = self.pending.last().map(|last| &last.resources[..]);
        let is_alike = matches!(last, Some([one]) if one.is(&claim));
        if !is_alike {
            self.used.note(&claim, &self.profile.identity);
        }
        let shared = if write { Shared::Write } else { Shared::Read };
        let counted = (claim.rule, claim.token.is_some());
        if self.may_share(shared) && (is_alike || !write) {
            // A write is compared when its run is sent.
            let keeper = self.env.keeper;
            (write || admission::at_once_into(&mut Flight::unfenced(), keeper, claim, false, None))
                .then_some(())?;
            self.pending.extend_last(len_of(&place));
        } else {
            self.push_one(&claim, write, is_alike, place)?;
            self.shared = Some(shared);
        }
        if self.last != counted {
            self.count();
            self.last = counted;
        }
        self.uncounted += 1;
        Some(())
    }

    #[inline(always)]
    fn may_share(&self, flight: Shared) -> bool {
        IS_LONG && self.shared == Some(flight)
    }

    /// Gives a command with one claim a flight of its own.
    #[inline(always)]
    fn push_one(&mut self, claim: &Merged<'_>, write: bool, is_alike: bool, place: Range<u64>) -> Option<()> {
        let env = self.env;
        let reply = self.pending.push_if(
            place,
            #[inline(always)]
            |flight, before| {
                flight.set_settle_after(env.gate.listener.upstream.settle_after);
                admission::at_once_into(flight, env.keeper, *claim, write, before.filter(|_| is_alike))
            },
        )?;
        // A read that was admitted can't be refused later, so its resource is not needed any more.
        if write {
            Resource::put(claim, &mut reply.resources);
        }
        Some(())
    }

    fn count(&mut self) {
        let decisions = |rule| self.env.gate.decisions(Some(rule));
        match (std::mem::take(&mut self.uncounted), self.last) {
            (0, _) => {}
            (n, (rule, true)) => decisions(rule).count_many(Decision::Admitted, n),
            (n, (rule, false)) => decisions(rule).count_many_unfenced(n),
        }
    }
}

/// The input holds far less than 4 GiB.
fn len_of(place: &Range<u64>) -> u32 {
    (place.end - place.start) as u32
}
