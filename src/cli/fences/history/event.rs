//! Turns a parsed log line into an event of one resource, for `fencegate fences history`. The main events are changes
//! of the resource's mark (its highest token): a *raise* to a higher token, or a *reset* by an operator. Others are
//! refusals, and gaps in which the log may have missed such a change.

use serde::Serialize;
use serde_json::{Value, json};

use super::line::{LogLineError, LogTime, ParsedLogLine, format_time};
use crate::observe::record;

/// One row of a history. Events are sorted by their time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HistoryEvent {
    pub(super) time: LogTime,
    pub(super) kind: HistoryEventKind,
    pub(super) token: Option<String>,
    /// The mark before a raise or a reset.
    pub(super) before: Option<String>,
    /// The client or operator that has caused the event.
    pub(super) by: Option<String>,
    /// The client's own statement of its name and its lock, and its login.
    pub(super) client: ClientLabels,
    /// For a stale token: the labels of the client that has raised the mark.
    raiser: ClientLabels,
    /// For a raise: whether a read has caused it. For a refused write: whether a read has raised the mark above its
    /// token.
    pub(super) by_read: bool,
    detail: String,
    /// Whether this gap stands for raises that the log has only counted. Those raises may belong to any resource.
    pub(super) is_unlisted_raises: bool,
}

/// The client's login, and the holder name and lock name that the client has stated itself.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientLabels {
    pub(super) holder: Option<String>,
    pub(super) lock: Option<String>,
    pub(super) login: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum HistoryEventKind {
    Raised,
    Reset,
    Refused,
    WouldRefuse,
    AnswerLost,
    /// A gate has started, stopped or reloaded, or has become or ceased to be the active instance.
    Gate,
    /// The mark may have changed without a line in the log.
    Gap,
}

impl HistoryEvent {
    pub(super) fn new(time: LogTime, kind: HistoryEventKind, detail: String) -> HistoryEvent {
        HistoryEvent {
            time,
            kind,
            token: None,
            before: None,
            by: None,
            client: ClientLabels::default(),
            raiser: ClientLabels::default(),
            by_read: false,
            detail,
            is_unlisted_raises: false,
        }
    }

    /// `None` if the line says nothing about this resource.
    pub(super) fn of(line: &ParsedLogLine, resource: &str) -> Result<Option<HistoryEvent>, LogLineError> {
        let (kind, required) = match line.message.as_str() {
            // `required` is a field after the tokens. A line that is cut off before it may have half a token.
            record::RAISED | record::SHUT_OUT => (HistoryEventKind::Raised, "drained_ms"),
            record::RESET => (HistoryEventKind::Reset, "peer"),
            record::REFUSED | record::REFUSED_AGAIN => (HistoryEventKind::Refused, "listener"),
            record::OBSERVED | record::OBSERVED_AGAIN => (HistoryEventKind::WouldRefuse, "listener"),
            record::RESPONSE_LOST => (HistoryEventKind::AnswerLost, "listener"),
            _ => return Ok(HistoryEvent::of_gate(line)),
        };
        line.get(required).ok_or(LogLineError::Damaged)?;
        let note = match line.get("resource") {
            Some(name) if name == resource => "",
            None if line.get("other_resources").or(line.get("cut")).is_some() => {
                " (maybe for other resources)"
            }
            Some(_) | None => return Ok(None),
        };
        let either = |one: &str, other: &str| {
            let value = line.get(one).or(line.get(other));
            value.filter(|value| !value.is_empty()).map(str::to_owned)
        };
        let said = |holder, lock, login| ClientLabels {
            login: line.get(login).map(str::to_owned),
            holder: line.get(holder).map(str::to_owned),
            lock: line.get(lock).map(str::to_owned),
        };
        Ok(Some(HistoryEvent {
            token: either("token", "to"),
            before: either("before", "from"),
            by: either("client", "peer"),
            client: said("client_says", "client_says_lock", "client_login"),
            raiser: said("raiser_says", "raiser_says_lock", "raiser_login"),
            by_read: either("by_read", "raised_by_read").is_some(),
            ..HistoryEvent::new(line.time, kind, with_details("", line) + note)
        }))
    }

    /// The event for a line about the whole gate, and not about one resource.
    fn of_gate(line: &ParsedLogLine) -> Option<HistoryEvent> {
        let (kind, text) = match line.message.as_str() {
            record::READY => (HistoryEventKind::Gate, "started"),
            record::RELOADED => (HistoryEventKind::Gate, "reloaded"),
            record::NOT_RELOADED => (HistoryEventKind::Gate, "a reload was refused"),
            record::ELECTED | record::REGAINED => (HistoryEventKind::Gate, "an instance is the owner now"),
            record::LEASE_EXPIRED | record::STANDBY => {
                (HistoryEventKind::Gate, "an instance is no longer the owner")
            }
            record::STOPPED => (HistoryEventKind::Gate, record::STOPPED),
            record::STARTED_AFTER_CRASH | record::ELECTED_AFTER_CRASH => (
                HistoryEventKind::Gap,
                "a gate took over after an unclean stop: the last lines before it may be lost",
            ),
            record::NEW_STORE => (HistoryEventKind::Gap, "the store is new: it has no earlier marks"),
            record::DROPPED => (HistoryEventKind::Gap, "the gate has dropped lines"),
            record::RAISED_AGAIN => {
                return Some(HistoryEvent {
                    is_unlisted_raises: true,
                    ..HistoryEvent::new(line.time, HistoryEventKind::Gap, UNLISTED_RAISES_TEXT.to_owned())
                });
            }
            record::QUIET => (
                HistoryEventKind::Gap,
                "log.level hides raises and refusals from here on",
            ),
            _ => return None,
        };
        Some(HistoryEvent::new(line.time, kind, with_details(text, line)))
    }

    pub(super) fn changes_mark(&self) -> bool {
        matches!(self.kind, HistoryEventKind::Raised | HistoryEventKind::Reset)
    }

    pub(super) fn is_shut_out_by_read(&self) -> bool {
        self.kind == HistoryEventKind::Refused && self.by_read
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "time": format_time(self.time), "event": self.kind, "token": self.token, "before": self.before,
            "by": self.by, "detail": self.detail,
            "client_login": self.client.login, "raiser_login": self.raiser.login,
            "client_says": self.client.holder, "client_says_lock": self.client.lock,
            "raiser_says": self.raiser.holder, "raiser_says_lock": self.raiser.lock,
            "by_read": self.by_read && self.changes_mark(), "raised_by_read": self.is_shut_out_by_read(),
        })
    }
}

const UNLISTED_RAISES_TEXT: &str =
    "from here on, log.max_raises_per_second has left raises out, maybe of other resources";

/// The text, and then the fields that have no column of their own.
fn with_details(text: &str, line: &ParsedLogLine) -> String {
    let names = "before from drained_ms reason times seconds highest method path command role keys lines \
        by_read raised_by_read raiser_gate client_login raiser_login \
        client_says client_says_lock raiser_says raiser_says_lock";
    let is_plain = |c: char| c.is_ascii_graphic() && !matches!(c, '"' | '=');
    let mut text = text.to_owned();
    for name in names.split(' ') {
        match line.get(name) {
            None | Some("") => {}
            Some(value) if value.chars().all(is_plain) => text += &format!(" {name}={value}"),
            Some(value) => text += &format!(" {name}={value:?}"),
        }
    }
    text.trim_start().to_owned()
}
