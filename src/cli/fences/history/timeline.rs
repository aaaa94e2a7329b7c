//! For `fencegate fences history`: sorts the events of one resource, and finds its holder at a given time.
//!
//! The holder is the client that has last changed the resource's mark (its highest token). The log line of each change
//! also names the previous mark. So if a change is missing from the logs, the next change reveals the gap.

use serde::Serialize;

use super::event::{HistoryEvent, HistoryEventKind};
use super::line::{LogTime, format_time};

pub(super) struct Timeline {
    events: Vec<HistoryEvent>,
    /// The time of the log's last line.
    end: LogTime,
}

/// The holder of the resource at one time, and how certain that is.
#[derive(Serialize)]
pub(super) struct HolderAtTime {
    pub(super) at: String,
    token: Option<String>,
    by: Option<String>,
    client_login: Option<String>,
    client_says: Option<String>,
    client_says_lock: Option<String>,
    since: Option<String>,
    certainty: &'static str,
    pub(super) text: String,
}

impl Timeline {
    pub(super) fn new(mut found: Vec<HistoryEvent>, end: LogTime) -> Timeline {
        found.sort();
        // Two files can have the same lines.
        found.dedup();
        found.dedup_by(|later, earlier| later.is_unlisted_raises && earlier.is_unlisted_raises);
        let mut events = Vec::new();
        let mut mark = None;
        for event in found {
            if event.changes_mark() {
                if event.before != mark {
                    let why = match &event.before {
                        Some(before) => format!("the mark was {before} by now, but these files don't have that change"),
                        None => "the mark was none by now: it was forgotten (forget_after), or these files don't have that change".to_owned(),
                    };
                    events.push(HistoryEvent::new(event.time, HistoryEventKind::Gap, why));
                }
                mark.clone_from(&event.token);
            }
            events.push(event);
        }
        Timeline { events, end }
    }

    /// The events from the last change of the mark before `at` to the next one; without `at`, all events.
    pub(super) fn around(&self, at: Option<LogTime>) -> &[HistoryEvent] {
        let Some(at) = at else { return &self.events };
        let up_to = self.events.partition_point(|event| event.time <= at);
        let (earlier, later) = self.events.split_at(up_to);
        let last = earlier.iter().rposition(HistoryEvent::changes_mark);
        let next = later.iter().position(HistoryEvent::changes_mark);
        &self.events[last.unwrap_or(0)..up_to + next.map_or(later.len(), |next| next + 1)]
    }

    pub(super) fn holder_at(&self, at: LogTime) -> HolderAtTime {
        let events = self.around(Some(at));
        let last = events
            .first()
            .filter(|event| event.changes_mark() && event.time <= at);
        let next = events
            .last()
            .filter(|event| event.changes_mark() && event.time > at);
        let has_gap = events.iter().any(|event| event.kind == HistoryEventKind::Gap);
        let (certainty, why) = match (last, next) {
            (None, _) => (
                "unknown",
                "Check the name, and add older files and those of other gates.",
            ),
            (Some(last), Some(next)) if next.before == last.token => {
                ("confirmed", "The next change of the mark confirms this.")
            }
            _ if has_gap => ("uncertain", "This is uncertain: the log has a gap after that."),
            _ if at > self.end => (
                "uncertain",
                "This is uncertain: the log ends before the time that you ask for.",
            ),
            _ => ("latest", "These files have no later change."),
        };
        let holder = last.map_or(
            "these files have no raise up to this time".to_owned(),
            describe_holder,
        );
        HolderAtTime {
            at: format_time(at),
            token: last.and_then(|last| last.token.clone()),
            by: last.and_then(|last| last.by.clone()),
            client_login: last.and_then(|last| last.client.login.clone()),
            client_says: last.and_then(|last| last.client.holder.clone()),
            client_says_lock: last.and_then(|last| last.client.lock.clone()),
            since: last.map(|last| format_time(last.time)),
            certainty,
            text: format!("{holder}. {why}"),
        }
    }
}

fn describe_holder(change: &HistoryEvent) -> String {
    let [token, by] = [&change.token, &change.by].map(|text| text.as_deref().unwrap_or("unknown"));
    let time = format_time(change.time);
    if by == "watch" {
        let before = change.before.as_deref().unwrap_or("unknown");
        return format!(
            "no known holder: the lock of token {before} had ended, so the gate raised the mark to {token} at {time}"
        );
    }
    let verb = if change.kind == HistoryEventKind::Reset {
        "reset"
    } else {
        "raised"
    };
    let says = match (&change.client.holder, &change.client.lock) {
        (Some(holder), Some(lock)) => format!(" (says: {holder:?}, lock {lock:?})"),
        (Some(holder), None) => format!(" (says: {holder:?})"),
        (None, Some(lock)) => format!(" (says: lock {lock:?})"),
        (None, None) => String::new(),
    };
    let login = change
        .client
        .login
        .as_ref()
        .map(|name| format!(" as {name:?}"))
        .unwrap_or_default();
    let how = if change.by_read { " with a read" } else { "" };
    format!("token {token}, {verb} by {by}{login}{says}{how} at {time}")
}
