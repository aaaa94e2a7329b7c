//! A pattern for resource names, in the form in which a *floor* stores it. A floor is the lowest accepted token for
//! all resources that match the pattern and whose own highest tokens (their marks) were deleted.
//!
//! `*` stands for one or more characters without a slash, and `**` for one or more of any characters. A backslash
//! escapes the next character. These texts are stored for ever beside the marks, so their meaning must never change.

use std::fmt;
use std::sync::Arc;

use super::{FenceSummary, NameShape, ShapePart};

/// A set of resource names.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct NamePattern {
    text: Arc<str>,
    /// Adjacent texts are joined, and so are adjacent wildcards.
    parts: Arc<[ShapePart]>,
}

impl NamePattern {
    /// A pattern that matches at least all names that this fence can produce.
    pub(crate) fn of_fence(fence: &FenceSummary) -> NamePattern {
        NamePattern::of(fence.shape.parts(fence.fold_case))
    }

    fn of(given: impl IntoIterator<Item = ShapePart>) -> NamePattern {
        use ShapePart::{Any, Segment, Text};
        let mut parts = Vec::new();
        for part in given {
            match (parts.last_mut(), part) {
                (_, Text(text)) if text.is_empty() => {}
                (Some(Text(last)), Text(text)) => *last = format!("{last}{text}").into(),
                (Some(Any | Segment), Segment) => {}
                (Some(last @ (Any | Segment)), Any) => *last = Any,
                (_, part) => parts.push(part),
            }
        }
        let written = parts.iter().map(|part| match part {
            Text(text) => text.replace('\\', r"\\").replace('*', r"\*"),
            Segment => "*".to_owned(),
            Any => "**".to_owned(),
        });
        NamePattern {
            text: written.collect::<String>().into(),
            parts: parts.into(),
        }
    }

    /// Reads what [`NamePattern::as_str`] has given. `None` for any other text.
    pub(crate) fn parse(text: &str) -> Option<NamePattern> {
        let mut parts = Vec::new();
        let mut chars = text.chars().peekable();
        while let Some(next) = chars.next() {
            parts.push(match next {
                '*' if chars.next_if_eq(&'*').is_some() => ShapePart::Any,
                '*' => ShapePart::Segment,
                '\\' => ShapePart::Text(chars.next()?.to_string().into()),
                plain => ShapePart::Text(plain.to_string().into()),
            });
        }
        Some(NamePattern::of(parts)).filter(|pattern| pattern.as_str() == text)
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    pub(crate) fn shape(&self) -> NameShape {
        NameShape::new(&self.text, self.parts.iter().cloned())
    }

    /// Two sample names that represent all names of the pattern. In the first, each `**` is filled without a slash, and
    /// in the second with one. A NUL stands for the variable text, because no template contains a NUL.
    pub(crate) fn samples(&self) -> [String; 2] {
        ["\0", "\0/\0"].map(|any| {
            let parts = self.parts.iter().map(|part| match part {
                ShapePart::Text(text) => &**text,
                ShapePart::Segment => "\0",
                ShapePart::Any => any,
            });
            parts.collect()
        })
    }

    /// How many bytes of a name the pattern fixes.
    pub(super) fn fixed_bytes(&self) -> usize {
        let fixed = self.parts.iter().map(|part| match part {
            ShapePart::Text(text) => text.len(),
            ShapePart::Segment | ShapePart::Any => 0,
        });
        fixed.sum()
    }

    /// What all names of the set start with.
    pub(crate) fn prefix(&self) -> &str {
        match self.parts.first() {
            Some(ShapePart::Text(text)) => text,
            _ => "",
        }
    }

    /// Whether the name is in the set. The time grows at most with the product of both lengths.
    pub(crate) fn fits(&self, name: &str) -> bool {
        let Some(rest) = name.strip_prefix(self.prefix()) else {
            return false;
        };
        match &self.parts[usize::from(!self.prefix().is_empty())..] {
            [] => rest.is_empty(),
            [ShapePart::Any] => !rest.is_empty(),
            [ShapePart::Segment] => !rest.is_empty() && !rest.contains('/'),
            parts => all_fit(parts, rest.as_bytes()),
        }
    }
}

fn all_fit(parts: &[ShapePart], name: &[u8]) -> bool {
    // Whether the parts so far can end at each byte.
    let mut ends = vec![false; name.len() + 1];
    ends[0] = true;
    for part in parts {
        if let ShapePart::Text(text) = part {
            for end in (0..ends.len()).rev() {
                ends[end] = name[..end].ends_with(text.as_bytes()) && ends[end - text.len()];
            }
            continue;
        }
        let mut can_go_on = std::mem::take(&mut ends[0]);
        for (byte, end) in name.iter().zip(&mut ends[1..]) {
            let takes = can_go_on && (*byte != b'/' || *part == ShapePart::Any);
            can_go_on = std::mem::replace(end, takes) || takes;
        }
    }
    ends[name.len()]
}

impl fmt::Display for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::NamePattern;
    use crate::decide::rules::NameShape;

    /// All texts of up to `len` of these pieces.
    fn texts(pieces: &[&str], len: usize) -> Vec<String> {
        let shorter = if len == 0 {
            Vec::new()
        } else {
            texts(pieces, len - 1)
        };
        let longer = shorter
            .iter()
            .flat_map(|text| pieces.iter().map(move |piece| format!("{text}{piece}")));
        longer.chain([String::new()]).collect()
    }

    #[test]
    fn a_pattern_has_the_names_of_its_shape() {
        let names = texts(&["a", "/", "*", "ß"], 4);
        let patterns = texts(&["a", "/", "*", r"\*", "ß"], 4);
        for pattern in patterns.iter().filter_map(|text| NamePattern::parse(text)) {
            let shape = NameShape::new("", pattern.parts.iter().cloned());
            for name in &names {
                assert_eq!(
                    pattern.fits(name),
                    shape.could_name(name, false),
                    "{pattern} {name}"
                );
            }
        }
    }

    #[test]
    fn a_pattern_has_one_spelling() {
        assert!(NamePattern::parse(r"a\\\*/*/**").is_some());
        for text in ["***", r"a\", r"\a"] {
            assert_eq!(NamePattern::parse(text), None, "{text}");
        }
    }
}
