//! Formats the output of commands for people: tables, counts with their nouns, and names with control characters
//! escaped.

use serde_json::Value;

/// A table of JSON objects. Each column shows the member that it is named after, and is as wide as its widest
/// cell.
pub(super) fn table(members: &[&str], objects: &[Value]) -> String {
    TextTable::new(members).lines(objects)
}

/// A [`table`] that is printed in parts. It keeps only the widths of its columns, which grow when a later
/// part has a wider cell.
pub(super) struct TextTable<'m> {
    members: &'m [&'m str],
    widths: Vec<usize>,
    has_begun: bool,
}

impl<'m> TextTable<'m> {
    pub(super) fn new(members: &'m [&'m str]) -> TextTable<'m> {
        TextTable {
            members,
            widths: vec![0; members.len()],
            has_begun: false,
        }
    }

    /// The lines of these objects. The first part begins with the heading.
    pub(super) fn lines(&mut self, objects: &[Value]) -> String {
        let mut rows: Vec<Vec<String>> = Vec::new();
        if !std::mem::replace(&mut self.has_begun, true) {
            let heading = |member: &&str| member.replace('_', " ").to_uppercase();
            rows.push(self.members.iter().map(heading).collect());
        }
        for object in objects {
            rows.push(self.members.iter().map(|member| cell(&object[member])).collect());
        }
        for row in &rows {
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }
        rows.iter()
            .map(|row| self.line(row))
            .collect::<Vec<_>>()
            .join("\n")
    }

    fn line(&self, row: &[String]) -> String {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&self.widths) {
            line.push_str(cell);
            // Not `{:width$}`, which panics above 65,535.
            line.push_str(&" ".repeat(width - cell.chars().count() + 2));
        }
        line.trim_end().to_owned()
    }
}

/// One value of a JSON object; `-` if there is none.
pub(super) fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => escape_controls(text),
        Value::Null => "-".into(),
        other => other.to_string(),
    }
}

/// Escapes control characters. Names come from requests: unescaped they could send commands to the terminal.
pub(super) fn escape_controls(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || is_invisible(c) {
            plain.extend(c.escape_unicode());
        } else {
            plain.push(c);
        }
    }
    plain
}

/// Escapes the same characters as [`escape_controls`] in a line of JSON or YAML, without changing its meaning. The line may
/// have them only between double quotes.
pub(super) fn escaped_in_quotes(line: &str) -> String {
    let escape = |c: char| match c.is_control() || is_invisible(c) {
        true => format!("\\u{:04x}", u32::from(c)),
        false => c.to_string(),
    };
    line.chars().map(escape).collect()
}

/// Characters that hide the text around them, or turn its direction.
fn is_invisible(c: char) -> bool {
    matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// `1 rule`, `2 rules`.
pub(super) fn counted(n: usize, noun: &str) -> String {
    let plural = if n == 1 { "" } else { "s" };
    format!("{n} {noun}{plural}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{escape_controls, table};

    #[test]
    fn columns_stand_under_their_headings() {
        let objects = [
            json!({ "name": "a", "in_flight": 18_446_744_073_709_551_614_u64, "last": "x" }),
            json!({ "name": "é", "in_flight": null, "last": "yy" }),
        ];
        let table = table(&["name", "in_flight", "last"], &objects);
        let expected =
            "NAME  IN FLIGHT             LAST\na     18446744073709551614  x\né     -                     yy";
        assert_eq!(table, expected);
    }

    #[test]
    fn control_characters_in_a_name_are_escaped() {
        assert_eq!(escape_controls("a\u{1b}[2Jb\nc"), "a\\u{1b}[2Jb\\u{a}c");
    }
}
