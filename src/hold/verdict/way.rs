//! The state of one `--via` or `--catch`, and what is left of it after the job.

use std::collections::BTreeMap;

use super::cause::{Assumed, Cause, Doubt, Gap, Rejection, Unrepeated, Warning};
use super::connection::{Connection, Context};
use super::contact::Contact;
use super::content::Part;
use super::event::{ConnectionId, Event, Outcome, PortEvent, PortId};
use super::evidence::Evidence;
use super::repetitions::Repetitions;
use super::search::Search;
use super::series::{Series, Succeeded, Success};
use crate::base::Moment;
use crate::report::RefusalKind;

pub(super) struct Way {
    label: String,
    kind: WayKind,
    is_used: bool,
    /// One for each gate.
    contacts: Vec<Contact>,
    connections: BTreeMap<ConnectionId, Connection>,
    /// Only under `--strict`.
    evidence: Option<Evidence>,
    /// It is empty while a failed request waits for its repetition.
    succeeded: Succeeded,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::hold) enum WayKind {
    Via,
    Catch,
}

/// A way after the job.
pub(super) struct Findings {
    /// `$NAME`, or `--catch ADDRESS`.
    pub(super) label: String,
    kind: WayKind,
    is_used: bool,
    pub(super) is_skippable: bool,
    /// No gate has confirmed, refused or reset a request.
    is_silent: bool,
    rejections: Vec<Rejection>,
    pub(super) gap: Option<Gap>,
    pub(super) has_reached_store: bool,
    /// More writes have failed than can be kept.
    pub(super) has_overflowed: bool,
    pub(super) search: Search,
    pub(super) unrepeated: Option<Unrepeated>,
    pub(super) assumed: Option<Assumed>,
    pub(super) refused_login: Option<Warning>,
    last_trouble: Option<String>,
}

impl Way {
    pub(super) fn new(label: String, kind: WayKind, gates: usize, evidence: Option<Evidence>) -> Way {
        Way {
            label,
            kind,
            is_used: false,
            contacts: (0..gates).map(|_| Contact::default()).collect(),
            connections: BTreeMap::new(),
            evidence,
            succeeded: Succeeded::default(),
        }
    }

    pub(super) fn note_at_port(&mut self, port: PortId, event: PortEvent, now: Moment) -> Option<Warning> {
        let contact = &mut self.contacts[port.gate];
        match event {
            PortEvent::Used => self.is_used = true,
            PortEvent::Unreachable { why } => contact.note_unreachable(&why),
            PortEvent::Disconnected => return contact.note_disconnected(),
            PortEvent::Passed {
                what,
                fencing,
                has_token,
            } => return contact.note_passed(what, fencing, has_token),
            PortEvent::Dropped { what } => contact.note_dropped(&what, now),
            PortEvent::Node { what, event } => return contact.note_node(&what, event, now),
        }
        None
    }

    pub(super) fn note(&mut self, id: ConnectionId, event: Event, now: Moment) -> Option<Warning> {
        let mut context = Context {
            contact: &mut self.contacts[id.port.gate],
            evidence: self.evidence.as_mut(),
            now,
        };
        let connection = self
            .connections
            .entry(id)
            .or_insert_with(|| Connection::new(id.port.number));
        let warning = connection.note(event, &mut context);
        if connection.is_over() {
            self.connections.remove(&id);
        }
        if !self.succeeded.is_empty() && self.has_failures() {
            self.succeeded.tell(&mut self.contacts, self.evidence.as_mut());
        }
        warning
    }

    pub(super) fn note_series(&mut self, id: ConnectionId, series: Series, now: Moment) {
        if let Some((connection, mut context)) = self.with_context(id, now) {
            connection.note_series(series, &mut context);
        }
    }

    pub(super) fn note_done(&mut self, id: ConnectionId, mut count: usize, now: Moment) {
        while count > 0 {
            // The oldest request ends last, and has the usual effects on its connection.
            let skipped = self
                .connections
                .get_mut(&id)
                .and_then(|own| own.skip_behind_oldest(count - 1));
            let Some((requests, command)) = skipped else {
                self.note(id, Event::Finished(Outcome::Done), now);
                count -= 1;
                continue;
            };
            count -= requests.len();
            let success = Success {
                requests,
                gate: id.port.gate,
                command,
            };
            match self.has_failures() {
                true => success.tell(&mut self.contacts[id.port.gate], self.evidence.as_mut()),
                false => self.succeeded.push(success),
            }
        }
    }

    fn has_failures(&self) -> bool {
        self.contacts.iter().any(Contact::has_resets)
            || self.evidence.as_ref().is_some_and(Evidence::has_failures)
    }

