//! Formats one `tracing` event as one log line, in text or JSON.
//!
//! Values can come from clients. So each value is cut at [`VALUE_BYTES_MAX`], and quoted if it could look
//! like several values. If a line becomes too long, its last fields are left out, and the line says so.

use std::fmt::{self, Write as _};

use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::base::json::escape;
use crate::observe::record;

/// The longest line, its end included.
pub(crate) const LINE_BYTES_MAX: usize = 8 * 1024;
/// The longest value before it is escaped.
pub(crate) const VALUE_BYTES_MAX: usize = 1024;
/// The bytes kept free for the end of a line, including the flag that fields are left out.
const END_BYTES: usize = 32;

/// The format of a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogStyle {
    /// For people: the time, the level, the message, then `name=value`.
    Text,
    /// One JSON object.
    Json,
}

impl LogStyle {
    /// The line that reports how many others are missing.
    pub(crate) fn dropped_lines(self, lines: u64) -> String {
        self.warning(record::DROPPED, "lines", LogValue::Plain(&lines))
    }

    /// The line that reports why the log file can't be reopened after a rotation.
    pub(crate) fn not_opened(self, error: &str) -> String {
        let what = "log.file can't be opened again; fencegate keeps writing to the old file";
        self.warning(what, "error", LogValue::Text(error))
    }

    fn warning(self, message: &str, name: &str, value: LogValue<'_>) -> String {
        let mut line = LineBuilder::begin(self, "WARN");
        line.put("message", LogValue::Text(message));
        line.put(name, value);
        line.end()
    }
}

impl<S, N> FormatEvent<S, N> for LogStyle
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut line = LineBuilder::begin(*self, event.metadata().level().as_str());
        event.record(&mut line);
        out.write_str(&line.end())
    }
}

/// A line that is being written.
struct LineBuilder {
    style: LogStyle,
    text: String,
    /// Whether some fields were left out.
    is_cut: bool,
}

#[derive(Clone, Copy)]
enum LogValue<'v> {
    /// Text in quotes.
    Text(&'v str),
    /// A number, or a word of this program.
    Plain(&'v dyn fmt::Display),
    /// A value with its own format, which may contain text of a client.
    Formatted(&'v dyn fmt::Debug),
}

impl LogValue<'_> {
    /// The value as text, cut at [`VALUE_BYTES_MAX`].
    fn text(&self) -> String {
        let mut text = TruncatedValue(String::new());
        let _is_cut = match self {
            LogValue::Text(value) => text.write_str(value),
            LogValue::Plain(value) => write!(text, "{value}"),
            LogValue::Formatted(value) => write!(text, "{value:?}"),
        };
        text.0
    }
}

impl LineBuilder {
    fn begin(style: LogStyle, level: &str) -> LineBuilder {
        let mut text = String::with_capacity(256);
        let (before, between) = match style {
            LogStyle::Text => ("", " "),
            LogStyle::Json => ("{\"timestamp\":\"", "\",\"level\":\""),
        };
        text.push_str(before);
        let _to_a_string = SystemTime.format_time(&mut Writer::new(&mut text));
        text.push_str(between);
        let _to_a_string = match style {
            LogStyle::Text => write!(text, "{level:>5}"),
            LogStyle::Json => write!(text, "{level}\""),
        };
        LineBuilder {
            style,
            text,
            is_cut: false,
        }
    }

    fn put(&mut self, name: &str, value: LogValue<'_>) {
        let before = self.text.len();
        match self.style {
            LogStyle::Text => put_text(&mut self.text, name, &value),
            LogStyle::Json => put_json(&mut self.text, name, &value),
        }
        if self.text.len() > LINE_BYTES_MAX - END_BYTES {
            self.text.truncate(before);
            self.is_cut = true;
        }
    }

    fn end(mut self) -> String {
        self.text.push_str(match (self.style, self.is_cut) {
            (LogStyle::Text, false) => "\n",
            (LogStyle::Text, true) => " cut=true\n",
            (LogStyle::Json, false) => "}\n",
            (LogStyle::Json, true) => ",\"cut\":true}\n",
        });
        self.text
    }
}

fn put_text(line: &mut String, name: &str, value: &LogValue<'_>) {
    line.push(' ');
    let is_message = name == "message";
    if !is_message {
        line.push_str(name);
        line.push('=');
    }
    let text = value.text();
    let _to_a_string = match value {
        LogValue::Plain(_) => line.write_str(&text),
        // A plain message is a literal of this program, and needs no quotes.
        LogValue::Text(_) if is_message => line.write_str(&text),
        // A formatted message is a sentence, so only its control characters are escaped, and not its quotes.
        LogValue::Formatted(_) if is_message => text.chars().try_for_each(|c| match c.is_control() {
            true => write!(line, "{}", c.escape_debug()),
            false => line.write_char(c),
        }),
        LogValue::Formatted(_) if is_one_word(&text) => line.write_str(&text),
        LogValue::Text(_) | LogValue::Formatted(_) => write!(line, "{text:?}"),
    };
}

fn put_json(line: &mut String, name: &str, value: &LogValue<'_>) {
    let quoted = |text: &str| {
        let mut quoted = String::new();
        escape(&mut quoted, &serde_json::to_string(text).unwrap_or_default());
        quoted
    };
    let text = match value {
        LogValue::Plain(_) => value.text(),
        LogValue::Text(_) | LogValue::Formatted(_) => quoted(&value.text()),
    };
    let _to_a_string = write!(line, ",{}:{text}", quoted(name));
}

/// Whether a text needs no quotes: it is a single word, or one quoted text as a whole.
fn is_one_word(text: &str) -> bool {
    let plain = |c: char| !c.is_whitespace() && !c.is_control() && !matches!(c, '"' | '\\' | '=');
    if !text.is_empty() && text.chars().all(plain) {
        return true;
    }
    let Some(within) = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) else {
        return false;
    };
    let mut escaped = false;
    let closed = within.chars().all(|c| {
        let fits = escaped || c != '"';
        escaped = !escaped && c == '\\';
        fits && !c.is_control()
    });
    closed && !escaped
}

