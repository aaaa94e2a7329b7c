//! Guesses what a user meant by an unknown word: a similar word, or the place where the word would be right.

use super::shape::{KeyDefinition, ValueShape, nested_section};

/// Makes the keys that a protocol's listeners have.
type ListenerKeysFn = fn() -> Vec<KeyDefinition>;

/// All protocols, and the one of the listener that is being read.
#[derive(Debug, Default)]
pub(super) struct KnownProtocols {
    /// The word for each protocol, and the keys of its listeners.
    pub(super) all: Vec<(&'static str, ListenerKeysFn)>,
    /// The protocol of the listener that is being read.
    pub(super) current: Option<&'static str>,
}

/// A guess at what an unknown key means, as the end of a sentence. `what` names the map, and `keys` are the
/// keys that it can have.
pub(super) fn for_unknown_key(
    protocols: &KnownProtocols,
    what: &'static str,
    keys: &[KeyDefinition],
    name: &str,
) -> String {
    misplaced(keys, name)
        .or_else(|| of_another_protocol(protocols, what, name))
        .unwrap_or_else(|| nearest_or_all_keys(what, keys, name))
}

/// The maps right below this one that have the key.
fn misplaced(keys: &[KeyDefinition], name: &str) -> Option<String> {
    let has =
        |outer: &&KeyDefinition| nested_section(&outer.shape).is_some_and(|(_, inner)| knows(&inner, name));
    let places: Vec<_> = keys
        .iter()
        .filter(|outer| !matches!(outer.shape, ValueShape::List(_)))
        .filter(has)
        .map(|outer| outer.name)
        .collect();
    (!places.is_empty()).then(|| format!("; it belongs under {}", places.join(" or ")))
}

/// The protocols whose listeners have the key in a map like this one.
fn of_another_protocol(protocols: &KnownProtocols, what: &'static str, name: &str) -> Option<String> {
    let own = protocols.current?;
    let others = protocols.all.iter().filter(|(word, _)| *word != own);
    let words: Vec<&str> = others
        .filter(|(_, keys)| has_like("a listener", &keys(), what, name))
        .map(|(word, _)| *word)
        .collect();
    let words = words.join(" or ");
    (!words.is_empty()).then(|| format!("; it is for protocol: {words}, and this listener's is {own}"))
}

/// Whether there is a map called `what` that knows `name`, here or below.
fn has_like(here: &str, keys: &[KeyDefinition], what: &str, name: &str) -> bool {
    let is_below = |key: &KeyDefinition| {
        nested_section(&key.shape).is_some_and(|(called, inner)| has_like(called, &inner, what, name))
    };
    (here == what && knows(keys, name)) || keys.iter().any(is_below)
}

fn knows(keys: &[KeyDefinition], name: &str) -> bool {
    keys.iter().any(|key| key.name == name)
}

/// The most similar key. If none is similar, all keys.
fn nearest_or_all_keys(what: &str, keys: &[KeyDefinition], name: &str) -> String {
    let names = || keys.iter().map(|key| key.name);
    match suggestion(name, names()) {
        near if near.is_empty() => format!("; {what} has {}", names().collect::<Vec<_>>().join(", ")),
        near => near,
    }
}

/// The most similar of these words, as the end of a sentence. Empty if none is similar.
pub(super) fn suggestion<'w>(word: &str, known: impl Iterator<Item = &'w str>) -> String {
    // No known word is nearly so long, and the comparison needs a table for each letter.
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
