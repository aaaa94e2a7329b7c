//! Warnings that a client learns from its server, such as a setting that can lose a lock. `hold` prints them,
//! and the gate logs them.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use parking_lot::Mutex;

static SHOW: OnceLock<fn(&str)> = OnceLock::new();
static SHOWN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Gives all later warnings to `show`, and not to the log.
pub(crate) fn show_with(show: fn(&str)) {
    SHOW.get_or_init(|| show);
}

/// Shows a warning, unless this process has shown the same text before.
pub(crate) fn warn(text: &str) {
    let mut shown = SHOWN.lock();
    if shown.len() >= SHOWN_MAX || !shown.insert(text.to_owned()) {
        return;
    }
    match SHOW.get() {
        Some(show) => show(text),
        None => tracing::warn!("{}", text.escape_debug()),
    }
}

/// The texts may come from a server, so their number needs a limit.
const SHOWN_MAX: usize = 100;
