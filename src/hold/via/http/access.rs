//! Whether a request is a write. The method suggests it, but the gate's rules decide.
//!
//! The gate's answer corrects the method. A request may get no answer, so under `--strict` the gate also says before the job
//! where a method that usually reads may write.

use parking_lot::Mutex;

use super::effect;
use super::head::Head;
use crate::base::field::{Override, overridden_by};
use crate::base::percent;
use crate::hold::verdict::{Effect, Event};
use crate::hold::via::Port;
use crate::report::WritingRead;
use crate::wire::report::Access;

/// What the gates have said so far, each entry with the index of its way.
#[derive(Default)]
pub(in crate::hold) struct WritingReads(Mutex<Vec<(usize, WritingRead)>>);

/// What `hold` has assumed of one request.
pub(super) struct Assumption {
    by_method: Access,
    pub(super) is_write: bool,
    /// For a request that is taken for a read: its effect and its place if it is a write after all.
    otherwise: Option<(Effect, WritingRead)>,
}

impl WritingReads {
    pub(in crate::hold) fn add(&self, way: usize, read: WritingRead) {
        let mut known = self.0.lock();
        // After that many, the method counts for all paths. No further entry can follow then.
        let path_start = if known.len() < KNOWN_MAX {
            read.path_start
        } else {
            "/".into()
        };
        known.push((way, WritingRead { path_start, ..read }));
    }

    fn include(&self, way: usize, head: &Head) -> bool {
        let known = self.0.lock();
        let mut of_way = known.iter().filter(|(own, _)| *own == way);
        of_way.any(|(_, read)| read.includes(head.method(), head.path()))
    }
}

impl Assumption {
    pub(super) fn of(head: &Head, port: &Port) -> Assumption {
        let by_method = Access::of(head.describe().1);
        let is_write = by_method == Access::Write
            || names_other_method(head)
            || port.reporter.writing_reads.include(port.id.way, head);
        let otherwise = (!is_write).then(|| {
            let path = percent::decoded(head.path()).unwrap_or_default();
            let place = WritingRead {
                method: head.method().to_owned(),
                path_start: String::from_utf8_lossy(&path).into_owned(),
            };
            (effect::effect(head, &effect::target(head), true), place)
        });
        Assumption {
            by_method,
            is_write,
            otherwise,
        }
    }

    /// The correction for the judge, if the gate's answer contradicts the assumption. A second try is then taken for a
    /// write from its start.
    pub(super) fn correct(self, told: Option<Access>, port: &Port) -> Option<Event> {
        match (told.unwrap_or(self.by_method), self.otherwise) {
            (Access::Read, None) => Some(Event::IsRead),
            (Access::Write, Some((effect, place))) => {
                port.reporter.writing_reads.add(port.id.way, place);
                Some(Event::IsWrite(effect))
            }
            (Access::Read, Some(_)) | (Access::Write, None) => None,
        }
    }
}

/// The gate refuses such a request, or judges it under that method too.
fn names_other_method(head: &Head) -> bool {
    let query = head.target().split_once('?').map_or("", |(_, query)| query);
    head.fields()
        .any(|(name, _)| overridden_by(name) == Some(Override::Method))
        || query.split('&').any(|field| field.starts_with("_method="))
}

const KNOWN_MAX: usize = 64;
