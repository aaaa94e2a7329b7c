//! Replaces the ids in a path or a key, so that all requests of one kind get the same *shape*. Pure.
//!
//! A shape has `{id}`, `{id2:int}` and so on for its ids, and may end with [`REST`]. A client's own braces are doubled.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// How an id is written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum IdForm {
    Int,
    /// It has a leading zero.
    PaddedInt,
    Uuid,
    /// It has a capital letter.
    CapitalUuid,
    #[serde(other)]
    Other,
}

/// The forms of the first ids in a name.
pub(crate) type IdForms = SmallVec<[IdForm; FORMS_MAX]>;

/// A part of a shape.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Piece {
    /// What the client has sent.
    Text(String),
    /// The name of an id, with its type if it has one.
    Id(String),
    /// See [`REST`].
    Rest,
}

/// As a shape has it.
impl fmt::Display for Piece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Piece::Text(text) => f.write_str(&text.replace('{', "{{").replace('}', "}}")),
            Piece::Id(id) => write!(f, "{{{id}}}"),
            Piece::Rest => f.write_str(REST),
        }
    }
}

/// Takes a shape apart.
pub(crate) fn pieces(shape: &str) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let mut characters = shape.chars().peekable();
    while let Some(character) = characters.next() {
        let is_doubled = matches!(character, '{' | '}') && characters.next_if_eq(&character).is_some();
        match pieces.last_mut() {
            _ if character == '{' && !is_doubled => {
                let name: String = characters.by_ref().take_while(|inside| *inside != '}').collect();
                pieces.push(if name.starts_with('*') {
                    Piece::Rest
                } else {
                    Piece::Id(name)
                });
            }
            Some(Piece::Text(text)) => text.push(character),
            Some(_) | None => pieces.push(Piece::Text(character.into())),
        }
    }
    pieces
}

/// The shape of a request's path. `…` at its end says that the path was cut.
pub(crate) fn of_path(path: &str) -> String {
    match path.strip_suffix('…').and_then(|cut| cut.rsplit_once('/')) {
        Some((start, _)) => match shape(start.as_bytes(), b'/') {
            shape if shape.ends_with(REST) => shape,
            shape => format!("{shape}/{REST}"),
        },
        None => shape(path.as_bytes(), b'/'),
    }
}

/// The shape of all paths below the first segment of this one.
pub(crate) fn of_folder(name: &str) -> String {
    let name = Piece::Text(name[..name.floor_char_boundary(SEGMENT_BYTES_MAX)].into());
    format!("/{name}/{REST}")
}

/// The shape of a key, or of another name. Its ids have no types, because patterns of keys have none.
pub(crate) fn of_key(key: &[u8]) -> String {
    shape(key, b':')
}

/// The forms of the ids in a resource's name.
pub(super) fn forms_in(name: &str) -> IdForms {
    let segments = name.as_bytes().split(|byte| matches!(byte, b'/' | b':'));
    let forms = segments.filter_map(|segment| Some(find_id(segment)?.1));
    forms.take(FORMS_MAX).collect()
}

fn shape(text: &[u8], separator: u8) -> String {
    let mut shape = Vec::with_capacity(SHAPE_BYTES_MAX);
    let mut ids = 0;
    for (index, segment) in text.split(|byte| *byte == separator).enumerate() {
        if index > 0 {
            shape.push(separator);
        }
        if shape.len() > SHAPE_BYTES_MAX {
            shape.extend_from_slice(REST.as_bytes());
            break;
        }
        let Some((place, form)) = find_id(segment) else {
            push_text(&mut shape, segment);
            continue;
        };
        ids += 1;
        push_text(&mut shape, &segment[..place.start]);
        push_id(
            &mut shape,
            ids,
            if separator == b'/' { form } else { IdForm::Other },
        );
        push_text(&mut shape, &segment[place.end..]);
    }
    String::from_utf8(shape).expect("a segment that is no text counts as an id")
}

fn push_text(shape: &mut Vec<u8>, text: &[u8]) {
    for byte in text {
        shape.push(*byte);
        if matches!(byte, b'{' | b'}') {
            shape.push(*byte);
        }
    }
}

fn push_id(shape: &mut Vec<u8>, number: usize, form: IdForm) {
    shape.extend_from_slice(b"{id");
    if number > 1 {
        shape.extend_from_slice(number.to_string().as_bytes());
    }
    shape.extend_from_slice(match form {
        IdForm::Int | IdForm::PaddedInt => b":int}",
        IdForm::Uuid | IdForm::CapitalUuid => b":uuid}",
        IdForm::Other => b"}",
    });
}

/// Where a segment has an id. A segment that is long or no text counts as one.
#[inline]
fn find_id(segment: &[u8]) -> Option<(Range<usize>, IdForm)> {
    let whole = |form| Some((0..segment.len(), form));
    match segment {
        _ if segment.len() > SEGMENT_BYTES_MAX => whole(IdForm::Other),
        // Most segments are one of these two.
        _ if segment.iter().all(u8::is_ascii_lowercase) => None,
        _ if segment.iter().all(u8::is_ascii_digit) => whole(form_of_number(segment)),
        _ if str::from_utf8(segment).is_err() || segment.iter().any(u8::is_ascii_control) => {
            whole(IdForm::Other)
        }
        _ => find_in_words(segment),
    }
}

