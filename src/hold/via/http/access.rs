//! Decides whether an HTTP request of the job (the user's command that `hold` runs) is a write. `hold` needs to know,
//! because only failed writes change the job's exit code.
//!
//! `hold` first guesses from the method. But the gate's rules decide, so the gate's response can correct the guess.
//! A request may get no response. So under `--strict`, `hold` asks the gate for its *writing reads* before the job
//! starts. These are the paths on which a method that usually reads, such as GET, may write.

use parking_lot::Mutex;

use super::effect;
use super::head::RawHttpHead;
use crate::base::field::{OverrideKind, overridden_by};
use crate::base::percent;
use crate::hold::verdict::{ConnectionEvent, RequestEffect};
use crate::hold::via::LocalPort;
use crate::report::WritingRead;
use crate::wire::report::RequestAccess;

/// The writing reads that the gates have reported so far, each with the index of its route (a `--via` or `--catch`).
#[derive(Default)]
pub(in crate::hold) struct KnownWritingReads(Mutex<Vec<(usize, WritingRead)>>);

/// Whether `hold` has assumed that a request is a write, before the gate's response.
pub(super) struct AccessAssumption {
    by_method: RequestAccess,
    pub(super) is_write: bool,
    /// Set for an assumed read: its effect, and its method and path, in case it is a write after all.
    if_write: Option<(RequestEffect, WritingRead)>,
}

impl KnownWritingReads {
    pub(in crate::hold) fn add(&self, route: usize, read: WritingRead) {
        let mut known = self.0.lock();
        // At the limit, this entry makes its method a write on all paths. That method then needs no more entries.
        let path_start = if known.len() < KNOWN_MAX {
            read.path_start
        } else {
            "/".into()
        };
        known.push((route, WritingRead { path_start, ..read }));
    }

    fn covers_request(&self, route: usize, head: &RawHttpHead) -> bool {
        let known = self.0.lock();
        let mut of_route = known.iter().filter(|(own, _)| *own == route);
        of_route.any(|(_, read)| read.includes(head.method(), head.path()))
    }
}

impl AccessAssumption {
    pub(super) fn of(head: &RawHttpHead, port: &LocalPort) -> AccessAssumption {
        let by_method = RequestAccess::of(head.describe().1);
        let is_write = by_method == RequestAccess::Write
            || has_method_override(head)
            || port.reporter.writing_reads.covers_request(port.id.route, head);
        let if_write = (!is_write).then(|| {
            let path = percent::decoded(head.path()).unwrap_or_default();
            let place = WritingRead {
                method: head.method().to_owned(),
                path_start: String::from_utf8_lossy(&path).into_owned(),
            };
            (effect::effect(head, &effect::target(head), true), place)
        });
        AccessAssumption {
            by_method,
            is_write,
            if_write,
        }
    }

    /// The event that corrects the assumption, if the gate's response contradicts it. A read that has turned out
    /// to write is remembered, so that a second try counts as a write from its start.
    pub(super) fn correct(
        self,
        reported: Option<RequestAccess>,
        port: &LocalPort,
    ) -> Option<ConnectionEvent> {
        match (reported.unwrap_or(self.by_method), self.if_write) {
            (RequestAccess::Read, None) => Some(ConnectionEvent::IsRead),
            (RequestAccess::Write, Some((effect, place))) => {
                port.reporter.writing_reads.add(port.id.route, place);
                Some(ConnectionEvent::IsWrite(effect))
            }
            (RequestAccess::Read, Some(_)) | (RequestAccess::Write, None) => None,
        }
    }
}

/// Whether the request has a method override. The gate refuses such a request, or checks it under that method too.
fn has_method_override(head: &RawHttpHead) -> bool {
    let query = head.target().split_once('?').map_or("", |(_, query)| query);
    head.fields()
        .any(|(name, _)| overridden_by(name) == Some(OverrideKind::Method))
        || query.split('&').any(|field| field.starts_with("_method="))
}

const KNOWN_MAX: usize = 64;
