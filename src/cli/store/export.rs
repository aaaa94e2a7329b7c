//! Writes and reads the file of `fencegate store export` and `import`. It has a gate's marks (each resource's highest
//! token), its floors (the lowest accepted tokens of resources whose marks were forgotten), its metadata and its resets.
//!
//! `contributing/marks.md` describes the format: one JSON object in each line. The last line has the counts and a
//! checksum. An unknown or wrong line is refused.
//!
//! Editors and shells change the encoding, the line ends, and the white space around lines. The checksum is
//! computed over the lines as fencegate writes them, so it survives such changes and still covers every character
//! of the content.

mod error;
mod lines;

use std::io::{self, BufRead, Write};
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::error::ExportError;
use self::lines::ExportLineReader;
use crate::base::time::rfc3339;
use crate::base::{TokenFormat, hex};
use crate::decide::rules::NamePattern;
use crate::marks::ledger::{
    AuditEntry, Floor, Floors, LedgerContents, Mark, MetadataEntries, MetadataList, ResetAudit, RunMarker,
};
use crate::observe::ProgressLine;

/// A complete export.
#[derive(Debug)]
pub(super) struct LedgerExport {
    /// Where the marks were stored: `file` or `etcd`.
    pub(super) kind: String,
    /// The time of the export, for people.
    pub(super) at: String,
    pub(super) contents: LedgerContents,
    pub(super) metadata_lists: MetadataEntries,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "lowercase")]
