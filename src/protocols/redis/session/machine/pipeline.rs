//! The fast loop for *usual* commands: whole data commands whose keys the table tells, and that have to wait in no stage.
//! They stay in the input's buffer, and go to the outbox together.
//!
//! The loop never refuses a command. It stops at the first one that is not usual, and leaves that one to the stages. It
//! shares the rules, the admission and the reports with them.

use std::iter::once;
use std::ops::Range;

use super::command::{Purpose, Request};
use super::context::{Context, Event};
use super::input::Words;
use super::judge::is_timed;
use super::pending::{PendingReplies, ReplyKind};
use super::permit::Permit;
use super::profile::{Profile, ReplyMode};
use super::resource::Resource;
use super::send::unusual_fencing;
use super::server::{Link, Mode, RecordStage};
use super::used::Used;
use super::{Config, Machine};
use crate::decide::rules::redis::{Act, Key, Notes, Precedent, Table};
use crate::decide::rules::verdict::{Claims, Merged, Verdict};
use crate::protocols::redis::classify::Kind;
use crate::protocols::redis::command::{ConnectionCommand, may_block};
use crate::protocols::redis::keys::Keys;
use crate::wire::resp::Read;

/// The usual commands that have come together. The caller of each method has to put the request of an admitted command
/// at `place` into the outbox.
struct Batch<'b, C: Context> {
    context: &'b mut C,
    config: &'b Config<'b>,
    profile: &'b Profile,
    pending: &'b mut PendingReplies<C::Flight>,
    used: &'b mut Used,
    /// See [`Machine::write_limit`]. It is 0 until the session is recorded.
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
    Free { is_timed: bool },
    /// Each was admitted by itself, and can't become stale.
    Read,
    /// They have the same claim, and no other one.
    Write,
}

impl<C: Context> Machine<'_, C> {
    /// Whether the connection is in a state that no stage has to look at.
    #[inline]
    fn is_usual(&self) -> bool {
        self.server.link == Link::Open
            && self.server.is_ready_for(Purpose::Other, self.profile.is_holder)
            && !matches!(self.server.mode, Mode::Monitor | Mode::Replica)
            && !(self.profile.is_stranger() || self.profile.is_reader())
            && self.profile.transaction.is_none()
            && self.profile.replies == ReplyMode::On
            && self.input.number >= self.ahead_until
    }

    /// Queues the next usual commands. False: there was none, and nothing has changed. [`Machine::may_take`] must be true.
    #[inline(never)]
    pub fn take_usual_commands(&mut self) -> bool {
        let Some(table) = self.server.table.as_deref().filter(|_| self.is_usual()) else {
            return false;
        };
        let mut batch = Batch {
            write_limit: match self.server.record {
                RecordStage::Done => self.write_limit(),
                _ => 0,
            },
            context: &mut self.context,
            config: &self.config,
            profile: &self.profile,
            pending: &mut self.pending,
            used: &mut self.used,
            last: (0, true),
            uncounted: 0,
            shared: None,
        };
        let (input, parser) = self.input.in_place();
        let bytes = input.filled();
        let begins = self.outbox.end();
        let room = self.outbox.room().min(bytes.len());
        // A pipeline mostly repeats one command.
        let mut found = (&b""[..], None);
        let mut with_one_key = |name| {
            if found.0 != name {
                let entry = table.find(name, None);
                let usual = entry.and_then(|entry| entry.usual.filter(|usual| usual.key == 1));
                found = (name, entry.zip(usual));
            }
            found.1
        };
        let mut at = 0;
        while at < room && !batch.pending.is_full() {
            let rest = &bytes[at..];
            let place = |len: usize| begins + at as u64..begins + (at + len) as u64;
            let len = if let Some((len, (entry, usual), second)) = parser.glance(rest, &mut with_one_key) {
                let key = Key {
                    name: second,
                    write: usual.write && usual.changes,
                };
                let act = self
                    .config
                    .act(&entry.name, Kind::with_keys(usual.write), &self.profile.identity);
                let precedent = &mut self.precedents[usize::from(usual.write)];
                let taken = batch.take_one_key(&act, key, precedent, &mut self.notes, place(len));
                taken.map(|()| len)
            } else if let Ok(Read::Command(len)) = parser.read(rest)
                && !parser.is_line()
            {
                let words = parser.words(rest).collect();
                let taken = batch.take_words(table, &words, &mut self.notes, place(len));
                taken.map(|()| len)
            } else {
                None
            };
            let Some(len) = len else { break };
            at += len;
        }
        batch.count();
        if at > 0 {
            self.outbox.queue_from(input, at);
        }
        at > 0
    }
}

