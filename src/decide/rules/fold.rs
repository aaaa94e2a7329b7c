//! Case folding of resource names, for rules with `fold_case`. All spellings that a case-insensitive backend could
//! treat as equal become one name, and so share one fence. Each character is converted on its own: to lower case, to
//! upper case, and to lower case again.
//!
//! One conversion is not enough: `ẞ` equals `ss` only by way of `ß`, whose upper case is `SS`.
//!
//! Languages disagree on some letters (dotless i, final sigma, sharp s). For these, the folding merges more names than
//! some backends do. Two resources then count as one, so the gate may refuse too many writes, but never too few.

/// Folds the part of `name` that starts at byte `from`.
pub(super) fn fold(name: &mut String, from: usize) {
    if name.as_bytes()[from..].is_ascii() {
        name[from..].make_ascii_lowercase();
        return;
    }
    let folded: String = folded(&name[from..]).collect();
    name.truncate(from);
    name.push_str(&folded);
}

/// Whether two texts are equal after folding.
pub(super) fn folds_to_same(a: &str, b: &str) -> bool {
    folded(a).eq(folded(b))
}

/// The characters of the folded text.
pub(super) fn folded(text: &str) -> impl DoubleEndedIterator<Item = char> + '_ {
    text.chars()
        .flat_map(char::to_lowercase)
        .flat_map(char::to_uppercase)
        .flat_map(char::to_lowercase)
}

#[cfg(test)]
mod tests {
    use super::{fold, folds_to_same};

    #[test]
    fn only_the_tail_is_folded() {
        let mut name = String::from("ABcÄ");
        fold(&mut name, 1);
        assert_eq!(name, "Abcä");
    }

    #[test]
    fn spellings_that_a_case_insensitive_backend_takes_for_one_name_are_equal() {
        for (a, b) in [
            ("Orders", "oRDERS"),
            ("ΟΔΟΣ", "οδος"),
            ("ΟΔΟΣ", "οδοσ"),
            ("Straße", "STRASSE"),
            ("STRAẞE", "straße"),
            ("\u{212a}", "k"),
        ] {
            assert!(folds_to_same(a, b), "{a} {b}");
        }
        assert!(!folds_to_same("a", "b"));
    }

    #[test]
    fn each_character_equals_its_upper_and_lower_case() {
        for c in '\0'..=char::MAX {
            let text = c.to_string();
            for other in [text.to_lowercase(), text.to_uppercase()] {
                assert!(folds_to_same(&text, &other), "{text} {other}");
            }
        }
    }
}
