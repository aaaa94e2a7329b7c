//! The keys that only PostgreSQL or only MySQL has. The listeners of both databases are read by the same `section!`
//! blocks, so a separate check has to refuse a key of the other database.

use super::reader::{ConfigReader, KeyPlaces};

/// Each entry has a key, the protocol that has it, and the protocol that lacks it.
const KEYS: [(&str, &str, &str); 5] = [
    ("startup_option", "postgres", "mysql"),
    ("application_name", "postgres", "mysql"),
    ("read_only_without_token", "postgres", "mysql"),
    ("connection_attribute", "mysql", "postgres"),
    ("strip", "mysql", "postgres"),
];

/// Whether `protocol` lacks this key, because only the other database has it.
pub(super) fn lacks(protocol: &str, key: &str) -> bool {
    owner_of(protocol, key).is_some()
}

/// The other database's protocol, if only that protocol has this key.
fn owner_of(protocol: &str, key: &str) -> Option<&'static str> {
    let found = KEYS
        .into_iter()
        .find(|(name, _, other)| (*name, *other) == (key, protocol));
    found.map(|(_, owner, _)| owner)
}

impl ConfigReader {
    /// Reports the first of these keys that only the other database has.
    pub(crate) fn check_dialect(&mut self, places: &KeyPlaces, keys: &[&str]) {
        let mut written = keys.iter().filter(|key| places.has(key));
        if let Some((key, owner)) = written.find_map(|key| Some((key, owner_of(self.protocol(), key)?))) {
            self.problem_at_key(places, key, &format!("is only for protocol: {owner}"));
        }
    }
}
