//! Helpers for repairing the HTTP/1 responses of old servers. They split header and trailer lines tolerantly (bare LF,
//! stray blanks, folded lines), and write them again in standard form.

pub(super) fn write_field(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    out.extend_from_slice(name);
    out.extend_from_slice(b": ");
    write_text_line(out, value);
}

/// Appends `text` and a CRLF. Each control byte other than a tab is replaced by a space.
pub(super) fn write_text_line(out: &mut Vec<u8>, text: &[u8]) {
    let is_forbidden = |byte: u8| byte.is_ascii_control() && byte != b'\t';
    out.extend(
        text.iter()
            .map(|&byte| if is_forbidden(byte) { b' ' } else { byte }),
    );
    out.extend_from_slice(b"\r\n");
}

/// The lines without their ends, which may be CRLF or LF.
pub(super) fn lines(section: &[u8]) -> impl Iterator<Item = &[u8]> {
    section
        .split(|byte| *byte == b'\n')
        .map(|line| line.strip_suffix(b"\r").unwrap_or(line))
}

pub(super) fn split_at_colon(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let colon = memchr::memchr(b':', line)?;
    Some((&line[..colon], &line[colon + 1..]))
}

pub(super) fn without_blanks(text: &[u8]) -> &[u8] {
    let start = text.iter().position(|byte| !is_blank(byte)).unwrap_or(0);
    let last = text.iter().rposition(|byte| !is_blank(byte));
    last.map_or(&[], |last| &text[start..=last])
}

/// Whether the line starts with a space or tab, and so continues the field of the previous line.
pub(super) fn is_folded(line: &[u8]) -> bool {
    line.first().is_some_and(is_blank)
}

pub(super) fn is_blank(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t')
}
