//! The *shape* of a resource template: the set of names that it can produce, as fixed texts and wildcards. Two rules
//! that could produce the same name share that resource's mark (its highest token), so their tokens must be comparable.
//! Only checks of a configuration use this, and no request does.

use super::fold::folded;
use super::id_type::IdType;
use super::index::PatternSketch;

/// The names that a rule can give to resources.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NameShape {
    /// The template as written in the configuration.
    text: Box<str>,
    parts: Box<[ShapePart]>,
    /// The placeholders whose ids have a type.
    pub(crate) types: Vec<(Box<str>, IdType)>,
}

/// One part of a name.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum ShapePart {
    /// This text.
    Text(Box<str>),
    /// One or more characters, none of them a slash.
    Segment,
    /// One or more characters.
    Any,
}

impl NameShape {
    /// A shape that the configuration writes as `text`.
    #[must_use]
    pub(crate) fn new(text: &str, parts: impl IntoIterator<Item = ShapePart>) -> NameShape {
        NameShape {
            text: text.into(),
            parts: parts.into_iter().collect(),
            types: Vec::new(),
        }
    }

    /// The shape as the configuration writes it.
    #[must_use]
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether some name fits both shapes.
    #[must_use]
    pub(crate) fn overlaps(&self, other: &NameShape, fold_case: bool) -> bool {
        some_text_fits(&self.atoms(fold_case), &other.atoms(fold_case))
    }

    /// Whether a resource could get this name.
    #[must_use]
    pub(crate) fn could_name(&self, name: &str, fold_case: bool) -> bool {
        let name: Vec<ShapeAtom> = name.chars().map(ShapeAtom::one).collect();
        some_text_fits(&self.atoms(fold_case), &name)
    }

    /// The parts, with the texts as they stand in names.
    pub(crate) fn parts(&self, fold_case: bool) -> impl Iterator<Item = ShapePart> {
        self.parts.iter().map(move |part| match part {
            ShapePart::Text(text) if fold_case => ShapePart::Text(folded(text).collect()),
            other => other.clone(),
        })
    }

    /// The shape in the simplified form that the rule index takes. Its separator is the slash.
    pub(super) fn sketch(&self) -> PatternSketch {
        self.parts
            .iter()
            .fold(PatternSketch::default(), |sketch, part| match part {
                ShapePart::Text(text) => sketch.folded(text),
                ShapePart::Segment => sketch.gap(),
                ShapePart::Any => sketch.any(),
            })
    }

    fn atoms(&self, fold_case: bool) -> Vec<ShapeAtom> {
        let mut atoms = Vec::new();
        for part in &self.parts {
            match part {
                ShapePart::Text(text) if fold_case => atoms.extend(folded(text).map(ShapeAtom::one)),
                ShapePart::Text(text) => atoms.extend(text.chars().map(ShapeAtom::one)),
                ShapePart::Segment => atoms.extend(ShapeAtom::one_or_more(CharClass::NoSlash)),
                ShapePart::Any => atoms.extend(ShapeAtom::one_or_more(CharClass::All)),
            }
        }
        atoms
    }
}

/// The smallest element of a shape, as in a regular expression: a set of characters, taken once or repeated.
#[derive(Clone, Copy, Debug)]
struct ShapeAtom {
    chars: CharClass,
    /// Whether the atom takes any number of characters, also none. If not, it takes exactly one.
    repeats: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CharClass {
    One(char),
    NoSlash,
    All,
}

impl ShapeAtom {
    fn one(c: char) -> ShapeAtom {
        ShapeAtom {
            chars: CharClass::One(c),
            repeats: false,
        }
    }

    fn one_or_more(chars: CharClass) -> [ShapeAtom; 2] {
        [false, true].map(|repeats| ShapeAtom { chars, repeats })
    }
}

impl CharClass {
    /// Whether both sets have a character in common.
    fn intersects(self, other: CharClass) -> bool {
        match (self, other) {
            (CharClass::One(a), CharClass::One(b)) => a == b,
            (CharClass::One('/'), set) | (set, CharClass::One('/')) => set == CharClass::All,
            (_, _) => true,
        }
    }
}

/// Whether some text fits both lists of atoms.
fn some_text_fits(a: &[ShapeAtom], b: &[ShapeAtom]) -> bool {
    // `after[j]` says whether some text fits both the atoms of `a` after the present one, and the atoms of
    // `b` from `j` on.
    let mut after: Vec<bool> = (0..=b.len())
        .map(|j| b[j..].iter().all(|atom| atom.repeats))
        .collect();
    for x in a.iter().rev() {
        // `here[j]` is like `after[j]`, but includes the present atom of `a`.
        let mut here = vec![false; b.len() + 1];
        here[b.len()] = x.repeats && after[b.len()];
        for (j, y) in b.iter().enumerate().rev() {
            let skipped = x.repeats && after[j] || y.repeats && here[j + 1];
            // Both take one character. If both repeat, skipping one of them covers every case.
            let taken = match (x.repeats, y.repeats) {
                (false, false) => after[j + 1],
                (false, true) => after[j],
                (true, false) => here[j + 1],
                (true, true) => false,
            };
            here[j] = skipped || taken && x.chars.intersects(y.chars);
        }
        after = here;
    }
    after[0]
}
