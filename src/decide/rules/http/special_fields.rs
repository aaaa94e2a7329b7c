//! Scans an HTTP request once for the header fields that affect every rule: overrides of the method or the path,
//! `Connection`, `Destination`, and the fields in which a client names its locks.

use httparse::Header;

use crate::base::field::{OverrideKind, is_named, overridden_by};
use crate::decide::rules::RawFieldValue;

pub(super) const LOCK: &str = "fencing-lock";
pub(super) const TOKENS: &str = "fencing-tokens";

/// The special header fields that a request has.
#[derive(Default)]
pub(super) struct SpecialFields<'a> {
    /// A field that asks the backend for another method.
    pub(super) method_override: bool,
    /// A field that asks the backend for another path.
    pub(super) path_override: bool,
    pub(super) connection: bool,
    pub(super) destination: bool,
    /// The name of the token's lock.
    pub(super) lock: RawFieldValue<'a>,
    /// The tokens of several locks.
    pub(super) tokens: RawFieldValue<'a>,
}

impl<'a> SpecialFields<'a> {
    /// Looks for these fields, in one pass over the names of all fields.
    pub(super) fn of(fields: &[Header<'a>]) -> SpecialFields<'a> {
        let mut found = SpecialFields::default();
        for field in fields {
            match field.name.len() {
                10 => found.connection |= field.name.eq_ignore_ascii_case("connection"),
                11 => found.destination |= field.name.eq_ignore_ascii_case("destination"),
                12 if is_named(field.name, b"fencing-lock") => found.lock.add(field.value),
                14 if is_named(field.name, b"fencing-tokens") => found.tokens.add(field.value),
                _ => match overridden_by(field.name) {
                    Some(OverrideKind::Method) => found.method_override = true,
                    Some(OverrideKind::Path) => found.path_override = true,
                    None => {}
                },
            }
        }
        found
    }
}
