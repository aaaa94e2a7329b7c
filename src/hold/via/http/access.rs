//! Whether a request is a write. The method suggests it, but the gate's rules decide.
//!
//! The gate's answer corrects the method. A request may get no answer, so under `--strict` the gate also says before the job
//! where a method that usually reads may write.

use parking_lot::Mutex;

use super::effect;
use super::head::RawHttpHead;
use crate::base::field::{OverrideKind, overridden_by};
use crate::base::percent;
use crate::hold::verdict::{ConnectionEvent, RequestEffect};
use crate::hold::via::LocalPort;
use crate::report::WritingRead;
use crate::wire::report::RequestAccess;

/// What the gates have said so far, each entry with the index of its way.
#[derive(Default)]
pub(in crate::hold) struct KnownWritingReads(Mutex<Vec<(usize, WritingRead)>>);

/// What `hold` has assumed of one request.
pub(super) struct AccessAssumption {
    by_method: RequestAccess,
    pub(super) is_write: bool,
    /// For a request that is taken for a read: its effect and its place if it is a write after all.
    otherwise: Option<(RequestEffect, WritingRead)>,
}

impl KnownWritingReads {
    pub(in crate::hold) fn add(&self, route: usize, read: WritingRead) {
        let mut known = self.0.lock();
        // After that many, the method counts for all paths. No further entry can follow then.
        let path_start = if known.len() < KNOWN_MAX {
            read.path_start
        } else {
            "/".into()
        };
        known.push((route, WritingRead { path_start, ..read }));
    }

    fn include(&self, route: usize, head: &RawHttpHead) -> bool {
        let known = self.0.lock();
        let mut of_route = known.iter().filter(|(own, _)| *own == route);
        of_route.any(|(_, read)| read.includes(head.method(), head.path()))
    }
}

impl AccessAssumption {
    pub(super) fn of(head: &RawHttpHead, port: &LocalPort) -> AccessAssumption {
        let by_method = RequestAccess::of(head.describe().1);
        let is_write = by_method == RequestAccess::Write
            || names_other_method(head)
            || port.reporter.writing_reads.include(port.id.route, head);
        let otherwise = (!is_write).then(|| {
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
            otherwise,
        }
    }

    /// The correction for the judge, if the gate's answer contradicts the assumption. A second try is then taken for a
    /// write from its start.
    pub(super) fn correct(
        self,
        reported: Option<RequestAccess>,
        port: &LocalPort,
    ) -> Option<ConnectionEvent> {
        match (reported.unwrap_or(self.by_method), self.otherwise) {
            (RequestAccess::Read, None) => Some(ConnectionEvent::IsRead),
            (RequestAccess::Write, Some((effect, place))) => {
                port.reporter.writing_reads.add(port.id.route, place);
                Some(ConnectionEvent::IsWrite(effect))
            }
            (RequestAccess::Read, Some(_)) | (RequestAccess::Write, None) => None,
        }
    }
}

/// The gate refuses such a request, or judges it under that method too.
fn names_other_method(head: &RawHttpHead) -> bool {
    let query = head.target().split_once('?').map_or("", |(_, query)| query);
    head.fields()
        .any(|(name, _)| overridden_by(name) == Some(OverrideKind::Method))
        || query.split('&').any(|field| field.starts_with("_method="))
}

const KNOWN_MAX: usize = 64;