    fn with_context(&mut self, id: ConnectionId, now: Moment) -> Option<(&mut Connection, Context<'_>)> {
        let context = Context {
            contact: &mut self.contacts[id.port.gate],
            evidence: self.evidence.as_mut(),
            now,
        };
        Some((self.connections.get_mut(&id)?, context))
    }

    pub(super) fn note_part(&mut self, id: ConnectionId, part: Part<'_>, now: Moment) {
        if let Some((connection, mut context)) = self.with_context(id, now) {
            connection.note_part(part, &mut context);
        }
    }

    /// Whether this event is a failure, or may belong to the repetition of one.
    pub(super) fn wants_command(&self, id: ConnectionId, next: &Event) -> bool {
        let Some(evidence) = &self.evidence else {
            return false;
        };
        match next {
            Event::Finished(outcome) if outcome.failure_kind().is_some() => true,
            Event::Opened | Event::Finished(_) => {
                !evidence.waiting_commands.is_empty()
                    || evidence.repetitions.as_ref().is_some_and(Repetitions::has_losses)
            }
            Event::GateEnded { .. } => self
                .connection(id)
                .is_some_and(|own| !own.has_client_ended() && own.oldest().is_some()),
            _ => false,
        }
    }

    pub(super) fn contact(&self, port: PortId) -> &Contact {
        &self.contacts[port.gate]
    }

    pub(super) fn connection(&self, id: ConnectionId) -> Option<&Connection> {
        self.connections.get(&id)
    }

    pub(super) fn end(&mut self, has_led: bool, now: Moment) -> Findings {
        let open: Vec<ConnectionId> = self.connections.keys().copied().collect();
        for id in open {
            self.note(id, Event::Closed(None), now);
        }
        let mut evidence = self.evidence.take().unwrap_or_default();
        let mut repetitions = evidence.take_repetitions().unwrap_or_default();
        Findings {
            unrepeated: self.unrepeated(&mut repetitions, has_led),
            assumed: repetitions.assumed.map(|what| Assumed {
                way: self.label.clone(),
                what,
            }),
            label: self.label.clone(),
            kind: self.kind,
            is_used: self.is_used,
            is_skippable: false,
            is_silent: self.contacts.iter().all(Contact::is_silent),
            rejections: self.contacts.iter().flat_map(Contact::rejections).collect(),
            gap: self.contacts.iter().find_map(|contact| contact.gap.clone()),
            has_reached_store: evidence.has_reached_store,
            has_overflowed: evidence.has_overflowed,
            search: Search::new(evidence, has_led),
            last_trouble: self
                .contacts
                .iter()
                .find_map(|contact| contact.last_trouble.clone()),
            refused_login: self
                .contacts
                .iter_mut()
                .find_map(|contact| contact.logins.take_warning()),
        }
    }

    fn unrepeated(&self, repetitions: &mut Repetitions, has_led: bool) -> Option<Unrepeated> {
        let way = self.label.clone();
        match repetitions.first_missing(has_led) {
            Some(loss) => Some(Unrepeated::Write {
                way,
                what: loss.what,
                is_in_doubt: loss.failure.kind == RefusalKind::InDoubt,
                why: loss.failure.why,
            }),
            None => repetitions.has_overflowed.then_some(Unrepeated::TooMany { way }),
        }
    }
}

impl Findings {
    /// A job that has connected has wanted the store, so it still needs an answer.
    pub(super) fn is_skipped(&self) -> bool {
        self.is_skippable && !self.is_used
    }

    /// Each with the way's label.
    pub(super) fn rejections(&self) -> impl Iterator<Item = (&str, &Rejection)> {
        self.rejections.iter().map(|rejection| (&*self.label, rejection))
    }

    pub(super) fn gap(&self) -> Option<Cause> {
        Some(Cause::Unprotected {
            gap: self.gap.clone()?,
            way: self.label.clone(),
        })
    }

    pub(super) fn last_trouble(&self) -> Option<Cause> {
        Some(Cause::LastRequest {
            why: self.last_trouble.clone()?,
            way: self.label.clone(),
        })
    }

    pub(super) fn doubt(&self, has_succeeded: bool) -> Option<Doubt> {
        let way = self.label.clone();
        match self.kind {
            _ if self.is_used => (has_succeeded && self.is_silent && !self.has_reached_store)
                .then_some(Doubt::Unconfirmed { way }),
            WayKind::Via => Some(Doubt::NothingSent { way }),
            WayKind::Catch => Some(Doubt::NothingCaught { way }),
        }
    }
}
