//! Streams the gate's events to a client of the admin API: a *raise* of a resource to a higher token, a refusal, a
//! change between active and standby, and so on. They are server-sent events, each with one line of JSON. The response
//! lasts until the client disconnects, or until the process stops.
//!
//! All clients read from one shared ring buffer. If a client reads too slowly, old events are dropped before it gets
//! them, and it gets an event `missed` instead.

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

use super::AdminState;
use super::problem::AdminProblem;
use super::remarks::remark_fields;
use super::serve::AdminShutdown;
use crate::base::Reason;
use crate::base::clock::wall_ms;
use crate::base::json::escape;
use crate::base::time::rfc3339;
use crate::observe::events::{
    EventGap, EventPosition, EventSubscriber, FOLLOWERS_MAX, GateEventKind, RaiseSource, SubscriberMessage,
};

const TICK: Duration = Duration::from_secs(1);
/// After so many ticks without an event, the stream sends a comment as a keep-alive.
const QUIET_TICKS_MAX: u32 = 15;
/// How many bytes of events are collected for one write.
const CHUNK_BYTES: usize = 16 * 1024;
/// The first lines of the stream. `retry` is how long a client should wait before it reconnects, in milliseconds.
const PREAMBLE: &str = "retry: 2000\n: events of this gate, from here on\n\n";