/// A buffer that cuts a value at [`VALUE_BYTES_MAX`].
struct TruncatedValue(String);

impl fmt::Write for TruncatedValue {
    /// Returns an error if the value is too long, so that a value with its own format stops there.
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let room = VALUE_BYTES_MAX.saturating_sub(self.0.len());
        if text.len() <= room {
            self.0.push_str(text);
            return Ok(());
        }
        self.0.push_str(&text[..text.floor_char_boundary(room)]);
        self.0.push('…');
        Err(fmt::Error)
    }
}

impl Visit for LineBuilder {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field.name(), LogValue::Formatted(value));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field.name(), LogValue::Text(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field.name(), LogValue::Plain(&value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field.name(), LogValue::Plain(&value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field.name(), LogValue::Plain(&value));
    }
}

#[cfg(test)]
mod tests {
    use std::fmt;

    use super::{LINE_BYTES_MAX, LineBuilder, LogStyle, LogValue};

    fn line(style: LogStyle, fields: &[(&str, LogValue<'_>)]) -> String {
        let mut line = LineBuilder::begin(style, "INFO");
        for (name, value) in fields {
            line.put(name, *value);
        }
        line.end()
    }

    /// A line in the text format, without its time.
    fn text(fields: &[(&str, LogValue<'_>)]) -> String {
        line(LogStyle::Text, fields).split_once(' ').unwrap().1.to_owned()
    }

    struct Says(&'static str);

    impl fmt::Debug for Says {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }
    }

    #[test]
    fn a_value_never_looks_like_several_values() {
        let shown = |says: &'static str| {
            text(&[
                ("message", LogValue::Text("m")),
                ("a", LogValue::Formatted(&Says(says))),
            ])
        };
        for (says, written) in [
            ("10.0.0.7", "a=10.0.0.7"),
            ("1.5s", "a=1.5s"),
            ("\"in quotes\"", "a=\"in quotes\""),
            ("two words", "a=\"two words\""),
            ("", "a=\"\""),
            ("x level=ERROR", "a=\"x level=ERROR\""),
            ("\"x\" b=\"y\"", "a=\"\\\"x\\\" b=\\\"y\\\"\""),
            ("x\nERROR y", "a=\"x\\nERROR y\""),
            ("\u{1b}[31m", "a=\"\\u{1b}[31m\""),
        ] {
            assert_eq!(shown(says), format!(" INFO m {written}\n"));
        }
    }

    #[test]
    fn a_line_is_short_and_complete_whatever_a_client_sends() {
        let long = "\u{1}é\"".repeat(100_000);
        for style in [LogStyle::Text, LogStyle::Json] {
            let names: Vec<_> = (0..20).map(|n| format!("field{n}")).collect();
            let fields: Vec<_> = names
                .iter()
                .map(|name| (&**name, LogValue::Text(&long)))
                .collect();
            let line = line(style, &fields);
            assert!(line.len() <= LINE_BYTES_MAX, "{}", line.len());
            assert_eq!(line.matches('\n').count(), 1);
            assert!(line.contains("cut"), "{line}");
            if style == LogStyle::Json {
                let read: serde_json::Value = serde_json::from_str(&line).unwrap();
                assert!(read["field0"].as_str().unwrap().ends_with('…'));
            }
        }
    }

    #[test]
    fn a_json_line_has_numbers_and_texts() {
        let line = line(
            LogStyle::Json,
            &[
                ("message", LogValue::Text("refused")),
                ("status", LogValue::Plain(&412)),
                ("client", LogValue::Formatted(&Says("10.0.0.7"))),
            ],
        );
        let read: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(read["level"], "INFO");
        assert_eq!(read["message"], "refused");
        assert_eq!(read["status"], 412);
        assert_eq!(read["client"], "10.0.0.7");
        assert!(read["timestamp"].as_str().unwrap().ends_with('Z'), "{line}");
    }
}
