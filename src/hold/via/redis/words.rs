//! Reads single words of a command.

/// The command's first key.
pub(super) fn key_of<'w>(name: &str, words: &[&'w [u8]]) -> Option<&'w [u8]> {
    let key_at = match name {
        "EVAL" | "EVALSHA" | "FCALL" => words.get(2).filter(|keys| **keys != b"0").map(|_| 3),
        "MIGRATE" | "BLMPOP" | "BZMPOP" => Some(3),
        "BITOP" | "LMPOP" | "ZMPOP" | "XGROUP" | "MSETEX" => Some(2),
        "XREADGROUP" => (0..words.len())
            .find(|at| upper(words, *at) == "STREAMS")
            .map(|at| at + 1),
        _ => Some(1),
    };
    words.get(key_at?).copied()
}

/// The start of a word in capitals; empty if there is no such word.
pub(super) fn upper(words: &[&[u8]], at: usize) -> String {
    let word = words.get(at).copied().unwrap_or_default();
    String::from_utf8_lossy(&word[..word.len().min(32)]).to_ascii_uppercase()
}
