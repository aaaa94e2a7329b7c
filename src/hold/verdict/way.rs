//! The state of one `--via` or `--catch`, and what is left of it after the job.

use std::collections::BTreeMap;

use super::cause::{Cause, Doubt, Gap, Rejection, Warning};
use super::connection::{Connection, Context};
use super::contact::Contact;
use super::event::{ConnectionId, Event, PortEvent, PortId};
use super::evidence::Evidence;
use super::search::Search;
use crate::base::Moment;

pub(super) struct Way {
    label: String,
    kind: WayKind,
    is_used: bool,
    /// One for each gate.
    contacts: Vec<Contact>,
    connections: BTreeMap<ConnectionId, Connection>,
    /// Only under `--strict`.
    evidence: Option<Evidence>,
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
    /// No gate has confirmed, refused or reset a request.
    is_silent: bool,
    rejections: Vec<Rejection>,
    pub(super) gap: Option<Gap>,
    pub(super) has_reached_store: bool,
    /// More writes have failed than can be kept.
    pub(super) has_overflowed: bool,
    pub(super) search: Search,
    pub(super) refused_login: Option<Warning>,
    last_trouble: Option<String>,
}

impl Way {
    pub(super) fn new(label: String, kind: WayKind, gates: usize, is_strict: bool) -> Way {
        Way {
            label,
            kind,
            is_used: false,
            contacts: (0..gates).map(|_| Contact::default()).collect(),
            connections: BTreeMap::new(),
            evidence: is_strict.then(Evidence::default),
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
        warning
    }

    /// A command that has found the store down may only wait for it. A later session of the same command shows that.
    pub(super) fn wants_command(&self, id: ConnectionId, next: &Event) -> bool {
        match (&self.evidence, next) {
            (Some(evidence), Event::Opened) => !evidence.waiting_commands.is_empty(),
            (Some(_), Event::Finished(outcome)) => {
                self.connection(id).is_some_and(|own| own.lacks_command(outcome))
            }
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
        let evidence = self.evidence.take().unwrap_or_default();
        Findings {
            label: self.label.clone(),
            kind: self.kind,
            is_used: self.is_used,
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
}

impl Findings {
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