fn form_of_number(digits: &[u8]) -> IdForm {
    match digits {
        [b'0', _, ..] => IdForm::PaddedInt,
        _ => IdForm::Int,
    }
}

/// Several ids count as one, together with the text between them.
fn find_in_words(segment: &[u8]) -> Option<(Range<usize>, IdForm)> {
    let mut found: Option<(Range<usize>, IdForm)> = None;
    let mut at = 0;
    while at < segment.len() {
        let rest = &segment[at..];
        let (len, form) = match rest {
            // An address for mail, also with percent-encoding.
            [b'@', ..] | [b'%', b'4', b'0', ..] if at > 0 => return Some((0..segment.len(), IdForm::Other)),
            [b'%', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => (3, None),
            [first, ..] if first.is_ascii_alphanumeric() => read_word(rest),
            _ => (1, None),
        };
        if let Some(form) = form {
            found = Some(match found {
                None => (at..at + len, form),
                Some((first, _)) => (first.start..at + len, IdForm::Other),
            });
        }
        at += len;
    }
    found
}

/// The length of the word at the start of the text, and its form if it is an id. Words such as `v2`, `sha256` and
/// `oauth2callback` are none.
fn read_word(text: &[u8]) -> (usize, Option<IdForm>) {
    let len = text
        .iter()
        .take_while(|byte| byte.is_ascii_alphanumeric())
        .count();
    if len == 8
        && let Some(uuid) = text.get(..UUID_BYTES).filter(|start| is_uuid(start))
    {
        let has_capitals = uuid.iter().any(u8::is_ascii_uppercase);
        return (
            UUID_BYTES,
            Some(if has_capitals {
                IdForm::CapitalUuid
            } else {
                IdForm::Uuid
            }),
        );
    }
    let word = &text[..len];
    let digits = word.iter().filter(|byte| byte.is_ascii_digit()).count();
    let numbers = || {
        word.split(u8::is_ascii_alphabetic)
            .filter(|number| !number.is_empty())
            .count()
    };
    let is_random = digits >= 4 || digits > 0 && (len >= 20 || len >= 7 && numbers() > 1);
    let form = match digits == len {
        true => Some(form_of_number(word)),
        false => is_random.then_some(IdForm::Other),
    };
    (len, form)
}

fn is_uuid(text: &[u8]) -> bool {
    text.iter().enumerate().all(|(at, byte)| match at {
        8 | 13 | 18 | 23 => *byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    })
}

/// Stands for all further segments.
const REST: &str = "{*rest}";
/// No further segment follows after so many bytes.
const SHAPE_BYTES_MAX: usize = 160;
/// A longer segment counts as an id.
const SEGMENT_BYTES_MAX: usize = 64;
const UUID_BYTES: usize = 36;
const FORMS_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use super::{IdForm, forms_in, of_key, of_path};

    #[test]
    fn ids_are_replaced_and_words_stay() {
        for (path, shape) in [
            ("/", "/"),
            ("/orders/7", "/orders/{id:int}"),
            ("/orders/007/items/2/", "/orders/{id:int}/items/{id2:int}/"),
            ("/api/v2/oauth2callback/sha256", "/api/v2/oauth2callback/sha256"),
            (
                "/u/123E4567-e89b-12d3-a456-426614174000.json",
                "/u/{id:uuid}.json",
            ),
            ("/reports/daily-2027-01-05.csv", "/reports/daily-{id}.csv"),
            ("/customers/cus_9s6XKzkNRiz8i3", "/customers/cus_{id}"),
            ("/commits/a1b2c3d", "/commits/{id}"),
            ("/users/ann@example.com/keys", "/users/{id}/keys"),
            ("/users/ann%40example.com", "/users/{id}"),
            ("/my%20file", "/my%20file"),
            ("/{id}/é", "/{{id}}/é"),
            ("/a/very-long-name-that-was-c…", "/a/{*rest}"),
        ] {
            assert_eq!(of_path(path), shape);
        }
    }

    #[test]
    fn a_key_keeps_its_hash_tag_and_loses_its_bytes() {
        assert_eq!(of_key(b"{user:17}:cart"), "{{user:{id}}}:cart");
        assert_eq!(of_key(b"blob:\xff\x00:\x1b[2J"), "blob:{id}:{id2}");
    }

    #[test]
    fn a_shape_is_short_whatever_the_client_sends() {
        for piece in [
            "/",
            "/a",
            "/1",
            "{",
            "/{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{{",
            "é",
        ] {
            assert!(of_path(&piece.repeat(10_000)).len() < 320, "{piece}");
        }
    }

    #[test]
    fn other_spellings_of_an_id_have_other_forms() {
        assert_eq!(forms_in("order/7")[..], [IdForm::Int]);
        assert_eq!(forms_in("order/007")[..], [IdForm::PaddedInt]);
        assert_eq!(forms_in("order/batch")[..], []);
    }
}
