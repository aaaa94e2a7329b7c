//! Describes rules and requests in the simplified form that the rule index sorts by.
//!
//! A *constraint* says how the value of one field must begin or end, for example "the first path segment begins with
//! `orders`". The constraints of a rule are necessary but not sufficient: every request that the rule matches meets
//! them, but the rule may require more.

use std::borrow::Cow;

use smallvec::SmallVec;

use crate::decide::rules::fold::folded;

/// A part of a request, or of a resource's name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum IndexField {
    /// The text between two separators, counted from 0: a segment of a path, for example.
    Part(usize),
    /// A whole key, resource or database.
    Whole,
    Host,
    User,
    /// A header field, by its name in lower case.
    Header(Box<str>),
    Query(Box<str>),
}

/// A request's value for one field.
pub(crate) enum IndexValue<'a> {
    Value(Cow<'a, [u8]>),
    /// The request lacks the field, so no rule with a constraint on it can match.
    Absent,
    /// Backends could read the value in different ways, so any rule could match or refuse the request.
    Unclear,
}

/// The constraints that a request must meet for a rule to match it. The default has none.
#[derive(Clone, Debug, Default)]
pub struct RuleConstraints(Vec<(FieldAnchor, Vec<IndexKey>)>);

/// The start or the end of a field.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct FieldAnchor {
    pub(super) field: IndexField,
    is_end: bool,
}

/// The bytes at the start or the end of a value, in lower case. The bytes of an end are reversed. [`END_OF_VALUE`]
/// follows if the key has the whole value. A value meets a constraint only if its key begins with the constraint's key.
pub(super) type IndexKey = Box<[u8]>;

/// A pattern as bytes. Bytes that never occur in UTF-8 stand for its wildcards.
#[derive(Default)]
pub(crate) struct PatternSketch(Vec<u8>);

/// Any bytes but the separator.
const GAP: u8 = 0xfd;
/// Any bytes.
const ANY: u8 = 0xfe;
const END_OF_VALUE: u8 = 0xff;
/// The index looks at no more than this many bytes of a text.
const KEY_BYTES_MAX: usize = 127;

impl PatternSketch {
    /// A pattern in which `*` stands for any text, in any letter case.
    pub(crate) fn glob(pattern: &str) -> PatternSketch {
        let mut pieces = pattern.split('*');
        let first = PatternSketch::default().folded(pieces.next().unwrap_or_default());
        pieces.fold(first, |sketch, piece| sketch.any().folded(piece))
    }

    /// Appends fixed text, for values that are compared as they are.
    pub(crate) fn text(mut self, text: &str) -> PatternSketch {
        self.0.extend(text.bytes());
        self
    }

    /// Appends fixed text, for values that are compared through [`IndexValue::folded`].
    pub(crate) fn folded(self, text: &str) -> PatternSketch {
        self.text(&fold(text.into()))
    }

    /// Appends a wildcard for any bytes but the separator.
    pub(crate) fn gap(mut self) -> PatternSketch {
        self.0.push(GAP);
        self
    }

    /// Appends a wildcard for any bytes.
    pub(crate) fn any(mut self) -> PatternSketch {
        self.0.push(ANY);
        self
    }
}

impl<'a> IndexValue<'a> {
    /// A text whose letter case may not matter.
    pub(crate) fn folded(text: impl Into<Cow<'a, str>>) -> IndexValue<'a> {
        IndexValue::of(fold(text.into()))
    }

    /// A text as it is.
    pub(crate) fn of(text: Cow<'a, str>) -> IndexValue<'a> {
        IndexValue::Value(match text {
            Cow::Borrowed(text) => text.as_bytes().into(),
            Cow::Owned(text) => text.into_bytes().into(),
        })
    }
}

/// Folds the case of a non-ASCII text. ASCII needs no copy here, because a key is always put into lower case.
fn fold(text: Cow<'_, str>) -> Cow<'_, str> {
    match text.is_ascii() {
        true => text,
        false => folded(&text).collect(),
    }
}

impl RuleConstraints {
    /// Adds the constraint that a field matches one of these patterns. An empty list adds no constraint.
    pub(crate) fn one_of(&mut self, field: &IndexField, sketches: &[PatternSketch]) {
        let patterns: Vec<&[u8]> = sketches.iter().map(|sketch| &sketch.0[..]).collect();
        self.add(field, &patterns);
    }

    /// The constraints of a pattern for a text that consists of parts between separators, such as a path.
    pub(crate) fn in_parts(sketch: &PatternSketch, separator: u8) -> RuleConstraints {
        let mut constraints = RuleConstraints::default();
        // After bytes that may have separators, it is unknown which part a text belongs to.
        let known = sketch.0.split_inclusive(|byte| *byte == ANY).next();
        let parts = known.unwrap_or_default().split(|byte| *byte == separator);
        for (index, part) in parts.enumerate() {
            constraints.add(&IndexField::Part(index), &[part]);
        }
        constraints.add(&IndexField::Whole, &[&sketch.0]);
        constraints
    }

    fn add(&mut self, field: &IndexField, patterns: &[&[u8]]) {
        for is_end in [false, true] {
            let field = field.clone();
            let anchor = FieldAnchor { field, is_end };
            let keys: Vec<IndexKey> = patterns
                .iter()
                .map(|pattern| anchor.required_key(pattern))
                .collect();
            if !keys.is_empty() && keys.iter().all(|key| !key.is_empty()) {
                self.0.push((anchor, keys));
            }
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&FieldAnchor, &[IndexKey])> {
        self.0.iter().map(|(anchor, keys)| (anchor, &keys[..]))
    }

    /// The keys that are allowed at this anchor: a value must have one of them. `None` if any value is allowed.
    pub(super) fn at(&self, anchor: &FieldAnchor) -> Option<&[IndexKey]> {
        self.iter()
            .find_map(|(own, keys)| (own == anchor).then_some(keys))
    }

    /// False only if no request can meet both sets of constraints.
    pub(crate) fn may_overlap(&self, other: &RuleConstraints) -> bool {
        let meet = |a: &IndexKey, b: &IndexKey| a.starts_with(b) || b.starts_with(a);
        self.iter().all(|(anchor, mine)| {
            let theirs = other.at(anchor);
            theirs.is_none_or(|theirs| mine.iter().any(|a| theirs.iter().any(|b| meet(a, b))))
        })
    }
}

impl FieldAnchor {
    /// The key of a value.
    #[inline]
    pub(super) fn of(&self, value: &[u8]) -> SmallVec<u8, { KEY_BYTES_MAX + 1 }> {
        let len = value.len().min(KEY_BYTES_MAX);
        let mut key = SmallVec::from(match self.is_end {
            true => &value[value.len() - len..],
            false => &value[..len],
        });
        if self.is_end {
            key.reverse();
        }
        key.make_ascii_lowercase();
        if len == value.len() {
            key.push(END_OF_VALUE);
        }
        key
    }

    /// The key that a pattern requires: its fixed bytes up to the first wildcard.
    fn required_key(&self, pattern: &[u8]) -> IndexKey {
        let key = self.of(pattern);
        let fixed = key.split(|byte| matches!(*byte, GAP | ANY)).next();
        fixed.unwrap_or_default().into()
    }
}
