//! While a command waits for its raise, this starts the raises of the commands that have come behind it. They then
//! share a commit of the store, and don't wait for one each.
//!
//! Nothing is decided here: each command is judged again when it is its turn. But a raise can't be taken back, so
//! this starts only those that the commands would start themselves. It stops at a command that the server could
//! answer in a way that changes the meaning of later ones, and before a raise could make an earlier command stale.

use std::collections::{HashMap, VecDeque};

use super::client::{Transaction, Words};
use super::fence;
use super::relay::Relay;
use super::resource::{Resource, Resources, asks};
use crate::decide::fence::Claim;
use crate::decide::rules::redis::{Identity, Notes, Place, Table, Touched};
use crate::decide::rules::verdict::{Claims, Verdict};
use crate::gate::admission::ask;
use crate::marks::keeper::{Ask, Begun};
use crate::observe::statement::Stated;
use crate::protocols::redis::classify::Kind;
use crate::protocols::redis::command::{ConnectionCommand, may_block};
use crate::protocols::redis::credentials::touches_secrets;
use crate::protocols::redis::keys::Keys;
use crate::wire::resp::{Read, Requests};

/// The commands whose raises were started before their turn.
#[derive(Debug, Default)]
pub(super) struct RaisedAhead {
    /// Their numbers, in order. A join counts too, and shows only later whether it raises.
    numbers: VecDeque<(u64, Begun)>,
    /// The number of the present command. It counts only while there are `numbers`.
    present: u64,
}

impl RaisedAhead {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    /// Whether the present command is one of them, and has raised a mark.
    pub(super) fn has_present(&self) -> bool {
        self.of_present().is_some_and(Begun::has_raised)
    }

    fn of_present(&self) -> Option<&Begun> {
        let (number, begun) = self.numbers.front()?;
        (*number == self.present).then_some(begun)
    }

    /// The present command was sent or answered.
    pub(super) fn next_command(&mut self) {
        if self.of_present().is_some() {
            self.numbers.pop_front();
        }
        self.present += 1;
    }

    /// Starts the raises of the commands in `behind`. The present command waits for these `resources`, and its client
    /// has logged in.
    pub(super) fn begin(&mut self, relay: &Relay<'_>, resources: &[Resource], behind: &[u8]) {
        for raise in self.find_raises(relay, resources, behind) {
            let applicant = relay.env.applicant(raise.write, &raise.stated);
            let access = |index: usize| raise.resources[index].access();
            let begun = applicant.begin(relay.env.keeper, &asks(&raise.resources), access);
            match (
                self.numbers
                    .binary_search_by_key(&raise.number, |(number, _)| *number),
                begun,
            ) {
                (Err(at), Some(begun)) => self.numbers.insert(at, (raise.number, begun)),
                (Ok(at), Some(begun)) if begun.may_raise() && !self.numbers[at].1.has_raised() => {
                    self.numbers[at].1 = begun
                }
                (Ok(_) | Err(_), _) => {}
            }
        }
    }

    /// Whether [`RaisedAhead::begin`] is safe and may find something. Ask before the present command's admission begins.
    pub(super) fn is_due(&self, relay: &Relay<'_>, resources: &[Resource], behind: &[u8]) -> bool {
        let keeper = relay.env.keeper;
        // A request that the server has not got yet could be cut by one of the raises.
        let is_settled = !relay.server.has_requests() && !relay.is_ending && !relay.env.serving.is_replaced();
        // The last look may only have joined the resources, or the gate has left them since.
        let is_not_begun = |asks: &[Ask<'_>]| {
            keeper.would_raise(asks) && !asks.iter().any(|ask| keeper.fences.is_joining(ask.name))
        };
        let has_more = self.is_empty() || is_not_begun(&asks(resources));
        !behind.is_empty() && has_more && is_settled && !keeper.store_is_failing()
    }

    fn find_raises(&self, relay: &Relay<'_>, resources: &[Resource], mut behind: &[u8]) -> Vec<Raise> {
        let Some(table) = &relay.server.table else {
            return Vec::new();
        };
        let mut lookahead = Lookahead {
            relay,
            table,
            identity: relay.profile.identity.clone(),
            transaction: None,
            notes: Notes::default(),
            presented: Presented::default(),
            number: self.present,
            raises: Vec::new(),
        };
        // In a transaction, only its `EXEC` waits.
        lookahead.identity.end_transaction();
        for resource in resources {
            lookahead.presented.agrees(&resource.ask());
        }
        let (mut parser, room) = (Requests::default(), relay.env.gate.wait_limit.free());
        while lookahead.raises.len() < room {
            let len = match parser.read(behind) {
                Ok(Read::Nothing(len)) => len,
                Ok(Read::Command(len)) => {
                    let words: Words<'_> = parser.words(behind).collect();
                    if lookahead.follow(&words).is_none() {
                        break;
                    }
                    len
                }
                Ok(Read::More) | Err(_) => break,
            };
            behind = &behind[len..];
        }
        lookahead.raises
    }
}

