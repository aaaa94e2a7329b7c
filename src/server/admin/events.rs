//! Sends what happens as server-sent events, each one a line of JSON. The answer has no end: it lasts until
//! the client leaves, or until the process stops.
//!
//! All clients read the events from one shared, limited buffer. If a client reads too slowly, old events are
//! gone before it gets them, and an event `missed` tells it so.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, Method, header};
use axum::response::{IntoResponse, Response};
use futures_core::Stream;
use serde_json::{Value, json};
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::Admin;
use super::problem::Problem;
use super::remarks::remarked;
use super::serve::Closing;
use crate::base::Reason;
use crate::base::clock::wall_ms;
use crate::base::json::escape;
use crate::base::time::rfc3339;
use crate::observe::events::{Actor, FOLLOWERS_MAX, Follower, Gap, Happening, Note, Position};
use crate::observe::statement::Remarks;

const TICK: Duration = Duration::from_secs(1);
/// After so many ticks without an event, the stream sends a comment, so that the client knows that it is
/// alive.
const QUIET_TICKS_MAX: u32 = 15;
/// How much is written at a time.
const PIECE_BYTES: usize = 16 * 1024;
/// How long a client should wait before it connects again, in milliseconds.
const OPENING: &str = "retry: 2000\n: events of this gate, from here on\n\n";

