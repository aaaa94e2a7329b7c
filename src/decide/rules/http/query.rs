//! Looks up fields in the query of a URL. Backends differ on separators, on `+`, and on the spelling of names. So a
//! lookup also reports when some backend could find another value than the gate, and the caller refuses the request.

use std::borrow::Cow;

use super::path::percent_decoded;

/// The result of looking for a field in a query.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum QueryField<'q> {
    /// The query doesn't have the field.
    Absent,
    /// The query has the field once. This is its value, not decoded yet.
    Once(&'q str),
    /// The query has the field more than once, or some backends find it and others don't.
    Unclear,
}

/// How a text from a request compares with a text of a rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TextMatch {
    /// Every backend treats both texts as equal.
    Same,
    /// Some backends could treat both texts as equal.
    Near,
    /// No backend treats both texts as equal.
    Other,
}

/// What a `+` means in a query.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PlusMeaning {
    /// A space, as in forms.
    Space,
    /// A plus sign.
    Itself,
    /// Backends differ on it, so a text with a `+` can't be decoded.
    Refused,
}

/// Looks for a field that the backend reads too. The result is unclear if some backend could mistake another field for
/// this one.
pub(super) fn find<'q>(query: &'q str, name: &str) -> QueryField<'q> {
    search(query, |key| match key {
        Some(key) if key == name => TextMatch::Same,
        Some(key) if !same_key(key, name) => TextMatch::Other,
        _ => TextMatch::Near,
    })
}

/// Looks for a field that only fencegate reads. Its name must be exactly the same.
pub(super) fn find_exact<'q>(query: &'q str, name: &str) -> QueryField<'q> {
    search(query, |key| match key {
        Some(key) if key == name => TextMatch::Same,
        _ => TextMatch::Other,
    })
}

/// The decoded values of all fields with this name, which only fencegate reads.
pub(super) fn all_exact<'q>(query: &'q str, name: &str) -> impl Iterator<Item = Cow<'q, str>> {
    query.split('&').filter_map(move |pair| {
        let (key, value) = pair.split_once('=')?;
        (decode(key, PlusMeaning::Space)? == name).then(|| decode(value, PlusMeaning::Space))?
    })
}

/// Looks for a field. `like` compares a field's decoded name with the wanted name. It gets `None` for a name that
/// can't be decoded.
fn search<'q>(query: &'q str, like: impl Fn(Option<&str>) -> TextMatch) -> QueryField<'q> {
    let mut found = QueryField::Absent;
    for pair in query.split('&') {
        // Some backends take a `;` for an `&`. So a field beside a `;` is unclear.
        for piece in pair.split(';') {
            let (key, value) = piece.split_once('=').unwrap_or((piece, ""));
            found = match (like(decode(key, PlusMeaning::Space).as_deref()), found) {
                (TextMatch::Other, found) => found,
                (TextMatch::Same, QueryField::Absent) if piece.len() == pair.len() => QueryField::Once(value),
                (_, _) => return QueryField::Unclear,
            };
        }
    }
    found
}

/// Percent-decodes a part of a query. `None` if the encoding is bad, or the text is not UTF-8.
pub(super) fn decode(text: &str, plus: PlusMeaning) -> Option<Cow<'_, str>> {
    if !text.contains(['%', '+']) {
        return Some(text.into());
    }
    let mut decoded = Vec::with_capacity(text.len());
    for byte in percent_decoded(text) {
        decoded.push(match (byte?, plus) {
            ((b'+', false), PlusMeaning::Space) => b' ',
            ((b'+', false), PlusMeaning::Refused) => return None,
            ((byte, _), _) => byte,
        });
    }
    String::from_utf8(decoded).map(Into::into).ok()
}

/// Whether some backend could take two names of query fields for the same. Some backends ignore letter case;
/// others read `id[]`, `id[x]` and `[id]` as `id`, end a name at a NUL, drop spaces at its ends, or replace a
/// dot, a space and `[` by `_`.
pub(super) fn same_key(key: &str, name: &str) -> bool {
    let until_nul = |text: &str| text.find('\0').unwrap_or(text.len());
    let key = &key[..until_nul(key)];
    let name = &name[..until_nul(name)];
    same_when_normalized(key.trim(), name.trim())
        || same_when_normalized(without_brackets(key), without_brackets(name))
}

fn without_brackets(text: &str) -> &str {
    const BRACKETS: [char; 2] = ['[', ']'];
    let text = text.trim().trim_start_matches(BRACKETS);
    text[..text.find(BRACKETS).unwrap_or(text.len())].trim()
}

fn same_when_normalized(a: &str, b: &str) -> bool {
    let plain = |c: char| match c {
        ' ' | '.' | '[' => '_',
        c => c.to_ascii_lowercase(),
    };
    a.chars().map(plain).eq(b.chars().map(plain))
}

#[cfg(test)]
mod tests {
    use super::{QueryField, find, find_exact};

    #[test]
    fn a_field_is_unclear_if_backends_could_read_the_query_in_different_ways() {
        for (query, wanted) in [
            ("delete", Some("")),
            ("x=1&delete=&y", Some("")),
            ("d%65lete=a%20b", Some("a%20b")),
            ("", None),
            ("deleted&undelete&x=delete", None),
            ("a=b;c&d=%zz", None),
        ] {
            let found = wanted.map_or(QueryField::Absent, QueryField::Once);
            assert_eq!(find(query, "delete"), found, "{query}");
        }
        for query in [
            "delete&delete",
            "delete&Delete",
            "DELETE",
            "delete[]=1",
            "+delete",
            "delete%00x",
            "a;delete",
            "delete;a",
            "delete=1;delete=2",
            "%zz&a",
            "a&%FF",
        ] {
            assert_eq!(find(query, "delete"), QueryField::Unclear, "{query}");
        }
    }

    #[test]
    fn a_field_that_only_fencegate_reads_is_found_by_its_exact_name() {
        assert_eq!(find_exact("t=1&T=2&%zz", "t"), QueryField::Once("1"));
        assert_eq!(find_exact("T=2", "t"), QueryField::Absent);
        for query in ["t=1&t=1", "t=1&%74=2", "a;t=1", "t=1;a", "t&t"] {
            assert_eq!(find_exact(query, "t"), QueryField::Unclear, "{query}");
        }
    }
}
