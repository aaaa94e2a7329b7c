//! Makes the "did you mean" hints for an unknown key or word in a configuration. A hint names a similar word, the
//! nested map where the key belongs, or the protocol that has the key.

use super::shape::{KeyDefinition, ValueShape, nested_section};

/// A function that returns the keys of a protocol's listeners.
type ListenerKeysFn = fn() -> Vec<KeyDefinition>;

/// All known protocols, and the protocol of the listener that is being read.
#[derive(Debug, Default)]
pub(super) struct KnownProtocols {
    /// The word for each protocol, and the keys of its listeners.
    pub(super) all: Vec<(&'static str, ListenerKeysFn)>,
    /// The protocol of the listener that is being read.
    pub(super) current: Option<&'static str>,
}

/// The hint for the unknown key `name`, as the end of a sentence. `what` is the name of the map in messages, and
/// `keys` are the keys that the map can have.
pub(super) fn for_unknown_key(
    protocols: &KnownProtocols,
    what: &'static str,
    keys: &[KeyDefinition],
    name: &str,
) -> String {
    hint_for_misplaced_key(keys, name)
        .or_else(|| hint_for_other_protocol(protocols, what, name))
        .unwrap_or_else(|| nearest_or_all_keys(what, keys, name))
}

/// A hint that names the maps one level down that have this key.
fn hint_for_misplaced_key(keys: &[KeyDefinition], name: &str) -> Option<String> {
    let has =
        |outer: &&KeyDefinition| nested_section(&outer.shape).is_some_and(|(_, inner)| knows(&inner, name));
    let places: Vec<_> = keys
        .iter()
        .filter(|outer| !matches!(outer.shape, ValueShape::List { .. }))
        .filter(has)
        .map(|outer| outer.name)
        .collect();
    (!places.is_empty()).then(|| format!("; it belongs under {}", places.join(" or ")))
}

/// A hint that names the other protocols whose listeners have this key in a map called `what`.
fn hint_for_other_protocol(protocols: &KnownProtocols, what: &'static str, name: &str) -> Option<String> {
    let own = protocols.current?;
    let others = protocols.all.iter().filter(|(word, _)| *word != own);
    let words: Vec<&str> = others
        .filter(|(_, keys)| has_key_in_map("a listener", &keys(), what, name))
        .map(|(word, _)| *word)
        .collect();
    let words = words.join(" or ");
    (!words.is_empty()).then(|| format!("; it is for protocol: {words}, and this listener's is {own}"))
}

/// Searches a map and its nested maps for a map called `what` that has the key `name`. `here` and `keys` are the
/// name and the keys of the map where the search starts.
fn has_key_in_map(here: &str, keys: &[KeyDefinition], what: &str, name: &str) -> bool {
    let is_below = |key: &KeyDefinition| {
        nested_section(&key.shape).is_some_and(|(called, inner)| has_key_in_map(called, &inner, what, name))
    };
    (here == what && knows(keys, name)) || keys.iter().any(is_below)
}

fn knows(keys: &[KeyDefinition], name: &str) -> bool {
    keys.iter().any(|key| key.name == name)
}

/// A hint that names the most similar key, or all keys if none is similar.
fn nearest_or_all_keys(what: &str, keys: &[KeyDefinition], name: &str) -> String {
    let names = || keys.iter().map(|key| key.name);
    match suggestion(name, names()) {
        near if near.is_empty() => format!("; {what} has {}", names().collect::<Vec<_>>().join(", ")),
        near => near,
    }
}

/// The most similar of these words, as the end of a sentence. Empty if none is similar.
pub(super) fn suggestion<'w>(word: &str, known: impl Iterator<Item = &'w str>) -> String {
    // No known word is nearly this long, and the comparison is costly for a long word.
    const BYTES_MAX: usize = 64;
    if word.len() > BYTES_MAX {
        return String::new();
    }
    let word = &word.to_ascii_lowercase();
    let nearest = known
        .map(|known| (strsim::damerau_levenshtein(word, known), known))
        .min()
        .filter(|(distance, known)| *distance <= (known.len().max(word.len()) / 3).max(1));
    nearest.map_or_else(String::new, |(_, known)| format!("; did you mean {known:?}?"))
}
