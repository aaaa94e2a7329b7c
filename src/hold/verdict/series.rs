//! Keeps the requests of a long pipeline as bytes, and reads one only if the verdict may need it.
//!
//! A request that has succeeded counts only as the repetition of a failed one. Usually none fails, and then most
//! requests of a series are never read. The rules are the same as for single requests.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::contact::Contact;
use super::content::Part;
use super::evidence::Evidence;
use super::repetitions::{CommandLine, RECENT_MAX};
use super::request::{Request, Sent};
use super::transaction::Transaction;
use super::writes::record_arrived;
use crate::base::Moment;

/// Whole requests that were sent together. Each is a read or a write by itself, outside a transaction, and names its
/// own target.
pub(in crate::hold) struct Series {
    pub(in crate::hold) bytes: Vec<u8>,
    /// Where each request ends.
    pub(in crate::hold) ends: Vec<u32>,
    pub(in crate::hold) reader: Box<dyn ReadRequest>,
}

/// Knows the protocol of a [`Series`].
pub(in crate::hold) trait ReadRequest: Send + Sync {
    fn request(&self, bytes: &[u8]) -> Request;

    /// Tells the parts of a write.
    fn parts(&self, bytes: &[u8], tell: &mut dyn FnMut(Part<'_>));
}

/// Some requests of a series.
pub(super) struct Unread {
    series: Arc<Series>,
    indexes: Range<usize>,
    pub(super) at: Moment,
}

/// The latest requests of one way that have succeeded without being read, the oldest first.
#[derive(Default)]
pub(super) struct Succeeded {
    all: VecDeque<Success>,
    count: usize,
}

pub(super) struct Success {
    pub(super) requests: Unread,
    pub(super) gate: usize,
    pub(super) command: CommandLine,
}

impl Unread {
    pub(super) fn new(series: Series, at: Moment) -> Unread {
        Unread {
            indexes: 0..series.ends.len(),
            series: Arc::new(series),
            at,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.indexes.len()
    }

    /// Takes at most `count` requests from the front.
    pub(super) fn take(&mut self, count: usize) -> Unread {
        let start = self.indexes.start;
        self.indexes.start += count.min(self.len());
        Unread {
            series: Arc::clone(&self.series),
            indexes: start..self.indexes.start,
            at: self.at,
        }
    }

    /// Each request, and its bytes for [`Unread::parts`].
    pub(super) fn read(&self) -> impl Iterator<Item = (Sent, &[u8])> {
        let Series { bytes, ends, reader } = &*self.series;
        self.indexes.clone().map(|index| {
            let start = index.checked_sub(1).map_or(0, |before| ends[before]);
            let bytes = &bytes[start as usize..ends[index] as usize];
            let request = reader.request(bytes);
            (Sent { request, at: self.at }, bytes)
        })
    }

    /// Only for a write.
    pub(super) fn parts(&self, bytes: &[u8], tell: &mut dyn FnMut(Part<'_>)) {
        self.series.reader.parts(bytes, tell);
    }
}

impl Succeeded {
    /// The evidence remembers no more successes than these either.
    pub(super) fn push(&mut self, success: Success) {
        while let Some(oldest) = self
            .all
            .pop_front_if(|oldest| self.count - oldest.requests.len() >= RECENT_MAX)
        {
            self.count -= oldest.requests.len();
        }
        self.count += success.requests.len();
        self.all.push_back(success);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Reads them all, because a request has failed.
    pub(super) fn tell(&mut self, contacts: &mut [Contact], mut evidence: Option<&mut Evidence>) {
        for success in std::mem::take(self).all {
            success.tell(&mut contacts[success.gate], evidence.as_deref_mut());
        }
    }
}

impl Success {
    pub(super) fn tell(&self, contact: &mut Contact, mut evidence: Option<&mut Evidence>) {
        for (sent, bytes) in self.requests.read() {
            contact.note_answer(&sent);
            let Some(evidence) = &mut evidence else { continue };
            let Some(write) = Transaction::default().write_of(&sent) else {
                continue;
            };
            evidence.note_written(write);
            if let Some(repetitions) = &mut evidence.repetitions {
                let parts = |tell: &mut dyn FnMut(Part<'_>)| self.requests.parts(bytes, tell);
                record_arrived(&sent, parts, self.command, repetitions);
            }
        }
    }
}
