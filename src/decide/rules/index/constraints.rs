//! What a rule demands of the fields of a request, in the one form that the index knows: how a field's value
//! begins, and how it ends. A rule may demand more than this, but never less.

use std::borrow::Cow;

use smallvec::SmallVec;

use crate::decide::rules::fold::folded;

/// A part of a request, or of a resource's name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum IndexField {
    /// What stands between two separators, from 0: a segment of a path, for example.
    Part(usize),
    /// A whole key, resource or database.
    Whole,
    Host,
    User,
    /// The name is in lower case.
    Header(Box<str>),
    Query(Box<str>),
}

/// What a request has in a field.
pub(crate) enum IndexValue<'a> {
    Value(Cow<'a, [u8]>),
    /// No rule that demands something of the field can take the request.
    Absent,
    /// Any rule could take or refuse the request.
    Unclear,
}

/// What a request must have, so that a rule can take it. The default demands nothing.
#[derive(Clone, Debug, Default)]
pub struct RuleConstraints(Vec<(FieldAnchor, Vec<IndexKey>)>);

/// The start or the end of a field.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct FieldAnchor {
    pub(super) field: IndexField,
    is_end: bool,
}

/// The bytes at an edge, from the outside inwards and in lower case. [`END_OF_VALUE`] follows a whole value. So
/// a value meets a demand only if its key begins with the demand's key.
pub(super) type IndexKey = Box<[u8]>;

/// A pattern as bytes, with marks that UTF-8 doesn't use for the parts that a client fills in.
#[derive(Default)]
pub(crate) struct PatternSketch(Vec<u8>);

/// Any bytes but the separator.
const GAP: u8 = 0xfd;
/// Any bytes.
const ANY: u8 = 0xfe;
const END_OF_VALUE: u8 = 0xff;
/// Of a longer text, the index looks only at so much.
const KEY_BYTES_MAX: usize = 127;

impl PatternSketch {
    /// A pattern in which `*` takes any text, in any letter case.
    pub(crate) fn glob(pattern: &str) -> PatternSketch {
        let mut pieces = pattern.split('*');
        let first = PatternSketch::default().folded(pieces.next().unwrap_or_default());
        pieces.fold(first, |sketch, piece| sketch.any().folded(piece))
    }

    /// Adds a text, for values that are seen as they are.
    pub(crate) fn text(mut self, text: &str) -> PatternSketch {
        self.0.extend(text.bytes());
        self
    }

    /// Adds a text, for values that are seen through [`IndexValue::folded`].
    pub(crate) fn folded(self, text: &str) -> PatternSketch {
        self.text(&fold(text.into()))
    }

    /// Adds bytes that the client chooses, and that have no separator.
    pub(crate) fn gap(mut self) -> PatternSketch {
        self.0.push(GAP);
        self
    }

    /// Adds bytes that the client chooses.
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

/// A key puts ASCII into lower case by itself.
fn fold(text: Cow<'_, str>) -> Cow<'_, str> {
    match text.is_ascii() {
        true => text,
        false => folded(&text).collect(),
    }
}

impl RuleConstraints {
    /// Demands that a field fits one of these patterns. No pattern means no demand.
    pub(crate) fn one_of(&mut self, field: &IndexField, sketches: &[PatternSketch]) {
        let patterns: Vec<&[u8]> = sketches.iter().map(|sketch| &sketch.0[..]).collect();
        self.add(field, &patterns);
    }

    /// The demands of a pattern for a text that has parts between separators.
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

    /// The keys of which a value must have one; `None` for any value.
    pub(super) fn at(&self, anchor: &FieldAnchor) -> Option<&[IndexKey]> {
        self.iter()
            .find_map(|(own, keys)| (own == anchor).then_some(keys))
    }

    /// False only if no request meets both.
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
    pub(super) fn of(&self, value: &[u8]) -> SmallVec<[u8; KEY_BYTES_MAX + 1]> {
        let len = value.len().min(KEY_BYTES_MAX);
        let mut key = SmallVec::from_slice(match self.is_end {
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

    /// The key of a pattern.
    fn required_key(&self, pattern: &[u8]) -> IndexKey {
        let key = self.of(pattern);
        let fixed = key.split(|byte| matches!(*byte, GAP | ANY)).next();
        fixed.unwrap_or_default().into()
    }
}
