//! Recognises HTTP header fields that a backend could read differently than the gate does.
//!
//! Some backends treat different names as the same field. Some let a field such as `X-HTTP-Method-Override`
//! replace the method or the path of the request line.

/// Whether a backend that keeps header fields in variables (CGI, WSGI, PHP) takes both names for the same
/// field. Such a backend ignores letter case, and each character that is neither a letter nor a digit becomes
/// `_`.
#[must_use]
pub(crate) fn same_variable(a: &str, b: &str) -> bool {
    let plain = |byte: u8| match byte.to_ascii_lowercase() {
        byte if byte.is_ascii_alphanumeric() => byte,
        _ => b'_',
    };
    a.len() == b.len() && a.bytes().map(plain).eq(b.bytes().map(plain))
}

/// Whether `name` equals `known`, ignoring letter case. `known` must be in lower case. Its length is a compile-time
/// constant for speed, because nearly every request needs these comparisons.
#[inline(always)] // the name then becomes a part of the instructions
pub(crate) fn is_named<const N: usize>(name: &str, known: &[u8; N]) -> bool {
    let name = name.as_bytes();
    if name.len() != N {
        return false;
    }
    for at in 0..N {
        let case = if known[at].is_ascii_lowercase() { 0x20 } else { 0 };
        if name[at] | case != known[at] {
            return false;
        }
    }
    true
}

/// The part of the request line that a field replaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OverrideKind {
    /// The backend takes the field's method.
    Method,
    /// The backend takes the field's path.
    Path,
}

/// What a field with this name overrides, if anything.
#[must_use]
pub(crate) fn overridden_by(name: &str) -> Option<OverrideKind> {
    // This runs for every field of every request. The length and the first letter exclude nearly all of them.
    if !matches!(name.len(), 13 | 14 | 17 | 22) || !name.starts_with(['x', 'X']) {
        return None;
    }
    let is = |known: &&str| same_variable(name, known);
    if METHOD_OVERRIDE_FIELDS.iter().any(is) {
        Some(OverrideKind::Method)
    } else if PATH_OVERRIDE_FIELDS.iter().any(is) {
        Some(OverrideKind::Path)
    } else {
        None
    }
}

const METHOD_OVERRIDE_FIELDS: [&str; 4] = [
    "x-http-method",
    "x-method-override",
    "x-http-method-override",
    "x-original-method",
];
const PATH_OVERRIDE_FIELDS: [&str; 2] = ["x-original-url", "x-rewrite-url"];

#[cfg(test)]
mod tests {
    use super::{
        METHOD_OVERRIDE_FIELDS, OverrideKind, PATH_OVERRIDE_FIELDS, is_named, overridden_by, same_variable,
    };

    #[test]
    fn a_name_may_differ_only_in_the_case_of_its_letters() {
        let known = b"x-sha256";
        for at in 0..known.len() {
            for byte in 0..128 {
                let mut name = *known;
                name[at] = byte;
                let text = str::from_utf8(&name).unwrap();
                assert_eq!(
                    is_named(text, known),
                    name.eq_ignore_ascii_case(known),
                    "{text:?}"
                );
            }
        }
        assert!(!is_named("x-sha25", known) && !is_named("x-sha2566", known));
    }

    #[test]
    fn case_and_signs_make_no_other_variable() {
        assert!(same_variable("X-Res", "x_rES") && same_variable("X.Res", "X-Res"));
        assert!(!same_variable("X-Res", "XRes") && !same_variable("X-Res", "X-Ret"));
    }

    #[test]
    fn every_override_is_known_in_all_spellings() {
        for (names, what) in [
            (&METHOD_OVERRIDE_FIELDS[..], OverrideKind::Method),
            (&PATH_OVERRIDE_FIELDS[..], OverrideKind::Path),
        ] {
            for name in names {
                for spelling in [
                    name.to_string(),
                    name.to_ascii_uppercase(),
                    name.replace('-', "_"),
                ] {
                    assert_eq!(overridden_by(&spelling), Some(what), "{spelling}");
                }
            }
        }
        for name in ["x-http-methods", "x-original-host", "content-range", ""] {
            assert_eq!(overridden_by(name), None, "{name}");
        }
    }
}
