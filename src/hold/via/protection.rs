//! Collects what the answers at a local port say about the job's protection.

use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::refusals::printable;
use super::{Port, Ports};
use crate::wire::report::Fencing;

/// What is known of one `--via` or `--catch`.
#[derive(Default)]
pub(super) struct Protection(Mutex<State>);

#[derive(Default)]
struct State {
    /// A gate has answered, and no connection has failed since.
    is_reached: bool,
    /// The first sign that a stale holder could write.
    gap: Option<String>,
}

impl Protection {
    pub(super) fn is_unknown(&self) -> bool {
        let state = self.0.lock();
        !state.is_reached && state.gap.is_none()
    }

    pub(super) fn has_gap(&self) -> bool {
        self.0.lock().gap.is_some()
    }

    pub(super) fn set_reached(&self, is_reached: bool) {
        self.0.lock().is_reached = is_reached;
    }
}

impl Ports {
    /// The first sign that a stale holder could write. It was shown as a warning.
    pub(in crate::hold) fn gap(&self) -> Option<String> {
        let mut all = self.ports.iter().chain(&self.patterns);
        all.find_map(|port| port.protection.0.lock().gap.clone())
    }

    /// The ports that have not led the ended command to a gate. It may have written to the store directly.
    pub(in crate::hold) fn doubts(&self, has_succeeded: bool) -> Vec<String> {
        let is_silent =
            |port: &Port| port.protection.is_unknown() && !port.refusals.has_any() && !port.has_evidence();
        let doubts = self.by_way().filter_map(|ports| {
            let label = &ports[0].refusals.label;
            match ports.iter().any(|port| port.is_used.load(Ordering::Relaxed)) {
                true => (has_succeeded && ports.iter().all(|port| is_silent(port))).then(|| {
                    format!("no gate has confirmed the command's requests at {label}; check the address and the login, and that the gate runs")
                }),
                false if ports[0].number == 0 => Some(format!(
                    "{label} has caught no connection; the command's writes to other addresses are not protected"
                )),
                false => Some(format!(
                    "the command has sent nothing to {label}; its writes to other addresses are not protected, unless --catch names them"
                )),
            }
        });
        doubts.collect()
    }
}

impl Port {
    /// A request has passed. `fencing` is what its answer says, if that is a gate's.
    pub(super) fn note_fencing(&self, what: &str, fencing: Option<Fencing>) {
        self.protection.set_reached(fencing.is_some());
        let (start, rest) = match fencing.map(Fencing::gap) {
            Some(None) => return,
            // Before its term, a command has no token that a rule could read.
            Some(_) if fencing == Some(Fencing::Unread) && self.term.presented().is_none() => return,
            Some(Some(why)) => (
                "the gate lets a write pass without a fence",
                format!(": {}: {why}", printable(what)),
            ),
            None => (NO_GATE, String::new()),
        };
        self.refusals
            .warn_once(&format!("warning: the job is not protected: {start}"), &rest);
        let gap = format!("at {}, {start}{rest}", self.refusals.label);
        self.protection.0.lock().gap.get_or_insert(gap);
    }
}

pub(super) const NO_GATE: &str = "the address is no gate, or one before version 0.7 that can't say what it fences; \
    name the gate's listener (with TLS, if it has that) and not the store, see that its allow has this host, or upgrade the gate";