/// A command, or the `EXEC` of a transaction, that would start a raise.
struct Raise {
    number: u64,
    resources: Resources,
    write: bool,
    stated: Stated,
}

/// Follows the connection through commands that are not taken yet.
struct Lookahead<'s, 'a> {
    relay: &'s Relay<'a>,
    table: &'s Table,
    identity: Identity,
    transaction: Option<Transaction>,
    notes: Notes,
    presented: Presented,
    /// The number of the command that is looked at.
    number: u64,
    raises: Vec<Raise>,
}

/// The token and the `max_step` with which the commands so far have named each resource.
#[derive(Default)]
struct Presented(HashMap<Box<str>, (Claim, Option<u64>)>);

impl Lookahead<'_, '_> {
    /// Follows one command. `None` if nothing behind it is certain.
    fn follow(&mut self, words: &[&[u8]]) -> Option<()> {
        self.number += 1;
        let settings = &self.relay.env.gate.settings;
        if settings.credentials().is_some() && touches_secrets(words, true) {
            return None;
        }
        let Some(command) = ConnectionCommand::read(words) else {
            return self.follow_by_keys(words);
        };
        match (command, &mut self.transaction, words) {
            (ConnectionCommand::Fence, transaction, [_, arguments @ ..]) => {
                let place = transaction.as_ref().map_or(Place::Outside, Transaction::place);
                let change = fence::read(&settings.rules, arguments).ok()?;
                settings.rules.present(&mut self.identity, &change, place).ok()?;
            }
            (ConnectionCommand::Multi, None, [_]) if self.relay.server.state.takes_multi => {
                self.transaction = Some(Transaction::default());
            }
            (ConnectionCommand::Exec, Some(transaction), [_]) => {
                let queued = transaction.take();
                let raise = queued.and_then(|queued| self.raise_of(&queued.claims, queued.write));
                self.raises.extend(raise);
                self.transaction = None;
                self.identity.end_transaction();
            }
            (ConnectionCommand::Harmless, _, [name, ..]) if is_idle(name) => self.note_command(),
            _ => return None,
        }
        Some(())
    }

    fn follow_by_keys(&mut self, words: &[&[u8]]) -> Option<()> {
        let command = self.table.find(words[0], words.get(1).copied())?;
        let Touched::Keys(places) = command.touched(words, words.len()) else {
            return None;
        };
        // The commands behind one that blocks may never get their turn.
        if self.transaction.is_none() && may_block(&command.name, command.flags.blocking, words) {
            return None;
        }
        let (rules, keys) = (&self.relay.env.gate.settings.rules, Keys::At(places));
        let kind = Kind::of(Some(command), &keys, rules);
        let (act, write) = (
            self.relay.env.act(&command.name, kind, &self.identity),
            kind.write,
        );
        rules.extract(&act, keys.of(words, write), &mut self.notes);
        self.note_command();
        let claims = &self.notes.claims;
        if matches!(claims.verdict(), Verdict::Refuse(_)) {
            if let Some(transaction) = &mut self.transaction {
                transaction.abort();
            }
            return Some(());
        }
        let mut named = claims.enforced().map(ask);
        if !named.all(|ask| self.presented.agrees(&ask)) {
            return None;
        }
        match &mut self.transaction {
            Some(transaction) => transaction.add(claims, write).ok()?,
            None => self.raises.extend(self.raise_of(claims, write)),
        }
        Some(())
    }

    fn note_command(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.note_command();
        }
    }

    fn raise_of(&self, claims: &Claims, write: bool) -> Option<Raise> {
        if claims.verdict() != Verdict::Compare {
            return None;
        }
        let resources = Resource::all_of(claims);
        let would_raise = self.relay.env.keeper.would_raise(&asks(&resources));
        would_raise.then(|| Raise {
            number: self.number,
            resources,
            write,
            stated: self.relay.profile.stated_with(&self.identity),
        })
    }
}

impl Presented {
    /// Notes an ask. False if an earlier command has named its resource in another way.
    fn agrees(&mut self, ask: &Ask<'_>) -> bool {
        let terms = (ask.claim, ask.max_step);
        *self.0.entry(ask.name.into()).or_insert(terms) == terms
    }
}

/// Whether a command of the connection changes nothing.
fn is_idle(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"ping") || name.eq_ignore_ascii_case(b"echo")
}
