//! Prints the warnings about a local port, through which `hold` relays the requests of the user's command to a gate.
//! Many requests can have the same problem, so each warning is shown only once, and their number is limited.

use std::collections::HashSet;

use parking_lot::Mutex;

use crate::hold::say::say;

pub(super) struct PortWarnings {
    /// `$NAME`, or `--catch ADDRESS`.
    label: String,
    state: Mutex<PortWarningsState>,
}

#[derive(Default)]
struct PortWarningsState {
    is_silent: bool,
    shown: HashSet<String>,
}

impl PortWarnings {
    pub(super) fn of(label: &str) -> PortWarnings {
        PortWarnings {
            label: label.to_owned(),
            state: Mutex::default(),
        }
    }

    /// Suppresses all later warnings.
    pub(super) fn silence(&self) {
        self.state.lock().is_silent = true;
    }

    pub(super) fn is_silent(&self) -> bool {
        self.state.lock().is_silent
    }

    /// Shows a message, unless one with this start was shown.
    pub(super) fn once(&self, start: &str, rest: &str) {
        let PortWarningsState { is_silent, shown } = &mut *self.state.lock();
        if !*is_silent && shown.len() < WARNINGS_MAX && shown.insert(start.to_owned()) {
            say!("{}: {start}{rest}", self.label);
        }
    }
}

const WARNINGS_MAX: usize = 20;
