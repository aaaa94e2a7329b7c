//! Escapes and shortens untrusted text from a client or a server, before `hold` prints it in a message.

/// The start of a text, with control characters escaped so that a terminal doesn't interpret them.
pub(super) fn printable(text: &str) -> String {
    let mut shown = String::new();
    for sign in text.chars().take(SHOWN_MAX) {
        match sign {
            '\\' | '\'' | '"' => shown.push(sign),
            _ => shown.extend(sign.escape_debug()),
        }
    }
    if text.chars().nth(SHOWN_MAX).is_some() {
        shown.push('…');
    }
    shown
}

const SHOWN_MAX: usize = 300;
