//! The format of an export, which `contributing/marks.md` describes: JSON objects, one in each line. The last line
//! has the number of lines and a checksum. An unknown or wrong line is refused.
//!
//! Editors and shells change the encoding, the ends of lines, and the white space around them. The checksum is
//! that of the lines as fencegate writes them, so it still covers every character of the content.

mod error;
mod lines;

use std::io::{self, BufRead, Write};
use std::time::Duration;

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::error::ExportError;
use self::lines::Lines;
use crate::base::time::rfc3339;
use crate::base::{TokenFormat, hex};
use crate::decide::rules::NamePattern;
use crate::marks::ledger::{
    Audit, AuditEntry, Contents, Floor, Floors, Found, Mark, Memo, MemoEntries, Whole,
};
use crate::observe::Progress;

/// A complete export.
#[derive(Debug)]
pub(super) struct Export {
    /// The kind of the store that it comes from.
    pub(super) kind: String,
    /// The time of the export, for people.
    pub(super) at: String,
    pub(super) whole: Whole,
    pub(super) memos: MemoEntries,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "lowercase")]
enum Line {
    Export(First),
    Floor(FloorLine),
    Memo(MemoLine),
    Mark(MarkLine),
    Reset(ResetLine),
    End(Last),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct First {
    format: u64,
    version: String,
    kind: String,
    clean: bool,
    settle_after_ms: u64,
    at: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FloorLine {
    pattern: String,
    token: String,
    format: String,
    raised_at_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MemoLine {
    name: Memo,
    entry: Value,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MarkLine {
    resource: String,
    token: String,
    format: String,
    raised_at_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ResetLine {
    sequence: u64,
    resource: String,
    token: String,
    format: String,
    at_ms: u64,
    from: String,
    reason: String,
    by: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Last {
    marks: usize,
    resets: usize,
    /// Only an export with floors has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    floors: Option<usize>,
    sha256: String,
}

/// Writes an export.
pub(super) fn write(
    out: &mut dyn Write,
    kind: &str,
    at_ms: u64,
    Whole { contents, floors }: &Whole,
    memos: &MemoEntries,
) -> io::Result<()> {
    let Contents { marks, resets, found } = contents;
    let first = Line::Export(First {
        format: match (memos.is_empty(), floors.is_empty()) {
            (true, true) => FORMAT,
            (true, false) => FORMAT_FLOORS,
            (false, _) if memos.contains_key(&Memo::Id) => FORMAT_ID,
            (false, _) => FORMAT_MEMOS,
        },
        version: env!("CARGO_PKG_VERSION").into(),
        kind: kind.into(),
        clean: found.clean,
        settle_after_ms: u64::try_from(found.settle_after.as_millis()).unwrap_or(u64::MAX),
        at: rfc3339(at_ms),
    });
    let marks_and_resets = marks.iter().map(Line::mark).chain(resets.iter().map(Line::reset));
    let mut sum = Context::new(&SHA256);
    let progress = Progress::start("writing the export", Some(marks.len() + resets.len()));
    let head = std::iter::once(first).chain(floors.all().iter().map(Line::floor));
    let memos = memos.iter().flat_map(|(&name, entries)| {
        entries
            .iter()
            .cloned()
            .map(move |entry| Line::Memo(MemoLine { name, entry }))
    });
    for line in head
        .chain(memos)
        .chain(marks_and_resets.inspect(|_| progress.advance()))
    {
        let text = line.text()?;
        sum.update(&text);
        out.write_all(&text)?;
    }
    let last = Line::End(Last {
        marks: marks.len(),
        resets: resets.len(),
        floors: count(floors),
        sha256: hex(sum.finish().as_ref()),
    });
    out.write_all(&last.text()?)
}

/// The number of floors, as the last line has it.
fn count(floors: &Floors) -> Option<usize> {
    (!floors.is_empty()).then_some(floors.all().len())
}

impl Line {
    fn floor(Floor { pattern, mark }: &Floor) -> Line {
        Line::Floor(FloorLine {
            pattern: pattern.to_string(),
            token: mark.format.show(mark.token).to_string(),
            format: mark.format.as_str().into(),
            raised_at_ms: mark.raised_at_ms,
        })
    }

    fn mark((name, mark): (&String, &Mark)) -> Line {
        Line::Mark(MarkLine {
            resource: name.clone(),
            token: mark.format.show(mark.token).to_string(),
            format: mark.format.as_str().into(),
            raised_at_ms: mark.raised_at_ms,
        })
    }

    fn reset(entry: &AuditEntry) -> Line {
        let AuditEntry { mark, audit, .. } = entry;
        Line::Reset(ResetLine {
            sequence: entry.sequence,
            resource: entry.name.clone(),
            token: mark.format.show(mark.token).to_string(),
            format: mark.format.as_str().into(),
            at_ms: mark.raised_at_ms,
            from: audit.from.clone(),
            reason: audit.reason.clone(),
            by: audit.by.clone(),
        })
    }

    fn text(&self) -> io::Result<Vec<u8>> {
        let mut text = serde_json::to_vec(self)?;
        text.push(b'\n');
        Ok(text)
    }
}

/// Reads an export, and checks all of it.
///
/// # Errors
/// The number of the first wrong line, and what is wrong with it.
pub(super) fn read(input: impl BufRead) -> Result<Export, (usize, ExportError)> {
    let mut lines = Lines::of(input).map_err(|wrong| (1, wrong))?;
    read_lines(&mut lines).map_err(|wrong| (lines.number, wrong))
}

fn read_lines(lines: &mut Lines<impl BufRead>) -> Result<Export, ExportError> {
    let (mut export, format) = read_first(lines.next()?)?;
    let Whole { contents, floors } = &mut export.whole;
    let progress = Progress::start("reading the export", None);
    loop {
        progress.advance();
        match serde_json::from_slice(lines.next()?)? {
            Line::Floor(line) if format >= FORMAT_FLOORS => add_floor(floors, &line)?,
            Line::Floor(_) => return Err(ExportError::UnexpectedFloor),
            Line::Memo(line) if format >= FORMAT_MEMOS => {
                export.memos.entry(line.name).or_default().push(line.entry)
            }
            Line::Memo(_) => return Err(ExportError::UnexpectedMemo { format }),
            Line::Mark(line) => add_mark(contents, line)?,
            Line::Reset(line) => add_reset(contents, line)?,
            Line::Export(_) => {
                return Err(ExportError::SecondExport);
            }
            Line::End(last) => {
                if (last.marks, last.resets) != (contents.marks.len(), contents.resets.len())
                    || last.floors != count(floors)
                    || !lines.sums().any(|sum| hex(sum.finish().as_ref()) == last.sha256)
                {
                    return Err(ExportError::Changed);
                }
                lines.expect_end()?;
                return Ok(export);
            }
        }
    }
}

/// The export so far, and its format.
fn read_first(text: &[u8]) -> Result<(Export, u64), ExportError> {
    // Another version may have other members, so the version is compared before they are read.
    let value: Value = serde_json::from_slice(text)?;
    if let Some(format) = value["format"].as_u64()
        && !(FORMAT..=FORMAT_ID).contains(&format)
    {
        return Err(ExportError::UnknownFormat { format });
    }
    let Line::Export(first) = serde_json::from_slice(text)? else {
        return Err(ExportError::NoFirstLine);
    };
    let mut whole = Whole::default();
    whole.contents.found = Found {
        clean: first.clean,
        settle_after: Duration::from_millis(first.settle_after_ms),
    };
    let export = Export {
        whole,
        memos: MemoEntries::new(),
        kind: first.kind,
        at: first.at,
    };
    Ok((export, first.format))
}

fn add_floor(floors: &mut Floors, line: &FloorLine) -> Result<(), ExportError> {
    let floor = Floor {
        pattern: NamePattern::parse(&line.pattern)
            .ok_or_else(|| ExportError::WrongPattern(line.pattern.clone()))?,
        mark: mark(&line.token, &line.format, line.raised_at_ms)?,
    };
    let last = floors.all().last();
    if last.is_some_and(|last| last.place() >= floor.place()) {
        return Err(ExportError::UnsortedFloors);
    }
    floors.raise(&floor);
    Ok(())
}

fn add_mark(contents: &mut Contents, line: MarkLine) -> Result<(), ExportError> {
    if !contents.resets.is_empty() {
        return Err(ExportError::MarkAfterReset);
    }
    let last = contents.marks.last_key_value();
    if last.is_some_and(|(last, _)| *last >= line.resource) {
        return Err(ExportError::UnsortedMarks);
    }
    let mark = mark(&line.token, &line.format, line.raised_at_ms)?;
    contents.marks.insert(line.resource, mark);
    Ok(())
}

fn add_reset(contents: &mut Contents, line: ResetLine) -> Result<(), ExportError> {
    let last = contents.resets.last();
    if last.is_some_and(|last| last.sequence >= line.sequence) {
        return Err(ExportError::UnsortedResets);
    }
    contents.resets.push(AuditEntry {
        sequence: line.sequence,
        name: line.resource,
        mark: mark(&line.token, &line.format, line.at_ms)?,
        audit: Audit {
            from: line.from,
            reason: line.reason,
            by: line.by,
        },
    });
    Ok(())
}

/// Reads a token, which must be written exactly as fencegate writes it.
fn mark(token: &str, format: &str, raised_at_ms: u64) -> Result<Mark, ExportError> {
    let format = TokenFormat::named(format).ok_or_else(|| ExportError::UnknownTokenFormat {
        format: format.into(),
    })?;
    match format.parse(token.as_bytes()) {
        Ok(read) if format.show(read).to_string() == token => Ok(Mark {
            token: read,
            format,
            raised_at_ms,
        }),
        _ => Err(ExportError::WrongToken {
            token: token.into(),
            format,
        }),
    }
}

/// The version of the export's format.
const FORMAT: u64 = 1;
/// The format of an export with floors.
const FORMAT_FLOORS: u64 = 2;
/// The format of an export with memos.
const FORMAT_MEMOS: u64 = 3;
/// The format of an export of marks that have an id.
const FORMAT_ID: u64 = 4;

#[cfg(test)]
mod tests;