enum ExportLine {
    Export(HeaderLine),
    Floor(FloorLine),
    Memo(MetadataLine),
    Mark(MarkLine),
    Reset(ResetLine),
    End(TrailerLine),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct HeaderLine {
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
struct MetadataLine {
    name: MetadataList,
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
struct TrailerLine {
    marks: usize,
    resets: usize,
    /// Only an export with floors has this count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    floors: Option<usize>,
    sha256: String,
}

/// Writes an export.
pub(super) fn write(
    out: &mut dyn Write,
    kind: &str,
    at_ms: u64,
    contents: &LedgerContents,
    metadata_lists: &MetadataEntries,
) -> io::Result<()> {
    let LedgerContents {
        marks,
        resets,
        found,
        floors,
    } = contents;
    let first = ExportLine::Export(HeaderLine {
        format: match (metadata_lists.is_empty(), floors.is_empty()) {
            (true, true) => FORMAT,
            (true, false) => FORMAT_FLOORS,
            (false, _) if metadata_lists.contains_key(&MetadataList::Id) => FORMAT_ID,
            (false, _) => FORMAT_METADATA,
        },
        version: env!("CARGO_PKG_VERSION").into(),
        kind: kind.into(),
        clean: found.clean,
        settle_after_ms: u64::try_from(found.settle_after.as_millis()).unwrap_or(u64::MAX),
        at: rfc3339(at_ms),
    });
    let marks_and_resets = marks
        .iter()
        .map(ExportLine::mark)
        .chain(resets.iter().map(ExportLine::reset));
    let mut sum = Context::new(&SHA256);
    let progress = ProgressLine::start("writing the export", Some(marks.len() + resets.len()));
    let head = std::iter::once(first).chain(floors.all().iter().map(ExportLine::floor));
    let metadata_lists = metadata_lists.iter().flat_map(|(&name, entries)| {
        entries
            .iter()
            .cloned()
            .map(move |entry| ExportLine::Memo(MetadataLine { name, entry }))
    });
    for line in head
        .chain(metadata_lists)
        .chain(marks_and_resets.inspect(|_| progress.advance()))
    {
        let text = line.text()?;
        sum.update(&text);
        out.write_all(&text)?;
    }
    let last = ExportLine::End(TrailerLine {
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

impl ExportLine {
    fn floor(Floor { pattern, mark }: &Floor) -> ExportLine {
        ExportLine::Floor(FloorLine {
            pattern: pattern.to_string(),
            token: mark.format.show(mark.token).to_string(),
            format: mark.format.as_str().into(),
            raised_at_ms: mark.raised_at_ms,
        })
    }

    fn mark((name, mark): (&String, &Mark)) -> ExportLine {
        ExportLine::Mark(MarkLine {
            resource: name.clone(),
            token: mark.format.show(mark.token).to_string(),
            format: mark.format.as_str().into(),
            raised_at_ms: mark.raised_at_ms,
        })
    }

    fn reset(entry: &AuditEntry) -> ExportLine {
        let AuditEntry { mark, audit, .. } = entry;
        ExportLine::Reset(ResetLine {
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
pub(super) fn read(input: impl BufRead) -> Result<LedgerExport, (usize, ExportError)> {
    let mut lines = ExportLineReader::of(input).map_err(|error| (1, error))?;
    read_lines(&mut lines).map_err(|error| (lines.number, error))
}

fn read_lines(lines: &mut ExportLineReader<impl BufRead>) -> Result<LedgerExport, ExportError> {
    let (mut export, format) = read_first(lines.next()?)?;
    let contents = &mut export.contents;
    let progress = ProgressLine::start("reading the export", None);
    loop {
        progress.advance();
        match serde_json::from_slice(lines.next()?)? {
            ExportLine::Floor(line) if format >= FORMAT_FLOORS => add_floor(&mut contents.floors, &line)?,
            ExportLine::Floor(_) => return Err(ExportError::UnexpectedFloor),
            ExportLine::Memo(line) if format >= FORMAT_METADATA => export
                .metadata_lists
                .entry(line.name)
                .or_default()
                .push(line.entry),
            ExportLine::Memo(_) => return Err(ExportError::UnexpectedMetadata { format }),
            ExportLine::Mark(line) => add_mark(contents, line)?,
            ExportLine::Reset(line) => add_reset(contents, line)?,
            ExportLine::Export(_) => {
                return Err(ExportError::SecondExport);
            }
            ExportLine::End(last) => {
                if (last.marks, last.resets) != (contents.marks.len(), contents.resets.len())
                    || last.floors != count(&contents.floors)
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

/// Parses the first line. Returns an export without entries, and the version of its format.
fn read_first(text: &[u8]) -> Result<(LedgerExport, u64), ExportError> {
    // Another version may have other members, so the version is compared before they are read.
    let value: Value = serde_json::from_slice(text)?;
    if let Some(format) = value["format"].as_u64()
        && !(FORMAT..=FORMAT_ID).contains(&format)
    {
        return Err(ExportError::UnknownFormat { format });
    }
    let ExportLine::Export(first) = serde_json::from_slice(text)? else {
        return Err(ExportError::NoFirstLine);
    };
    let contents = LedgerContents {
        found: RunMarker {
            clean: first.clean,
            settle_after: Duration::from_millis(first.settle_after_ms),
        },
        ..LedgerContents::default()
    };
    let export = LedgerExport {
        contents,
        metadata_lists: MetadataEntries::new(),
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
    if last.is_some_and(|last| last.sort_key() >= floor.sort_key()) {
        return Err(ExportError::UnsortedFloors);
    }
    floors.raise(&floor);
    Ok(())
}

fn add_mark(contents: &mut LedgerContents, line: MarkLine) -> Result<(), ExportError> {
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

fn add_reset(contents: &mut LedgerContents, line: ResetLine) -> Result<(), ExportError> {
    let last = contents.resets.last();
    if last.is_some_and(|last| last.sequence >= line.sequence) {
        return Err(ExportError::UnsortedResets);
    }
    contents.resets.push(AuditEntry {
        sequence: line.sequence,
        name: line.resource,
        mark: mark(&line.token, &line.format, line.at_ms)?,
        audit: ResetAudit {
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
/// The format of an export with metadata lists.
const FORMAT_METADATA: u64 = 3;
/// The format of an export of marks that have an id.
const FORMAT_ID: u64 = 4;

#[cfg(test)]
mod tests;
