//! Escapes JSON so that it is safe to show in a terminal or a browser.

use std::fmt::Write as _;

/// Appends the JSON text, and escapes all characters that could control a terminal or change the direction of
/// the text. `json` must have no line breaks between its values. Then such characters only occur inside strings.
pub(crate) fn escape(out: &mut String, json: &str) {
    for c in json.chars() {
        let changes_direction = matches!(c,
            '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}');
        if changes_direction || c.is_control() {
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        } else {
            out.push(c);
        }
    }
}
