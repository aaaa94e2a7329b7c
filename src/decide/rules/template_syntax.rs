//! Parses the template syntax that the rules of all protocols share: fixed text, and placeholders in braces, as in
//! `bucket/{bucket}`. Each protocol decides what its placeholders mean.

use std::fmt::Display;

/// The longest template in the configuration.
pub(super) const TEXT_BYTES_MAX: usize = 512;

/// A piece of a template's text.
pub(super) enum TemplatePiece<'t> {
    /// A fixed text.
    Text(&'t str),
    /// The text between two braces, which says what is filled in.
    Placeholder(&'t str),
}

/// Splits the text of a template, `bucket/{bucket}`, at its braces.
pub(super) fn split(text: &str) -> Result<Vec<TemplatePiece<'_>>, String> {
    if text.is_empty() || text.len() > TEXT_BYTES_MAX || text.chars().any(char::is_control) {
        return Err(format!(
            "{text:?} can't name a resource: it needs 1 to {TEXT_BYTES_MAX} bytes without control characters, as in \"orders/{{id}}\""
        ));
    }
    let mut pieces = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let Some(inside) = rest.strip_prefix('{') else {
            let (plain, tail) = rest.split_at(rest.find('{').unwrap_or(rest.len()));
            if plain.contains('}') {
                return Err(format!("{text:?} closes a brace that it did not open"));
            }
            pieces.push(TemplatePiece::Text(plain));
            rest = tail;
            continue;
        };
        let (name, tail) = inside
            .split_once('}')
            .ok_or_else(|| format!("{text:?} opens a brace and does not close it"))?;
        if matches!(pieces.last(), Some(TemplatePiece::Placeholder(_))) {
            return Err(format!(
                "two parts of {text:?} have no separator, so different resources could get one name: put a slash between them"
            ));
        }
        pieces.push(TemplatePiece::Placeholder(name));
        rest = tail;
    }
    Ok(pieces)
}

/// Reads `{'text'}` at the start of a pattern, which quotes any text as fixed text. Also returns what follows.
pub(super) fn quoted(pattern: &str) -> Option<(&str, &str)> {
    let (text, after) = pattern.strip_prefix("{'")?.split_once("'}")?;
    (!text.is_empty()).then_some((text, after))
}

/// The error for two captures in a row.
pub(super) fn adjacent_captures_error(first: &str, second: &str) -> String {
    format!(
        "{{{first}}}{{{second}}} can be read in several ways, because nothing says where {{{first}}} ends; write one \
         capture, or put the fixed text between them, as in {{{first}}}-{{{second}}}"
    )
}

/// Says which captures a pattern has, for an error.
pub(super) fn list_captures(pattern: &str, captures: impl Iterator<Item = impl Display>) -> String {
    let names: Vec<String> = captures.map(|name| format!("{{{name}}}")).collect();
    match names.is_empty() {
        true => format!("{pattern:?} has no captures"),
        false => format!("{pattern:?} has {}", names.join(", ")),
    }
}
