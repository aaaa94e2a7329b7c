//! Parses the arguments of `fencegate guard` and `--guard`: a table's name, and a pattern such as `order/{id}` that
//! gives the name of each row's resource. Names keep their letter case, with or without quotes.

use std::fmt;
use std::str::FromStr;

#[derive(Clone)]
pub(crate) struct TableName {
    pub(super) schema: Option<String>,
    pub(super) name: String,
    written: String,
}

/// A pattern that builds the name of a row's resource from its columns, such as `order/{id}`.
#[derive(Clone)]
pub(crate) struct RowPattern {
    pub(super) parts: Vec<RowPatternPart>,
    written: String,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum RowPatternPart {
    Text(String),
    Column(String, ColumnEncoding),
}

/// How the value of a column becomes text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ColumnEncoding {
    Plain,
    /// Bytes, as lowercase hexadecimal digits.
    Hex,
    /// A UUID in lowercase with hyphens, however the column stores it.
    Uuid,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum GuardNameError {
    #[error("a name or a pattern can't be empty")]
    Empty,
    #[error("a name or a pattern can't have a control character")]
    Control,
    #[error("a quote is not closed; write it twice if it is a part of the name")]
    OpenQuote,
    #[error("write TABLE or SCHEMA.TABLE, with double quotes around a name that has a dot")]
    Table,
    #[error("write a column as {{id}}, {{id:hex}} or {{id:uuid}}, and any other brace twice")]
    Brace,
    #[error("write TABLE=PATTERN, for example orders=order/{{id}}")]
    NoPattern,
}

impl TableName {
    /// Parses a table's name at the start of `rest`, and removes it there. An unquoted name ends at any of `ends`.
    pub(super) fn take(rest: &mut &str, ends: &[char]) -> Result<TableName, GuardNameError> {
        let whole = *rest;
        let first = take_name(rest, ends)?;
        let (schema, name) = match eat(rest, ".") {
            true => (Some(first), take_name(rest, ends)?),
            false => (None, first),
        };
        let written = whole[..whole.len() - rest.len()].to_owned();
        Ok(TableName {
            schema,
            name,
            written,
        })
    }

    /// The quoted `name` of an object, qualified with the table's schema if the table has one.
    pub(super) fn qualify(&self, name: &str, quote: fn(&str) -> String) -> String {
        match &self.schema {
            Some(schema) => format!("{}.{}", quote(schema), quote(name)),
            None => quote(name),
        }
    }
}

impl FromStr for TableName {
    type Err = GuardNameError;

    fn from_str(mut text: &str) -> Result<TableName, GuardNameError> {
        let table = TableName::take(&mut text, &['.'])?;
        text.is_empty().then_some(table).ok_or(GuardNameError::Table)
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.written)
    }
}

impl RowPattern {
    pub(super) fn columns(&self) -> impl Iterator<Item = (&str, ColumnEncoding)> {
        self.parts.iter().filter_map(|part| match part {
            RowPatternPart::Text(_) => None,
            RowPatternPart::Column(name, encoding) => Some((&**name, *encoding)),
        })
    }
}

impl FromStr for RowPattern {
    type Err = GuardNameError;

    fn from_str(mut rest: &str) -> Result<RowPattern, GuardNameError> {
        let written = validated_text(rest)?;
        let mut parts = Vec::new();
        while let Some(character) = rest.chars().next() {
            rest = &rest[character.len_utf8()..];
            match (character, parts.last_mut()) {
                ('{', _) if !eat(&mut rest, "{") => parts.push(take_column(&mut rest)?),
                ('}', _) if !eat(&mut rest, "}") => return Err(GuardNameError::Brace),
                (_, Some(RowPatternPart::Text(text))) => text.push(character),
                _ => parts.push(RowPatternPart::Text(character.into())),
            }
        }
        Ok(RowPattern { parts, written })
    }
}

impl fmt::Display for RowPattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.written)
    }
}

/// Parses a column's placeholder. `rest` begins after the opening brace.
fn take_column(rest: &mut &str) -> Result<RowPatternPart, GuardNameError> {
    let name = take_name(rest, &[':', '{', '}'])?;
    let ends = [
        ("}", ColumnEncoding::Plain),
        (":hex}", ColumnEncoding::Hex),
        (":uuid}", ColumnEncoding::Uuid),
    ];
    let (_, encoding) = ends
        .into_iter()
        .find(|(end, _)| eat(rest, end))
        .ok_or(GuardNameError::Brace)?;
    Ok(RowPatternPart::Column(name, encoding))
}

fn take_name(rest: &mut &str, ends: &[char]) -> Result<String, GuardNameError> {
    let Some(quote) = ["\"", "`"].into_iter().find(|quote| rest.starts_with(quote)) else {
        let (name, behind) = rest.split_at(rest.find(ends).unwrap_or(rest.len()));
        *rest = behind;
        return validated_text(name);
    };
    let mut pieces = Vec::new();
    while eat(rest, quote) {
        let (piece, behind) = rest.split_once(quote).ok_or(GuardNameError::OpenQuote)?;
        pieces.push(piece);
        *rest = behind;
    }
    validated_text(&pieces.join(quote))
}

fn validated_text(text: &str) -> Result<String, GuardNameError> {
    match text {
        "" => Err(GuardNameError::Empty),
        _ if text.contains(char::is_control) => Err(GuardNameError::Control),
        _ => Ok(text.to_owned()),
    }
}

/// Removes `start` from the beginning of `rest`. Returns whether it was there.
fn eat(rest: &mut &str, start: &str) -> bool {
    rest.strip_prefix(start)
        .inspect(|behind| *rest = behind)
        .is_some()
}
