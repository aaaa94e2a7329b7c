//! Parses a request's body as `multipart/form-data`, so that rules can select its fields.
//!
//! The parsers of stores, such as PHP's and that of Ruby's Rack, differ on almost every mistake in the framing or in
//! the name of a part. So the framing and the names must be well formed in all parts. The content of a part that no
//! rule selects may be anything.

use memchr::memmem;

use super::charset::{Charset, CharsetLabel};
use super::headers::{self, ContentType};
use super::tree::{BodySpan, BodyTree, NodeContent, ROOT};
use super::unreadable::UnreadableBodyError;

pub(super) fn read(
    source: &[u8],
    boundary: &[u8],
    charset: Charset,
) -> Result<BodyTree, UnreadableBodyError> {
    let mut tree = BodyTree::new(source, charset)?;
    let delimiter = [b"--", boundary].concat();
    let mut section = MultipartSection::Preamble;
    for at in memmem::find_iter(source, &delimiter) {
        let Some(next) = section_after(source, at, at + delimiter.len())? else {
            continue;
        };
        match section {
            MultipartSection::Preamble => {}
            MultipartSection::Part { start } => {
                let part = source[start..at].strip_suffix(b"\r\n").unwrap_or_default();
                add_part(&mut tree, part, source).map_err(|cause| invalid(cause, start))?;
            }
            MultipartSection::Epilogue => return Err(invalid("a boundary follows the closing one", at)),
        }
        section = next;
    }
    if section != MultipartSection::Epilogue {
        return Err(invalid("the closing boundary is missing", source.len()));
    }
    tree.close(ROOT);
    Ok(tree)
}

/// False if no parser can find a field in this body.
pub(super) fn may_have_parts(source: &[u8]) -> bool {
    headers::count_ignoring_case(source, DISPOSITION) > 0
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MultipartSection {
    Preamble,
    Part { start: usize },
    Epilogue,
}

/// What begins after the delimiter in `source[start..end]`. `None` if every parser reads these bytes as content.
fn section_after(
    source: &[u8],
    start: usize,
    end: usize,
) -> Result<Option<MultipartSection>, UnreadableBodyError> {
    let before = &source[..start];
    let begins_line = before.is_empty() || before.ends_with(b"\r\n");
    match &source[end..] {
        [b'\r', b'\n', ..] if begins_line => Ok(Some(MultipartSection::Part { start: end + 2 })),
        [b'-', b'-'] | [b'-', b'-', b'\r' | b'\n', ..] if begins_line => Ok(Some(MultipartSection::Epilogue)),
        // Rack also accepts a delimiter in the middle of a line. PHP accepts a delimiter that other text follows.
        [b'\r' | b'\n', ..] | [b'-', b'-', ..] => Err(invalid(LOOSE_BOUNDARY, start)),
        _ if before.is_empty() || before.ends_with(b"\n") => Err(invalid(LOOSE_BOUNDARY, start)),
        _ => Ok(None),
    }
}

fn add_part(tree: &mut BodyTree, part: &[u8], source: &[u8]) -> Result<(), &'static str> {
    let head_end =
        memmem::find(part, b"\r\n\r\n").ok_or("a part has no empty line after its header fields")?;
    let (head, value) = part.split_at(head_end + 4);
    let mut slots = [httparse::EMPTY_HEADER; PART_FIELDS_MAX];
    let fields = part_fields(head, &mut slots).ok_or("a part has invalid or too many header fields")?;
    // Rack also finds this word inside another field.
    if headers::count_ignoring_case(head, DISPOSITION) != 1 {
        return Err("a part needs exactly one Content-Disposition");
    }
    let disposition = headers::single_value(fields, "Content-Disposition").unwrap_or_default();
    let name = part_name(disposition).ok_or("a part needs exactly one plain name, and no name*")?;
    let is_file = headers::parameters(disposition).any(|found| found.is("filename") || found.is("filename*"));
    let content = match value_charset(fields, value, tree.charset) {
        _ if is_file => NodeContent::File,
        Some(charset) => NodeContent::Part {
            value: BodySpan::locate(value, source),
            charset,
        },
        None => NodeContent::EncodedPart,
    };
    tree.push(BodySpan::locate(name, source), content);
    Ok(())
}

/// Parses the header fields of a part. A bare LF needs its own check, because httparse accepts it.
fn part_fields<'h, 'b>(
    head: &'b [u8],
    slots: &'h mut [httparse::Header<'b>],
) -> Option<&'h [httparse::Header<'b>]> {
    let has_plain_lines = memchr::memchr_iter(b'\n', head).all(|at| head[..at].ends_with(b"\r"));
    match httparse::parse_headers(head, slots) {
        Ok(httparse::Status::Complete((length, fields))) if has_plain_lines && length == head.len() => {
            Some(fields)
        }
        _ => None,
    }
}

fn part_name(disposition: &[u8]) -> Option<&[u8]> {
    // Rack also finds a name inside the quotes of another parameter.
    let pieces = disposition.split(|byte| *byte == b';');
    let keys = pieces.map(|piece| headers::split_before(piece, b"=*").0.trim_ascii());
    if keys.filter(|key| key.eq_ignore_ascii_case(b"name")).count() != 1 {
        return None;
    }
    let name = headers::parameters(disposition).find(|parameter| parameter.is("name"))?;
    let is_plain = headers::parameters(disposition).all(|parameter| parameter.has_clear_end);
    is_plain.then_some(name.value)
}

/// The character set of a part's value. `None` if only some stores would read its bytes as its text.
fn value_charset(fields: &[httparse::Header<'_>], value: &[u8], of_form: Charset) -> Option<Charset> {
    let encoding = headers::single_value(fields, "Content-Transfer-Encoding").ok()?;
    let is_plain = |plain: &&str| encoding.eq_ignore_ascii_case(plain.as_bytes());
    let content_type = ContentType::of(fields).ok()?;
    let has_parts = headers::count_ignoring_case(content_type.media_type(), "multipart/") > 0;
    if has_parts || !["", "7bit", "8bit", "binary"].iter().any(is_plain) {
        return None;
    }
    let Some(name) = content_type.charset().ok()? else {
        return Some(of_form);
    };
    let label_of_form = (of_form != Charset::Utf8).then_some(CharsetLabel::AsciiCompatible(of_form));
    Charset::of_form(value, &[Some(CharsetLabel::named(name).ok()?), label_of_form]).ok()
}

fn invalid(cause: &str, offset: usize) -> UnreadableBodyError {
    UnreadableBodyError::new(format_args!(
        "the multipart form is invalid: {cause}, at byte {offset}"
    ))
}

const PART_FIELDS_MAX: usize = 16;
const DISPOSITION: &str = "content-disposition:";
const LOOSE_BOUNDARY: &str = "a boundary is not alone on a line between two CRLF";
