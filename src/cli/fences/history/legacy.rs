//! Translates log lines of earlier fencegate versions into the present messages, for `fencegate fences history`. Logs
//! are often kept for longer than the version that wrote them.

use super::line::{ParsedLogLine, unquote};
use crate::base::Reason;
use crate::observe::record;

/// Translates the lines of one file. It must get them in their order.
#[derive(Default)]
pub(super) struct LegacyTranslator {
    /// How many resets an earlier version has announced and not yet logged. Only the announcement shows the version,
    /// because the line of the reset itself has the same message in all versions.
    resets: u64,
}

impl LegacyTranslator {
    /// Rewrites the line with the present message. Returns true if the line is from the first release. That release
    /// didn't log the raises of a resource's token, so the history has a gap there.
    pub(super) fn translate(&mut self, line: &mut ParsedLogLine) -> bool {
        match line.message.as_str() {
            MARKS_READ | STOPPING => return true,
            RESETTING => self.resets += 1,
            RESETTING_SINCE_0_1_0 => self.resets = 0,
            record::RESET if self.resets > 0 => {
                self.resets -= 1;
                if line.is_json {
                    remove_inner_quotes(line);
                }
                return true;
            }
            record::REFUSED if is_lost_response(line) => line.message = record::RESPONSE_LOST.to_owned(),
            message => {
                if let Some((_, present)) = MESSAGES.iter().find(|(older, _)| *older == message) {
                    line.message = (*present).to_owned();
                }
            }
        }
        false
    }
}

/// Whether a "refusal" is really a lost response. Such a write may have taken effect.
fn is_lost_response(line: &ParsedLogLine) -> bool {
    let lost = [Reason::UpstreamFailed, Reason::UpstreamTimeout];
    lost.iter()
        .any(|reason| line.get("reason") == Some(reason.as_str()))
}

/// Removes extra quotes. In JSON, earlier versions quoted the resource and the reason of a reset inside their
/// strings.
fn remove_inner_quotes(line: &mut ParsedLogLine) {
    for (name, value) in line.fields.iter_mut().flatten() {
        if matches!(name.as_str(), "resource" | "reason")
            && let Some((plain, "")) = value.strip_prefix('"').and_then(unquote)
        {
            *value = plain;
        }
    }
}

const MARKS_READ: &str = "marks are read";
const STOPPING: &str = "stopping: no new connections, what is under way is finished";
const RESETTING: &str = "an operator resets a fence";
const RESETTING_SINCE_0_1_0: &str = "an operator is resetting a fence";

/// Each earlier message, with the present one.
const MESSAGES: [(&str, &str); 8] = [
    (
        "the store is new and empty: this is only safe if this backend was never fenced before",
        record::NEW_STORE,
    ),
    (
        "this instance may no longer be the owner: all connections to the backends are reset",
        record::LEASE_EXPIRED,
    ),
    (
        "a new, empty store: right only where this backend was never fenced before",
        record::NEW_STORE,
    ),
    (
        "the earlier run did not stop cleanly: raises wait until what it had sent has settled",
        record::STARTED_AFTER_CRASH,
    ),
    (
        "this instance is the owner now; the one before did not stop cleanly: raises wait until what it had sent has settled",
        record::ELECTED_AFTER_CRASH,
    ),
    (
        "this instance can't be sure to be the owner any more: all connections to the backends are reset",
        record::LEASE_EXPIRED,
    ),
    (
        "this instance is sure again to be the owner, and goes on",
        record::REGAINED,
    ),
    (
        "this instance is not the owner any more: it stands by",
        record::STANDBY,
    ),
];