/// `GET /api/v1/events`.
pub(super) async fn follow(
    State(admin): State<Admin>,
    Extension(Closing(mut closed)): Extension<Closing>,
    method: Method,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let fields = [
        (header::CONTENT_TYPE, "text/event-stream; charset=utf-8"),
        // Some proxies keep answers until they have a buffer full.
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    if method == Method::HEAD {
        return Ok(fields.into_response());
    }
    let Some(follower) = admin.metrics.events.follow(since(&headers)) else {
        let detail = format!("{FOLLOWERS_MAX} clients already read the events");
        return Err(Problem::later(Reason::Overloaded, detail));
    };
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let stream = EventStream {
        follower,
        tick,
        quiet: 0,
        piece: OPENING.into(),
        closed: Box::pin(async move {
            // An error means the same: the sender is gone.
            let _closed = closed.changed().await;
        }),
    };
    Ok((fields, Body::from_stream(stream)).into_response())
}

/// The last event that the client has seen, if it sends one. `Some(None)` if the text is no position of ours.
fn since(headers: &HeaderMap) -> Option<Option<Position>> {
    let text = headers.get("last-event-id")?.as_bytes();
    if text.is_empty() {
        return None;
    }
    let text = std::str::from_utf8(text).ok();
    Some(text.and_then(|text| text.parse().ok()))
}

/// The body of an answer.
struct EventStream {
    follower: Follower,
    tick: Interval,
    /// Ticks since something was written.
    quiet: u32,
    piece: String,
    closed: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Stream for EventStream {
    type Item = Result<Bytes, Infallible>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let stream = self.get_mut();
        while stream.tick.poll_tick(cx).is_ready() {
            stream.quiet += 1;
        }
        while stream.piece.len() < PIECE_BYTES
            && let Poll::Ready((note, remarks)) = stream.follower.poll_with_remarks(cx)
        {
            write(&mut stream.piece, &note, &remarks, stream.follower.position());
        }
        // Only when all events up to the stop are written.
        if stream.piece.is_empty() && stream.closed.as_mut().poll(cx).is_ready() {
            return Poll::Ready(None);
        }
        if stream.piece.is_empty() && stream.quiet >= QUIET_TICKS_MAX {
            stream.piece.push_str(": alive\n\n");
        }
        if stream.piece.is_empty() {
            return Poll::Pending;
        }
        stream.quiet = 0;
        Poll::Ready(Some(Ok(std::mem::take(&mut stream.piece).into())))
    }
}

/// The members of an event's data, in their order. A member without a value is left out.
type Members = Vec<(&'static str, Value)>;

/// Appends one event. Its `id` is `place`: a client that connects again goes on from there.
fn write(out: &mut String, note: &Note, remarks: &Remarks, place: Position) {
    let (at_ms, (kind, mut members)) = match note {
        Note::Event(event) => (event.at_ms, shown(&event.what)),
        Note::Ownership { at_ms, what } => (*at_ms, shown(what)),
        Note::Missed(Gap::NotKept(n)) => (wall_ms(), missed(Some(*n), "not-kept")),
        Note::Missed(Gap::Unknown) => (wall_ms(), missed(None, "not-kept")),
        Note::Missed(Gap::TooSlow(n)) => (wall_ms(), missed(Some(*n), "slow-reader")),
    };
    members.extend(remarked(remarks, kind == "refusal"));
    let (sequence, at) = (place.sequence, rfc3339(at_ms));
    let mut json = format!("{{\"type\":\"{kind}\",\"sequence\":{sequence},\"at\":\"{at}\"");
    for (name, value) in members {
        // `missed` is null where the number is unknown.
        if !value.is_null() || name == "missed" {
            let _ = write!(json, ",\"{name}\":{value}");
        }
    }
    json.push('}');
    let _ = write!(out, "id: {place}\nevent: {kind}\ndata: ");
    escape(out, &json);
    out.push_str("\n\n");
}

fn shown(what: &Happening) -> (&'static str, Members) {
    match what {
        Happening::Raised {
            resource,
            token,
            highest,
            drained,
            by,
        } => {
            let (reason, client) = match by {
                Actor::Client(ip) => ("request", Some(ip)),
                Actor::Watch => ("watch", None),
                Actor::Operator => ("operator", None),
            };
            let members = vec![
                ("resource", json!(resource)),
                ("token", json!(token)),
                ("highest", json!(highest)),
                (
                    "drained_ms",
                    json!(u64::try_from(drained.as_millis()).unwrap_or(u64::MAX)),
                ),
                ("reason", json!(reason)),
                ("client", json!(client)),
            ];
            ("raise", members)
        }
        Happening::Reset {
            resource,
            token,
            before,
            reason,
            by,
        } => {
            let members = vec![
                ("resource", json!(resource)),
                ("token", json!(token)),
                ("highest", json!(token)),
                ("before", json!(Some(before).filter(|before| !before.is_empty()))),
                ("reason", json!(reason)),
                ("by", json!(by)),
            ];
            ("reset", members)
        }
        Happening::Refused(refused) => {
            let last_raise = refused.last_raise;
            let mode = if refused.observed { "observe" } else { "enforce" };
            let members = vec![
                ("listener", json!(refused.listener)),
                ("rule", json!(refused.rule)),
                ("mode", json!(mode)),
                ("resource", json!(refused.resource)),
                ("token", json!(refused.token)),
                ("highest", json!(refused.highest)),
                ("raised_by", json!(last_raise.map(|last| last.by.to_string()))),
                ("raised_at", json!(last_raise.map(|last| rfc3339(last.at_ms)))),
                ("reason", json!(refused.reason.as_str())),
                ("status", json!(refused.status)),
                ("client", json!(refused.client)),
                ("method", json!(refused.method)),
                ("path", json!(refused.path)),
            ];
            ("refusal", members)
        }
        Happening::InDoubt(doubt) => {
            let members = vec![
                ("listener", json!(doubt.listener)),
                ("rule", json!(doubt.rule)),
                ("resource", json!(doubt.resource)),
                ("token", json!(doubt.token)),
                ("until", json!(rfc3339(doubt.until_ms))),
                ("reason", json!(doubt.reason)),
            ];
            ("in-doubt", members)
        }
        Happening::Ownership { role, why } => (
            "ownership",
            vec![("role", json!(role.as_str())), ("reason", json!(why))],
        ),
        Happening::Upstream(change) => ("upstream", super::upstreams::members(change)),
        Happening::LeftOut { refusals } => missed(Some(*refusals), "too-many-refusals"),
    }
}

fn missed(count: Option<u64>, reason: &str) -> (&'static str, Members) {
    let members = vec![("missed", json!(count)), ("reason", json!(reason))];
    ("missed", members)
}

#[cfg(test)]
mod tests {
    use super::{Remarks, write};
    use crate::observe::events::{Gap, Happening, Note, Position, Role, Text};

    const PLACE: Position = Position {
        run: 255,
        sequence: 7,
    };

    #[test]
    fn no_text_of_a_client_ends_a_line_or_moves_a_cursor() {
        let text = "é \u{1b}[2J \u{9b}2J \u{7f} \r\n\ndata: x \u{202e} \u{2028} \"\\";
        let (role, why) = (Role::Active, Text::of(text));
        let what = Happening::Ownership { role, why };
        let mut out = String::new();
        write(
            &mut out,
            &Note::Ownership { at_ms: 0, what },
            &Remarks::default(),
            PLACE,
        );
        let (_, data) = out.trim_end().split_once("data: ").unwrap();
        assert!(
            data.contains('é') && data.chars().all(|c| !c.is_control()),
            "{data}"
        );
        let read: serde_json::Value = serde_json::from_str(data).unwrap();
        assert_eq!(read["reason"], text);
    }

    #[test]
    fn a_gap_of_unknown_size_says_so() {
        let mut out = String::new();
        write(&mut out, &Note::Missed(Gap::Unknown), &Remarks::default(), PLACE);
        let (head, data) = out.split_once("data: ").unwrap();
        assert_eq!(head, "id: ff-7\nevent: missed\n");
        let data: serde_json::Value = serde_json::from_str(data).unwrap();
        assert!(data["missed"].is_null() && data.get("missed").is_some(), "{data}");
        assert_eq!(data["sequence"], 7);
    }
}
