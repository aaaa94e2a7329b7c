//! Replaces the ids in a path or a key with placeholders. The result is a *shape*, by which the traffic report groups
//! requests: `/orders/7` and `/orders/8` both become `/orders/{id:int}`. This module does no I/O.
//!
//! A shape has `{id}`, `{id2:int}` and so on for its ids, and may end with [`REST`]. A client's own braces are doubled.

use std::fmt;
use std::hash::{Hash, Hasher};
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
pub(crate) type IdForms = SmallVec<IdForm, FORMS_MAX>;

/// A part of a request. It is hashed and shown as its shape, so a request of a known kind needs no allocation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ShapedText<'a> {
    /// It has no ids, or is a rule's pattern.
    Fixed(&'a str),
    /// A path. `…` at its end says that it was cut.
    Path(&'a str),
    /// The first segment of a path, which stands for all paths below it.
    Folder(&'a str),
    /// A key, or another name. Its ids have no types, because patterns of keys have none.
    Key(&'a [u8]),
}

/// The next bytes of a shape.
#[derive(Clone, Copy)]
enum ShapeChunk<'a> {
    /// What the client has sent. It is UTF-8.
    Sent(&'a [u8]),
    /// Text of the gate or of a rule, which needs no escapes.
    Own(&'a str),
    Separator(u8),
    Id(IdForm),
}

impl<'a> ShapedText<'a> {
    #[inline]
    fn write(self, mut put: impl FnMut(ShapeChunk<'a>)) {
        let (text, separator, has_rest) = match self {
            ShapedText::Fixed(text) => return put(ShapeChunk::Own(text)),
            ShapedText::Path(path) => match path.strip_suffix('…').and_then(|cut| cut.rsplit_once('/')) {
                Some((start, _)) => (start.as_bytes(), b'/', true),
                None => (path.as_bytes(), b'/', false),
            },
            ShapedText::Folder(name) => {
                put(ShapeChunk::Separator(b'/'));
                put(ShapeChunk::Sent(
                    &name.as_bytes()[..name.floor_char_boundary(SEGMENT_BYTES_MAX)],
                ));
                (&[][..], b'/', true)
            }
            ShapedText::Key(key) => (key, b':', false),
        };
        if !write_segments(text, separator, &mut put) || has_rest {
            put(ShapeChunk::Separator(separator));
            put(ShapeChunk::Own(REST));
        }
    }
}

/// Passes the shape of each segment to `put`. Returns false if it has left segments out, because the shape got too long.
#[inline]
fn write_segments<'a>(text: &'a [u8], separator: u8, put: &mut impl FnMut(ShapeChunk<'a>)) -> bool {
    let mut len = 0;
    for segment in text.split(|byte| *byte == separator) {
        if len > SHAPE_BYTES_MAX {
            return false;
        } else if len > 0 {
            put(ShapeChunk::Separator(separator));
        }
        let Some((place, form)) = find_id(segment) else {
            put(ShapeChunk::Sent(segment));
            len += 1 + segment.len();
            continue;
        };
        put(ShapeChunk::Sent(&segment[..place.start]));
        put(ShapeChunk::Id(match form {
            IdForm::Int | IdForm::PaddedInt if separator == b'/' => IdForm::Int,
            IdForm::Uuid | IdForm::CapitalUuid if separator == b'/' => IdForm::Uuid,
            _ => IdForm::Other,
        }));
        put(ShapeChunk::Sent(&segment[place.end..]));
        len += ID_BYTES + segment.len() - place.len();
    }
    true
}

impl Hash for ShapedText<'_> {
    #[inline]
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.write(|output| match output {
            ShapeChunk::Sent([]) => {}
            ShapeChunk::Sent(bytes) => hasher.write(bytes),
            ShapeChunk::Own(text) => hasher.write(text.as_bytes()),
            ShapeChunk::Separator(byte) => hasher.write_u8(byte),
            ShapeChunk::Id(form) => hasher.write_u8(1 + form as u8),
        });
    }
}

impl fmt::Display for ShapedText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shape = String::new();
        let mut ids = 0;
        self.write(|output| match output {
            ShapeChunk::Sent(bytes) => {
                shape += &ShapePiece::Text(String::from_utf8_lossy(bytes).into()).to_string()
            }
            ShapeChunk::Own(text) => shape += text,
            ShapeChunk::Separator(byte) => shape.push(byte.into()),
            ShapeChunk::Id(form) => {
                ids += 1;
                shape += &ShapePiece::Id(name_of_id(ids, form)).to_string();
            }
        });
        f.write_str(&shape)
    }
}

fn name_of_id(number: usize, form: IdForm) -> String {
    let name = if number > 1 {
        format!("id{number}")
    } else {
        "id".into()
    };
    match form {
        IdForm::Int | IdForm::PaddedInt => name + ":int",
        IdForm::Uuid | IdForm::CapitalUuid => name + ":uuid",
        IdForm::Other => name,
    }
}

/// A part of a shape.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ShapePiece {
    /// What the client has sent.
    Text(String),
    /// The name of an id, with its type if it has one.
    Id(String),
    /// See [`REST`].
    Rest,
}

