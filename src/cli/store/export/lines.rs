//! Reads the lines of an export file for `fencegate store import`, and computes their checksum. The file may be in
//! any Unicode encoding. Empty lines are skipped.

use std::io::{BufRead, Chain, Cursor, Read as _};

use aws_lc_rs::digest::{Context, SHA256};
use serde::de::IgnoredAny;

use super::error::ExportError;
use crate::base::encoding::TextEncoding;

pub(super) struct ExportLineReader<R> {
    /// The first bytes, from which the encoding was detected, and then the rest of the input.
    input: Chain<Cursor<Vec<u8>>, R>,
    encoding: TextEncoding,
    /// The number of the current line.
    pub(super) number: usize,
    /// The current line with its end.
    text: String,
    /// The checksum of the earlier lines, each with only a line feed at its end.
    normalized_sum: Context,
    /// The checksum of the earlier lines exactly as they are, if that differs from `normalized_sum`. Another program that
    /// writes exports with CRLF computes its checksum in this way.
    verbatim_sum: Option<Context>,
}

impl<R: BufRead> ExportLineReader<R> {
    pub(super) fn of(mut input: R) -> Result<ExportLineReader<R>, ExportError> {
        let mut start = Vec::new();
        input.by_ref().take(4).read_to_end(&mut start)?;
        Ok(ExportLineReader {
            encoding: TextEncoding::of(&start),
            input: Cursor::new(start).chain(input),
            number: 0,
            text: String::new(),
            normalized_sum: Context::new(&SHA256),
            verbatim_sum: None,
        })
    }

    /// The next line, without the white space around it.
    pub(super) fn next(&mut self) -> Result<&[u8], ExportError> {
        self.sum_line();
        self.advance()?;
        let line = self.text.trim_ascii();
        if !self.text.ends_with('\n') && serde_json::from_str::<IgnoredAny>(line).is_err() {
            return Err(ExportError::Truncated);
        }
        Ok(line.as_bytes())
    }

    /// The checksums of all lines before the current one. One of them must be the export's.
    pub(super) fn sums(&self) -> impl Iterator<Item = Context> {
        self.verbatim_sum.iter().chain([&self.normalized_sum]).cloned()
    }

    pub(super) fn expect_end(&mut self) -> Result<(), ExportError> {
        self.advance()?;
        match self.text.is_empty() {
            true => Ok(()),
            false => Err(ExportError::AfterEnd),
        }
    }

    fn sum_line(&mut self) {
        let clean = self.text.trim_ascii();
        if clean.is_empty() {
            return;
        }
        if self.text.strip_suffix('\n') != Some(clean) {
            self.verbatim_sum
                .get_or_insert_with(|| self.normalized_sum.clone());
        }
        if let Some(sum) = &mut self.verbatim_sum {
            sum.update(self.text.as_bytes());
        }
        self.normalized_sum.update(clean.as_bytes());
        self.normalized_sum.update(b"\n");
    }

    /// Goes to the next line that has more than white space. At the end of the input, the text is empty.
    fn advance(&mut self) -> Result<(), ExportError> {
        loop {
            self.number += 1;
            let bytes = self.read_line()?;
            let decoded = self.encoding.decode(&bytes);
            self.text = decoded.map_err(|_| ExportError::Encoding(self.encoding.name()))?;
            if bytes.is_empty() || !self.text.trim_ascii().is_empty() {
                return Ok(());
            }
        }
    }

    fn read_line(&mut self) -> Result<Vec<u8>, ExportError> {
        let mut bytes = Vec::new();
        let unit_bytes = self.encoding.unit_bytes;
        let mut input = self.input.by_ref().take(LINE_BYTES_MAX * unit_bytes as u64);
        // In UTF-16 and UTF-32, the byte of a line feed can also be a part of another character.
        while input.read_until(b'\n', &mut bytes)? > 0 {
            let rest_of_unit = bytes.len().next_multiple_of(unit_bytes) - bytes.len();
            let mut rest = input.by_ref().take(rest_of_unit as u64);
            rest.read_to_end(&mut bytes)?;
            let last = &bytes[bytes.len().saturating_sub(unit_bytes)..];
            if self.encoding.unit(last) == u32::from(b'\n') {
                return Ok(bytes);
            }
        }
        match input.limit() {
            0 => Err(ExportError::LongLine {
                bytes_max: LINE_BYTES_MAX,
            }),
            _ => Ok(bytes),
        }
    }
}

/// Only a metadata entry with thousands of rules comes near this limit. Without it, a wrong file could fill the
/// memory.
const LINE_BYTES_MAX: u64 = 16 << 20;