/// `GET /api/v1/events`.
pub(super) async fn follow(
    State(admin): State<AdminState>,
    Extension(AdminShutdown(mut closed)): Extension<AdminShutdown>,
    method: Method,
    headers: HeaderMap,
) -> Result<Response, AdminProblem> {
    let fields = [
        (header::CONTENT_TYPE, "text/event-stream; charset=utf-8"),
        // Otherwise some proxies hold the response back until their buffer is full.
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    if method == Method::HEAD {
        return Ok(fields.into_response());
    }
    let Some(subscriber) = admin.metrics.events.follow(since(&headers)) else {
        let detail = format!("{FOLLOWERS_MAX} clients already read the events");
        return Err(AdminProblem::unavailable(Reason::Overloaded, detail));
    };
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let stream = EventStream {
        subscriber,
        tick,
        quiet_ticks: 0,
        chunk: PREAMBLE.into(),
        closed: Box::pin(async move {
            // An error also means that the admin address stops, because the sender is gone.
            let _closed = closed.changed().await;
        }),
    };
    Ok((fields, Body::from_stream(stream)).into_response())
}

/// The last event that the client has seen, if it sends one. `Some(None)` if the text is not a valid position.
fn since(headers: &HeaderMap) -> Option<Option<EventPosition>> {
    let text = headers.get("last-event-id")?.as_bytes();
    if text.is_empty() {
        return None;
    }
    let text = std::str::from_utf8(text).ok();
    Some(text.and_then(|text| text.parse().ok()))
}

/// The endless body of the response.
struct EventStream {
    subscriber: EventSubscriber,
    tick: Interval,
    /// Ticks since something was written.
    quiet_ticks: u32,
    /// The text for the next write.
    chunk: String,
    closed: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Stream for EventStream {
    type Item = Result<Bytes, Infallible>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let stream = self.get_mut();
        while stream.tick.poll_tick(cx).is_ready() {
            stream.quiet_ticks += 1;
        }
        while stream.chunk.len() < CHUNK_BYTES
            && let Poll::Ready(message) = stream.subscriber.poll_next(cx)
        {
            write(&mut stream.chunk, &message, stream.subscriber.position());
        }
        // The stream ends only after all events up to the stop are written.
        if stream.chunk.is_empty() && stream.closed.as_mut().poll(cx).is_ready() {
            return Poll::Ready(None);
        }
        if stream.chunk.is_empty() && stream.quiet_ticks >= QUIET_TICKS_MAX {
            stream.chunk.push_str(": alive\n\n");
        }
        if stream.chunk.is_empty() {
            return Poll::Pending;
        }
        stream.quiet_ticks = 0;
        Poll::Ready(Some(Ok(std::mem::take(&mut stream.chunk).into())))
    }
}

/// The JSON fields of an event, in their order. A field without a value is left out.
type JsonFields = Vec<(&'static str, Value)>;

/// Appends one event. Its `id` is `position`, from which a client that reconnects continues.
fn write(out: &mut String, message: &SubscriberMessage, position: EventPosition) {
    let (at_ms, (kind, mut fields)) = match message {
        SubscriberMessage::Event(event) => (event.at_ms, event_fields(&event.kind)),
        SubscriberMessage::Ownership {
            at_ms,
            what: event_kind,
        } => (*at_ms, event_fields(event_kind)),
        SubscriberMessage::Missed(EventGap::NotKept(n)) => (wall_ms(), missed(Some(*n), "not-kept")),
        SubscriberMessage::Missed(EventGap::Unknown) => (wall_ms(), missed(None, "not-kept")),
        SubscriberMessage::Missed(EventGap::TooSlow(n)) => (wall_ms(), missed(Some(*n), "slow-reader")),
    };
    if let SubscriberMessage::Event(event) = message {
        fields.extend(remark_fields(&event.remarks, kind == "refusal"));
    }
    let sequence = position.sequence;
    let at = rfc3339(at_ms);
    let mut json = format!("{{\"type\":\"{kind}\",\"sequence\":{sequence},\"at\":\"{at}\"");
    for (name, value) in fields {
        // `missed` is null where the number is unknown.
        if !value.is_null() || name == "missed" {
            let _ = write!(json, ",\"{name}\":{value}");
        }
    }
    json.push('}');
    let _ = write!(out, "id: {position}\nevent: {kind}\ndata: ");
    escape(out, &json);
    out.push_str("\n\n");
}

fn event_fields(event_kind: &GateEventKind) -> (&'static str, JsonFields) {
    match event_kind {
        GateEventKind::Raised {
            resource,
            token,
            highest,
            drained,
            by,
        } => {
            let (reason, client) = match by {
                RaiseSource::Client(ip) => ("request", Some(ip)),
                RaiseSource::Watch => ("watch", None),
                RaiseSource::Operator => ("operator", None),
            };
            let fields = vec![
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
            ("raise", fields)
        }
        GateEventKind::Reset {
            resource,
            token,
            before,
            reason,
            by,
        } => {
            let fields = vec![
                ("resource", json!(resource)),
                ("token", json!(token)),
                ("highest", json!(token)),
                ("before", json!(Some(before).filter(|before| !before.is_empty()))),
                ("reason", json!(reason)),
                ("by", json!(by)),
            ];
            ("reset", fields)
        }
        GateEventKind::Refused(refused) => {
            let last_raise = refused.last_raise;
            let mode = if refused.observed { "observe" } else { "enforce" };
            let fields = vec![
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
            ("refusal", fields)
        }
        GateEventKind::InDoubt(doubt) => {
            let fields = vec![
                ("listener", json!(doubt.listener)),
                ("rule", json!(doubt.rule)),
                ("resource", json!(doubt.resource)),
                ("token", json!(doubt.token)),
                ("until", json!(rfc3339(doubt.until_ms))),
                ("reason", json!(doubt.reason)),
            ];
            ("in-doubt", fields)
        }
        GateEventKind::Ownership { role, why } => (
            "ownership",
            vec![("role", json!(role.as_str())), ("reason", json!(why))],
        ),
        GateEventKind::Upstream(change) => ("upstream", super::upstreams::event_fields(change)),
        GateEventKind::LeftOut { refusals } => missed(Some(*refusals), "too-many-refusals"),
    }
}

fn missed(count: Option<u64>, reason: &str) -> (&'static str, JsonFields) {
    let fields = vec![("missed", json!(count)), ("reason", json!(reason))];
    ("missed", fields)
}

#[cfg(test)]
mod tests {
    use super::write;
    use crate::observe::events::{
        BoundedText, EventGap, EventPosition, GateEventKind, InstanceRole, SubscriberMessage,
    };

    const PLACE: EventPosition = EventPosition {
        run: 255,
        sequence: 7,
    };

    #[test]
    fn no_text_of_a_client_ends_a_line_or_moves_a_cursor() {
        let text = "é \u{1b}[2J \u{9b}2J \u{7f} \r\n\ndata: x \u{202e} \u{2028} \"\\";
        let role = InstanceRole::Active;
        let why = BoundedText::of(text);
        let event_kind = GateEventKind::Ownership { role, why };
        let mut out = String::new();
        write(
            &mut out,
            &SubscriberMessage::Ownership {
                at_ms: 0,
                what: event_kind,
            },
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
        write(&mut out, &SubscriberMessage::Missed(EventGap::Unknown), PLACE);
        let (head, data) = out.split_once("data: ").unwrap();
        assert_eq!(head, "id: ff-7\nevent: missed\n");
        let data: serde_json::Value = serde_json::from_str(data).unwrap();
        assert!(data["missed"].is_null() && data.get("missed").is_some(), "{data}");
        assert_eq!(data["sequence"], 7);
    }
}