/// Writes the piece in the syntax of a shape.
impl fmt::Display for ShapePiece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ShapePiece::Text(text) => f.write_str(&text.replace('{', "{{").replace('}', "}}")),
            ShapePiece::Id(id) => write!(f, "{{{id}}}"),
            ShapePiece::Rest => f.write_str(REST),
        }
    }
}

/// Takes a shape apart.
pub(crate) fn pieces(shape: &str) -> Vec<ShapePiece> {
    let mut pieces = Vec::new();
    let mut characters = shape.chars().peekable();
    while let Some(character) = characters.next() {
        let is_doubled = matches!(character, '{' | '}') && characters.next_if_eq(&character).is_some();
        match pieces.last_mut() {
            _ if character == '{' && !is_doubled => {
                let name: String = characters.by_ref().take_while(|inside| *inside != '}').collect();
                pieces.push(if name.starts_with('*') {
                    ShapePiece::Rest
                } else {
                    ShapePiece::Id(name)
                });
            }
            Some(ShapePiece::Text(text)) => text.push(character),
            Some(_) | None => pieces.push(ShapePiece::Text(character.into())),
        }
    }
    pieces
}

/// The forms of the ids in a resource's name.
pub(super) fn forms_in(name: &str) -> IdForms {
    let segments = name.as_bytes().split(|byte| matches!(byte, b'/' | b':'));
    let forms = segments.filter_map(|segment| Some(find_id(segment)?.1));
    forms.take(FORMS_MAX).collect()
}

/// The range and the form of the id in a segment. A segment that is long, or is not text, counts as one id.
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

/// Finds the ids among the words of a segment. Several ids count as one, together with the text between them.
fn find_in_words(segment: &[u8]) -> Option<(Range<usize>, IdForm)> {
    let mut found: Option<(Range<usize>, IdForm)> = None;
    let mut at = 0;
    while at < segment.len() {
        let rest = &segment[at..];
        let (len, form) = match rest {
            // A mail address, also with percent-encoding.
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
/// `oauth2callback` are not ids.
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
/// The approximate length of an id's placeholder.
const ID_BYTES: usize = 10;
const UUID_BYTES: usize = 36;
const FORMS_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, RandomState};

    use super::{IdForm, ShapedText, forms_in};

    fn of_path(path: &str) -> String {
        ShapedText::Path(path).to_string()
    }

    fn of_key(key: &[u8]) -> String {
        ShapedText::Key(key).to_string()
    }

    #[test]
    fn paths_have_the_same_hash_if_they_have_the_same_shape() {
        let paths = [
            "/a/7",
            "/a/007",
            "/a/7/",
            "/a/x7",
            "/a/7x",
            "/a/a1b2c3d",
            "/a/b",
            "/ab",
            "/a/b-1",
            "/a/1-b",
            "/a/b…",
        ];
        let hasher = RandomState::new();
        let hash = |path| hasher.hash_one(ShapedText::Path(path));
        for one in paths {
            for other in paths {
                assert_eq!(
                    hash(one) == hash(other),
                    of_path(one) == of_path(other),
                    "{one} {other}"
                );
            }
        }
    }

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
            assert!(of_path(&piece.repeat(10_000)).len() < 500, "{piece}");
        }
    }

    #[test]
    fn other_spellings_of_an_id_have_other_forms() {
        assert_eq!(forms_in("order/7")[..], [IdForm::Int]);
        assert_eq!(forms_in("order/007")[..], [IdForm::PaddedInt]);
        assert_eq!(forms_in("order/batch")[..], []);
    }
}
