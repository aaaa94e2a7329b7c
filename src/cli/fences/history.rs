//! `fencegate fences history`: reconstructs from log files which client held a resource, and when. The log has a line
//! for each *raise*, when a new holder's higher token replaced the old one. The command needs no running gate.

mod event;
mod line;
mod timeline;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use flate2::bufread::MultiGzDecoder;
use jiff::tz::TimeZone;
use serde_json::{Value, json};

use self::event::{HistoryEvent, HistoryEventKind};
use self::line::{LogLineError, LogTime, ParsedLogLine, format_time};
use self::timeline::Timeline;
use crate::base::time::WrittenTime;
use crate::cli::error::{CliError, print};
use crate::cli::text::{escape_controls, table};
use crate::observe::ProgressLine;
use crate::observe::log::{LINE_BYTES_MAX, VALUE_BYTES_MAX};
use crate::observe::statement::READ_ADVICE;

/// The arguments of `fencegate fences history`.
#[derive(clap::Args)]
pub(super) struct HistoryArgs {
    /// The resource.
    resource: String,
    /// The log files of all instances, in any order: text or JSON, plain or gzip. `-` is standard input.
    #[arg(long, value_name = "FILE", required = true, num_args = 1..)]
    log: Vec<PathBuf>,
    /// Say who had the resource at this time: '2026-03-17 14:00' in local time, or 2026-03-17T14:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<LogTime>,
}

/// Prints the history, or the part around one time.
pub(super) fn run(arguments: &HistoryArgs, as_json: bool) -> Result<(), CliError> {
    let HistoryArgs { resource, log, at } = arguments;
    if resource.len() >= VALUE_BYTES_MAX {
        return Err(CliError::usage(format!(
            "the log cuts names at {VALUE_BYTES_MAX} bytes, so it can't tell this resource from others"
        )));
    }
    let logs = log.iter().map(|path| ParsedLogFile::read(path, resource));
    let mut logs = logs.collect::<Result<Vec<_>, _>>()?;
    logs.sort_by_key(|log| log.span);
    let end = logs.iter().filter_map(|log| log.span).map(|(_, to)| to).max();
    let end = end.ok_or_else(|| CliError::runtime("the log is empty; name its rotated files too"))?;
    let files: Vec<Value> = logs.iter().map(ParsedLogFile::json).collect();
    let timeline = Timeline::new(logs.into_iter().flat_map(|log| log.events).collect(), end);
    let events = timeline.around(*at);
    let advice = events
        .iter()
        .any(HistoryEvent::is_shut_out_by_read)
        .then_some(READ_ADVICE);
    let events: Vec<Value> = events.iter().map(HistoryEvent::json).collect();
    let holder = timeline.holder_at(at.unwrap_or(end));
    if as_json {
        let all = json!({
            "resource": resource, "files": files, "events": events, "advice": advice, "answer": holder,
        });
        return print(&all.to_string());
    }
    let advice = advice.map_or(String::new(), |advice| {
        format!("Where a refusal has raised_by_read, {advice}.\n\n")
    });
    print(&format!(
        "{}\n\n{}\n\n{advice}{} at {}: {}",
        table(&["file", "from", "to", "skipped_lines"], &files),
        table(&["time", "event", "token", "by", "detail"], &events),
        escape_controls(resource),
        holder.at,
        escape_controls(&holder.text)
    ))
}

/// The events of the resource that one log file has.
#[derive(Default)]
struct ParsedLogFile {
    name: String,
    events: Vec<HistoryEvent>,
    /// The earliest and the latest time of all its lines.
    span: Option<(LogTime, LogTime)>,
    /// The number of lines that are damaged, or that fencegate did not write.
    skipped: u64,
}

impl ParsedLogFile {
    fn read(path: &Path, resource: &str) -> Result<ParsedLogFile, CliError> {
        let name = path.display();
        let mut log = ParsedLogFile {
            name: name.to_string(),
            ..ParsedLogFile::default()
        };
        match (log.read_lines(path, resource), log.span) {
            (Err(error), None) => return Err(CliError::runtime(format!("{name} can't be read: {error}"))),
            (Err(error), Some(_)) => log.record_gap(format!("the rest of {name} can't be read: {error}")),
            (Ok(()), None) if log.skipped > 0 => {
                return Err(CliError::runtime(format!(
                    "{name} has no line of fencegate's log; unpack other formats than gzip first, and read a journal with `journalctl -o cat`"
                )));
            }
            (Ok(()), _) => {}
        }
        Ok(log)
    }

    fn read_lines(&mut self, path: &Path, resource: &str) -> io::Result<()> {
        let progress = ProgressLine::start("reading log lines", None);
        let mut input = open(path)?;
        let mut bytes = Vec::new();
        let mut number = 0;
        while input
            .by_ref()
            .take(2 * LINE_BYTES_MAX as u64)
            .read_until(b'\n', &mut bytes)?
            > 0
        {
            // The rest of a line that is too long must not count as a new line.
            if !bytes.ends_with(b"\n") {
                input.skip_until(b'\n')?;
            }
            number += 1;
            self.add(&String::from_utf8_lossy(&bytes), number, resource);
            progress.advance();
            bytes.clear();
        }
        Ok(())
    }

    fn add(&mut self, text: &str, number: u64, resource: &str) {
        let event = ParsedLogLine::parse(text).and_then(|line| {
            let (from, to) = self.span.unwrap_or((line.time, line.time));
            self.span = Some((from.min(line.time), to.max(line.time)));
            HistoryEvent::of(&line, resource)
        });
        self.skipped += u64::from(event.is_err());
        match event {
            Ok(event) => self.events.extend(event),
            Err(LogLineError::Foreign) => {}
            Err(LogLineError::Damaged) => self.record_gap(format!("{}:{number} is damaged", self.name)),
            Err(LogLineError::Suppressed) => self.record_gap("the journal has dropped lines".to_owned()),
        }
    }

    /// Records a gap, where the log may lack a raise, after the lines that were read so far.
    fn record_gap(&mut self, why: String) {
        self.events.extend(
            self.span
                .map(|(_, to)| HistoryEvent::new(to, HistoryEventKind::Gap, why)),
        );
    }

    fn json(&self) -> Value {
        let (from, to) = self.span.unzip();
        json!({ "file": self.name, "from": from.map(format_time), "to": to.map(format_time), "skipped_lines": self.skipped })
    }
}

fn open(path: &Path) -> io::Result<Box<dyn BufRead>> {
    let mut input: Box<dyn BufRead> = if path == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        Box::new(BufReader::new(File::open(path)?))
    };
    if input.fill_buf()?.starts_with(&GZIP_MAGIC) {
        input = Box::new(BufReader::new(MultiGzDecoder::new(input)));
    }
    Ok(input)
}

fn parse_time(text: &str) -> Result<LogTime, &'static str> {
    let time = WrittenTime::parse(text).ok_or(NO_TIME)?;
    let zone = time.offset.map_or_else(TimeZone::system, TimeZone::fixed);
    let moments = zone.to_ambiguous_timestamp(time.civil);
    if moments.is_ambiguous() {
        return Err("the clocks were changed at this local time; add an offset such as +01:00");
    }
    moments.unambiguous().map_err(|_out_of_range| NO_TIME)
}

const NO_TIME: &str = "write '2026-03-17 14:00' for local time, or 2026-03-17T14:00:00Z";
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