impl<C: Context> Batch<'_, C> {
    /// Takes a command with one key. If the precedent holds for it, the rules only have to find its resource.
    #[inline(always)]
    fn take_one_key(
        &mut self,
        act: &Act<'_>,
        key: Key<'_>,
        precedent: &mut Option<Precedent>,
        notes: &mut Notes,
        place: Range<u64>,
    ) -> Option<()> {
        let rules = self.config.rules;
        if let Some(precedent) = precedent
            && let Some(claim) = rules.claim_like(precedent, act, key, notes)
        {
            return self.admit_one(claim, act.write, place);
        }
        self.take(act, once(key), notes, place)?;
        // A command with a precedent is not reported, and not checked against the limit.
        let claims = &notes.claims;
        let is_reported =
            !claims.is_only_enforced() || claims.is_uncompared() && act.identity.carries_token();
        if !is_reported && (!act.write || self.write_limit == u64::MAX) {
            *precedent = rules.precedent(act, claims);
        }
        Some(())
    }

    #[inline(never)]
    fn take_words(
        &mut self,
        table: &Table,
        words: &Words<'_>,
        notes: &mut Notes,
        place: Range<u64>,
    ) -> Option<()> {
        let entry = table.find(words[0], words.get(1).copied())?;
        if ConnectionCommand::read(words).is_some() || may_block(&entry.name, entry.flags.blocking, words) {
            return None;
        }
        let keys = Keys::told_by(entry, words).filter(|keys| !keys.is_empty())?;
        let write = entry.writes();
        let act = self
            .config
            .act(&entry.name, Kind::with_keys(write), &self.profile.identity);
        self.take(&act, keys.of(words, write), notes, place)
    }

    /// Judges a command, admits it, and reports it.
    #[inline]
    fn take<'k>(
        &mut self,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>> + Clone,
        notes: &mut Notes,
        place: Range<u64>,
    ) -> Option<()> {
        self.config.rules.extract(act, keys.clone(), notes);
        self.admit(&notes.claims, act.write, place)?;
        self.context
            .report_command(act, keys, &notes.claims, self.profile, true);
        Some(())
    }

    fn admit(&mut self, claims: &Claims, write: bool, place: Range<u64>) -> Option<()> {
        if self.profile.wants_fencing && unusual_fencing(claims, write).is_some() {
            return None;
        }
        match claims.verdict() {
            Verdict::Refuse(_) => return None,
            Verdict::Pass | Verdict::Observe => self.add_free(is_timed(claims, write), place),
            Verdict::Compare if write && place.end > self.write_limit => return None,
            Verdict::Compare if claims.all().len() == 1 && !claims.is_observed() => {
                return self.admit_one(claims.get(0)?, write, place);
            }
            Verdict::Compare => {
                let Request { resources, .. } = Request::of(claims, write);
                let flight = self.context.admit(&resources, write)?;
                self.context.report(Event::Admitted {
                    resources: &resources,
                    number: None,
                    has_raised: false,
                });
                let reply = self.pending.push(ReplyKind::Plain, place);
                reply.flight = flight;
                reply.resources = resources;
                self.shared = None;
            }
        }
        self.used.note_all(claims, &self.profile.identity);
        Some(())
    }

    #[inline]
    fn add_free(&mut self, is_timed: bool, place: Range<u64>) {
        let shared = Shared::Free { is_timed };
        if self.shared == Some(shared) {
            return self.pending.extend_last(len_of(&place));
        }
        self.pending.push(ReplyKind::Plain, place).is_timed = is_timed;
        self.shared = Some(shared);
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
        if self.shared == Some(shared) && (!write || is_alike && self.pending.takes_runs_of_writes()) {
            // A write is compared when its run is sent.
            (write
                || self
                    .context
                    .admit_into(&mut Permit::unfenced(), claim, false, None))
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

    /// Gives a command with one claim a flight of its own.
    #[inline(always)]
    fn push_one(&mut self, claim: &Merged<'_>, write: bool, is_alike: bool, place: Range<u64>) -> Option<()> {
        let context = &mut *self.context;
        let reply = self.pending.push_if(
            place,
            #[inline(always)]
            |flight, before| context.admit_into(flight, *claim, write, before.filter(|_| is_alike)),
        )?;
        // A read that was admitted can't be refused later, so its resource is not needed any more.
        if write {
            Resource::put(claim, &mut reply.resources);
        }
        Some(())
    }

    fn count(&mut self) {
        let (rule, has_token) = self.last;
        if let count @ 1.. = std::mem::take(&mut self.uncounted) {
            self.context.report(Event::AdmittedUsual {
                rule,
                has_token,
                count,
            });
        }
    }
}

/// The input holds far less than 4 GiB.
fn len_of(place: &Range<u64>) -> u32 {
    (place.end - place.start) as u32
}
