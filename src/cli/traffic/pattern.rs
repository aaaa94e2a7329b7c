//! For `fencegate traffic --suggest`: turns a *shape* into the pattern of a rule and the name of a resource. A
//! shape is an observed path or key with placeholders for its ids, such as `/orders/{id}`.
//!
//! Text from a client always stays literal text in the pattern, even if it looks like pattern syntax.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use crate::base::percent::decoded;
use crate::decide::rules::PathPattern;
use crate::decide::rules::redis::KeyPattern;
use crate::observe::recent::traffic::shape::{ShapePiece, pieces};

/// The parts of a rule that matches the requests of one shape.
pub(super) struct PatternDraft {
    pub(super) pattern: String,
    /// The resource's name: the shape up to its first id, because a coarser resource is safer.
    pub(super) resource: String,
    /// The words of the shape, as the name of a rule.
    pub(super) name: String,
    pub(super) width: PatternWidth,
}

/// How much a pattern matches. If two patterns can match the same request, the narrower one has the lower value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct PatternWidth {
    /// The pattern ends with a wildcard.
    takes_rest: bool,
    ids: usize,
    /// The length of its literal text. More text makes a pattern narrower.
    fixed_bytes: Reverse<usize>,
}

/// For each prefix of some path shapes, the kinds of ids that follow it.
pub(super) struct IdsByPrefix(HashMap<String, HashSet<String>>);

impl IdsByPrefix {
    pub(super) fn of<'s>(shapes: impl Iterator<Item = &'s str>) -> IdsByPrefix {
        let mut by_prefix = HashMap::<_, HashSet<_>>::new();
        for (prefix, piece) in shapes.flat_map(with_prefixes) {
            if !matches!(piece, ShapePiece::Text(_)) {
                by_prefix.entry(prefix).or_default().insert(piece.to_string());
            }
        }
        IdsByPrefix(by_prefix)
    }

    /// The shape for a path's rule. An id loses its type if ids of other types follow the same prefix, because a rule
    /// with a type would refuse those other ids. A trailing slash is removed, because patterns ignore it.
    pub(super) fn widen(&self, shape: &str) -> String {
        let shape = shape
            .strip_suffix('/')
            .filter(|rest| !rest.is_empty())
            .unwrap_or(shape);
        let write = |(prefix, piece): (String, ShapePiece)| match self.0.get(&prefix) {
            Some(ids) if ids.len() > 1 => untyped(&piece).to_string(),
            Some(_) | None => piece.to_string(),
        };
        with_prefixes(shape).into_iter().map(write).collect()
    }
}

/// Each piece of the shape, with the prefix before it. The ids in the prefix have no types.
fn with_prefixes(shape: &str) -> Vec<(String, ShapePiece)> {
    let mut before = String::new();
    let mut placed = Vec::new();
    for piece in pieces(shape) {
        let text = untyped(&piece).to_string();
        placed.push((before.clone(), piece));
        before += &text;
    }
    placed
}

fn untyped(piece: &ShapePiece) -> ShapePiece {
    match piece {
        ShapePiece::Id(id) => ShapePiece::Id(id.split_once(':').map_or(&**id, |(name, _)| name).into()),
        other => other.clone(),
    }
}

/// The rule for a path's shape. `None` if no pattern can match the path.
pub(super) fn for_path(shape: &str) -> Option<PatternDraft> {
    let mut all = pieces(shape);
    let mut pattern = String::new();
    for piece in &mut all {
        match piece {
            ShapePiece::Text(text) => {
                *text = String::from_utf8(decoded(text)?).ok()?;
                let segments: Vec<String> = text.split('/').map(quote_literal).collect();
                pattern += &segments.join("/");
            }
            ShapePiece::Id(_) | ShapePiece::Rest => pattern += &piece.to_string(),
        }
    }
    PathPattern::parse(&pattern).ok()?;
    Some(draft(pattern, &all))
}

/// The rule for a key's shape. `None` if no pattern can match the key.
pub(super) fn for_key(shape: &str) -> Option<PatternDraft> {
    let all = pieces(shape);
    let write = |piece: &ShapePiece| match piece {
        ShapePiece::Text(text) => quote_literal(text),
        ShapePiece::Id(_) => piece.to_string(),
        ShapePiece::Rest => "*".into(),
    };
    let pattern: String = all.iter().map(write).collect();
    KeyPattern::parse(&pattern).ok()?;
    Some(draft(pattern, &all))
}

/// The pattern for a user's name. `None` if the name itself contains a `*`.
pub(super) fn for_user(shape: &str) -> Option<String> {
    let write = |piece: ShapePiece| match piece {
        ShapePiece::Text(text) => (!text.contains('*')).then_some(text),
        ShapePiece::Id(_) | ShapePiece::Rest => Some("*".into()),
    };
    pieces(shape).into_iter().map(write).collect()
}

/// Whether a rule can list this text as a command.
pub(super) fn is_command(text: &str) -> bool {
    let is_word = |word: &str| {
        word.starts_with(|first: char| first.is_ascii_alphabetic())
            && word
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    text.splitn(2, ' ').all(is_word)
}

/// Quotes a text that could be read as the syntax of a pattern.
fn quote_literal(text: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "-_.:/".contains(character);
    match text.chars().all(is_plain) && !text.starts_with(':') || text == ":" {
        true => text.into(),
        false => format!("{{'{text}'}}"),
    }
}

fn draft(pattern: String, pieces: &[ShapePiece]) -> PatternDraft {
    let first_id = pieces.iter().position(|piece| matches!(piece, ShapePiece::Id(_)));
    let mut resource = words(&pieces[..first_id.unwrap_or(pieces.len())]);
    resource.extend(first_id.map(|_| "{id}".to_owned()));
    let or_root = |text: String| if text.is_empty() { "root".into() } else { text };
    PatternDraft {
        pattern,
        resource: or_root(resource.join("/")),
        name: or_root(name_of(&words(pieces).join(" "))),
        width: PatternWidth {
            takes_rest: pieces.contains(&ShapePiece::Rest),
            ids: pieces
                .iter()
                .filter(|piece| matches!(piece, ShapePiece::Id(_)))
                .count(),
            fixed_bytes: Reverse(texts(pieces).map(str::len).sum()),
        },
    }
}

fn texts(pieces: &[ShapePiece]) -> impl Iterator<Item = &str> {
    pieces.iter().filter_map(|piece| match piece {
        ShapePiece::Text(text) => Some(&**text),
        ShapePiece::Id(_) | ShapePiece::Rest => None,
    })
}

fn words(pieces: &[ShapePiece]) -> Vec<String> {
    let words = texts(pieces)
        .flat_map(|text| text.split(|character: char| !character.is_alphanumeric() && character != '-'));
    let words = words
        .map(|word| word.trim_matches('-'))
        .filter(|word| !word.is_empty());
    words.map(str::to_owned).collect()
}

/// The letters and digits of a text, with dashes between its words. It may be empty.
pub(super) fn name_of(text: &str) -> String {
    let words = text.split(|character: char| !character.is_ascii_alphanumeric());
    let mut name = words
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join("-");
    name.truncate(NAME_BYTES_MAX);
    name.to_ascii_lowercase()
}

/// The limit leaves room for the number that makes a name unique.
const NAME_BYTES_MAX: usize = 48;
