//! A faster way for nearly every command and its reply. Here nothing is awaited or refused, and the server is
//! not asked for keys.
//!
//! Anything unusual is left untouched for `commands.rs` and `replies.rs`. Both ways decide the same, because
//! they use the same calls. This one is faster because it has no state to keep while it waits.

use std::iter;
use std::ops::Range;
use std::time::Instant;

use smallvec::{SmallVec, smallvec};

use super::Session;
use super::client::Words;
use super::pending::ReplyKind;
use super::resource::{Resource, asks};
use crate::decide::rules::redis::{Access, Act, Command, Key, Touched, Usual};
use crate::decide::rules::verdict::Verdict;
use crate::gate::admission::ask;
use crate::marks::keeper::Flight;
use crate::protocols::redis::command::{ConnectionCommand, may_block};

/// Which words are keys, and how each is used.
type Keys = SmallVec<[(usize, Access); 4]>;

impl Session<'_> {
    /// Sends the next usual commands. False: there was none, and nothing has changed.
    pub(super) fn take_usual_commands(&mut self) -> bool {
        let is_usual = self.server.is_connected()
            && !self.server.state.is_monitor
            && !self.server.state.is_replica
            && self.profile.transaction.is_none()
            && self.profile.wants_all_replies()
            && self.ahead.is_empty()
            && !self.is_unknown_holder()
            && !self.room.is_spare();
        if !is_usual {
            return false;
        }
        let (begins, room) = (
            self.server.end(),
            self.server.room().min(self.client.input.bytes().len()),
        );
        let mut at = 0;
        while at < room
            && !self.pending.is_full()
            && let Some(len) = self.client.input.read_at(at)
            && self.admit_usual(at, begins + at as u64..begins + (at + len) as u64)
        {
            at += len;
        }
        if at == 0 {
            return false;
        }
        let bytes = &self.client.input.bytes()[..at];
        self.server.queue(|out| out.extend_from_slice(bytes));
        self.client.input.consume(at);
        true
    }

    /// Lets the command through that was read last, if that is possible at once. It stands at `at` in the
    /// input. Its reply is pending then, and the caller has to put its request at this `place` among those
    /// for the server.
    fn admit_usual(&mut self, at: usize, place: Range<u64>) -> bool {
        let gate = self.gate;
        let rules = &gate.settings.rules;
        let input = &self.client.input;
        let word = |index: usize| input.word(at, index);
        let table = self.server.table.as_ref().zip(word(0));
        let Some(command) = table.and_then(|(table, first)| table.find(first, word(1))) else {
            return false;
        };
        let act = |write: bool| Act {
            name: &command.name,
            write,
            undeclared: false,
            identity: &self.profile.identity,
            from: self.peer.sender(),
        };
        let write = match command.usual {
            Some(usual) => {
                let Some(name) = word(usual.key) else {
                    return false;
                };
                debug_assert!(is_usual(command, usual, &input.words(at)), "{command:?}");
                let key = Key {
                    name,
                    write: usual.write && usual.changes,
                };
                rules.extract(&act(usual.write), iter::once(key), &mut self.notes);
                usual.write
            }
            None => {
                let Some(keys) = keys_of(command, &input.words(at)) else {
                    return false;
                };
                let write = command.writes();
                let keys = keys.iter().map(|(at, access)| Key {
                    name: word(*at).expect("a key is one of the words"),
                    write: write && *access == Access::Write,
                });
                rules.extract(&act(write), keys, &mut self.notes);
                write
            }
        };
        let claims = &self.notes.claims;
        if claims.is_uncompared() && self.profile.identity.carries_token() {
            let warnings = &gate.decisions(None).warnings;
            if claims.verdict() != Verdict::Pass || self.profile.wants_fencing || warnings.wants_sample() {
                return false;
            }
            warnings.count_uncompared();
        }
        match claims.verdict() {
            Verdict::Pass => {
                gate.count_free(claims);
                self.pending
                    .push(gate, ReplyKind::Plain, Flight::unfenced(), place);
                true
            }
            // Refusals have to be logged, also those of a rule that only observes.
            Verdict::Refuse(_) | Verdict::Observe => false,
            Verdict::Compare if claims.is_observed() || write && !self.record.is_done() => false,
            Verdict::Compare if claims.all().len() == 1 => self.admit_one(place, write),
            Verdict::Compare => self.admit_several(place, write),
        }
    }

    /// Lets a command through that has one claim.
    fn admit_one(&mut self, place: Range<u64>, write: bool) -> bool {
        let (gate, keeper) = (self.gate, self.keeper);
        let Some(claim) = self.notes.claims.get(0) else {
            return false;
        };
        // In a pipeline the command before often has the same resource.
        let before = self
            .pending
            .last()
            .filter(|before| matches!(&before.resources[..], [resource] if resource.is(&claim)))
            .map(|before| &before.request.flight);
        if before.is_none() {
            self.room.used.note(&claim, &self.profile.identity);
        }
        let Some(flight) = keeper.quick_one(&ask(claim), write, before) else {
            return false;
        };
        flight.note_writes(|_| claim.write);
        match (claim.token, &mut self.admitted) {
            (Some(_), (rule, n)) if *rule == claim.rule => *n += 1,
            (Some(_), admitted) => {
                let (rule, n) = std::mem::replace(admitted, (claim.rule, 1));
                gate.count_admitted(rule, n);
            }
            (None, _) => gate.decisions(Some(claim.rule)).count_free(true),
        }
        let flight = flight.settles_after(gate.listener.upstream.settle_after);
        let reply = self.pending.push(gate, ReplyKind::Plain, flight, place);
        // A read that was admitted can't be refused later, so its resource is not needed any more.
        if write {
            reply.resources.push(Resource::of(&claim));
        }
        true
    }

    /// Counts the commands that [`Session::admit_one`] has admitted and not counted yet.
    pub(super) fn count_admitted(&mut self) {
        let (rule, n) = std::mem::take(&mut self.admitted);
        self.gate.count_admitted(rule, n);
    }

    /// Lets a command through that has several claims.
    fn admit_several(&mut self, place: Range<u64>, write: bool) -> bool {
        let gate = self.gate;
        let resources = Resource::all_of(&self.notes.claims);
        self.room
            .used
            .note_all(&self.notes.claims, &self.profile.identity);
        let Some(flight) = self.keeper.quick(&asks(&resources), write) else {
            return false;
        };
        flight.note_writes(|index| resources[index].write);
        gate.count_through(&resources, false);
        let flight = flight.settles_after(gate.listener.upstream.settle_after);
        self.pending.push(gate, ReplyKind::Plain, flight, place).resources = resources;
        true
    }

    /// Settles short replies that have come whole. False: there was none, and nothing has changed.
    pub(super) fn settle_short_replies(&mut self) -> bool {
        let Some(bytes) = self
            .server
            .plain_replies()
            .filter(|bytes| !bytes.is_empty() && !self.client.is_gone)
        else {
            return false;
        };
        let heard_at = self.server.heard_at.unwrap_or_else(Instant::now);
        let took = |sent, writes| {
            let took = heard_at.saturating_duration_since(sent);
            self.gate.metrics.upstream_seconds.observe_many(took, writes);
        };
        let (len, fine) = self.pending.settle_short(bytes, self.server.sent(), took);
        if len == 0 {
            return false;
        }
        self.client.reply(&bytes[..len]);
        self.server.consume(len);
        if fine {
            self.server.state.is_authenticated = Some(true);
        }
        self.give_own_answers();
        true
    }
}

/// The keys of a command; `None` if it is not a usual one.
fn keys_of(command: &Command, words: &Words<'_>) -> Option<Keys> {
    if ConnectionCommand::read(words).is_some() || may_block(&command.name, command.flags.blocking, words) {
        return None;
    }
    match command.touched(words, words.len()) {
        Touched::Keys(keys) if !keys.is_empty() => Some(keys),
        Touched::Keys(_) | Touched::Unclear | Touched::Later => None,
    }
}

/// For an assertion: whether [`Command::usual`] is right for these words.
fn is_usual(command: &Command, usual: Usual, words: &Words<'_>) -> bool {
    let access = if usual.changes {
        Access::Write
    } else {
        Access::Read
    };
    let keys: Keys = smallvec![(usual.key, access)];
    usual.write == command.writes() && keys_of(command, words) == Some(keys)
}
