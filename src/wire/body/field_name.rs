//! Compares the name of a form's field in a request with the name that a rule selects. Web frameworks accept many
//! spellings of one name, and the gate must find every value that the store would use.
//!
//! Frameworks split a name at its brackets. Empty and numeric parts only say that the field is in a list, so `id[]`,
//! `id[0]` and `[id]` are all `id`.

use std::iter;

use super::charset::{fold_case, is_same_ignoring_case};

/// The name in a selector.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct FormFieldName {
    /// The parts between the brackets. There is at least one. No part is empty or numeric, unless the name comes from
    /// [`FormFieldName::literal`].
    parts: Vec<String>,
    /// The positions of the parts that follow a `[]`.
    after_list: Vec<usize>,
}

/// How the name of a field in a request relates to a [`FormFieldName`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NameRelation {
    Same,
    /// It names something inside the field, as `id[x]` does.
    Inside,
    /// Only some stores treat it as the same field.
    Similar,
    Other,
}

impl FormFieldName {
    /// # Errors
    /// The text says what is wrong, and how to write the name.
    pub(super) fn parse(text: &str) -> Result<FormFieldName, &'static str> {
        check_spelling(text)?;
        let parts: Vec<String> = named_parts(text).map(str::to_owned).collect();
        if parts.is_empty() {
            return Err("it has no name; write id, order[id] or orders[][id]");
        }
        let lists = text
            .match_indices("[]")
            .map(|(at, _)| named_parts(&text[..at]).count());
        let after_list = lists
            .filter(|position| (1..parts.len()).contains(position))
            .collect();
        Ok(FormFieldName { parts, after_list })
    }

    /// A name with exactly one part, whatever characters it has.
    pub(super) fn literal(name: &str) -> FormFieldName {
        FormFieldName {
            parts: vec![name.to_owned()],
            after_list: Vec::new(),
        }
    }

    pub(super) fn is_ascii(&self) -> bool {
        self.parts.iter().all(|part| part.is_ascii())
    }

    /// Compares the name of a request's field with this one. The escapes in `name` must be resolved already.
    pub(super) fn relation(&self, name: &str) -> NameRelation {
        if !self.has_same_first_letter(name) {
            return NameRelation::Other;
        }
        let mut parts = named_parts(name);
        if self.wanted().all(|wanted| parts.next() == Some(wanted)) {
            return parts.next().map_or(NameRelation::Same, |_| NameRelation::Inside);
        }
        if self.is_similar_with_dots(name) || self.is_similar_in_php(name) || self.is_similar_with_keys(name)
        {
            return NameRelation::Similar;
        }
        NameRelation::Other
    }

    /// All spellings have the same first letter. This test is fast, and most names fail it.
    fn has_same_first_letter(&self, name: &str) -> bool {
        let initial = |text: &str| {
            text.chars()
                .find(|character| character.is_alphabetic())
                .map(fold_case)
        };
        initial(&self.parts[0]).is_none_or(|wanted| initial(name) == Some(wanted))
    }

    /// Spring and ASP.NET write `order.id` for `order[id]`, and ASP.NET ignores letter case.
    fn is_similar_with_dots(&self, name: &str) -> bool {
        let mut found = dotted_parts(name);
        // `id.x` is no spelling of `id`: browsers send it for a button with an image.
        begins_with(&mut found, self.wanted().flat_map(dotted_parts)) && found.next().is_none()
    }

    /// PHP ends a name at a NUL. Before the first pair of brackets, it writes `_` for a dot, a space and a `[`.
    fn is_similar_in_php(&self, name: &str) -> bool {
        let name = name
            .split('\0')
            .next()
            .unwrap_or_default()
            .trim_start_matches(' ');
        let brackets = name.find('[').filter(|at| name[*at..].contains(']'));
        let (first, rest) = name.split_at(brackets.unwrap_or(name.len()));
        let in_php = |character| {
            if matches!(character, '.' | ' ' | '[') {
                '_'
            } else {
                fold_case(character)
            }
        };
        first.chars().map(in_php).eq(self.parts[0].chars().map(in_php))
            && begins_with(named_parts(rest), self.wanted().skip(1))
    }

    /// PHP and Rails iterate over `orders[a][id]` as over `orders[0][id]`.
    fn is_similar_with_keys(&self, name: &str) -> bool {
        let (first, rest) = name.split_once('[').unwrap_or((name, ""));
        let keys = rest.split(']').map(|key| key.trim_start_matches(['[', '.']));
        let mut found = iter::once(first.trim_start()).chain(keys);
        self.wanted().enumerate().all(|(position, wanted)| {
            let skipped = self.after_list.iter().filter(|after| **after == position).count();
            found
                .nth(skipped)
                .is_some_and(|part| is_same_ignoring_case(part, wanted))
        })
    }

    fn wanted(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().map(String::as_str)
    }
}

fn check_spelling(text: &str) -> Result<(), &'static str> {
    let is_path = ["$.", "$[", "//"].iter().any(|start| text.starts_with(start));
    if is_path || text.contains("[*]") {
        return Err("a form has names and no paths; write id, order[id] or orders[][id]");
    }
    if text.matches('[').count() != text.matches(']').count() {
        return Err("its brackets don't pair; write id, order[id] or orders[][id]");
    }
    if all_parts(text).any(|part| !part.is_empty() && is_index(part)) {
        return Err("a form's selector has no numbers; orders[][id] takes the id of each order");
    }
    Ok(())
}

/// The parts between the brackets. After a bracket, a dot separates parts too, as in `orders[0].id`.
fn all_parts(name: &str) -> impl Iterator<Item = &str> {
    let pieces = name.trim_start_matches(' ').split_inclusive(['[', ']']);
    pieces.enumerate().flat_map(|(position, piece)| {
        let has_dots = position > 0 && !piece.ends_with(']');
        piece.split(move |character| matches!(character, '[' | ']') || has_dots && character == '.')
    })
}

fn named_parts(name: &str) -> impl Iterator<Item = &str> {
    all_parts(name).filter(|part| !is_index(part))
}

/// Spring also takes a key in quotes, as in `order['id']`.
fn dotted_parts(name: &str) -> impl Iterator<Item = &str> {
    let parts = name
        .split(['[', ']', '.'])
        .map(|part| part.trim().trim_matches(['\'', '"']));
    parts.filter(|part| !is_index(part))
}

fn is_index(part: &str) -> bool {
    part.bytes().all(|byte| byte.is_ascii_digit())
}

fn begins_with<'a>(
    mut found: impl Iterator<Item = &'a str>,
    mut wanted: impl Iterator<Item = &'a str>,
) -> bool {
    wanted.all(|wanted| {
        found
            .next()
            .is_some_and(|part| is_same_ignoring_case(part, wanted))
    })
}
