//! A Redis command that `hold` relays from the job (the user's command), split into its words: the name and the
//! arguments. The functions here find its first key and the data to hash. `hold` needs these to describe a write, and
//! to recognise the repetition of a failed write.

use std::borrow::Cow;

use crate::wire::resp::CommandParser;

/// A command, or the start of a large one.
pub(super) struct JobRedisCommand<'c> {
    pub(super) words: Vec<&'c [u8]>,
    pub(super) bytes: &'c [u8],
    pub(super) is_whole: bool,
    /// In a call of a script, all that follows the script or its hash.
    pub(super) arguments: &'c [u8],
    /// All bytes after the command's name. `None` for an inline command, which is typed as a plain line.
    after_name: Option<&'c [u8]>,
}

impl<'c> JobRedisCommand<'c> {
    /// The command that the parser `requests` has just found in the first `len` bytes of `received`.
    pub(super) fn found(requests: &'c CommandParser, received: &'c [u8], len: usize) -> JobRedisCommand<'c> {
        JobRedisCommand {
            words: requests.words(received).collect(),
            bytes: &received[..len],
            is_whole: !requests.is_passing(),
            arguments: requests.behind(received, len, 1).unwrap_or_default(),
            after_name: requests.behind(received, len, 0).filter(|_| !requests.is_line()),
        }
    }

    /// The arguments after the name, or after the script if `has_script`. They are encoded as in a RESP array.
    pub(super) fn data(&self, has_script: bool) -> Cow<'c, [u8]> {
        if let Some(after_name) = self.after_name {
            return if has_script { self.arguments } else { after_name }.into();
        }
        let mut data = b"\r\n".to_vec();
        for word in self.words.iter().skip(1 + usize::from(has_script)) {
            data.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
        data.into()
    }
}

/// The command's first key.
pub(super) fn key_of<'w>(name: &str, words: &[&'w [u8]]) -> Option<&'w [u8]> {
    let key_at = match name {
        "EVAL" | "EVALSHA" | "FCALL" => words.get(2).filter(|keys| **keys != b"0").map(|_| 3),
        "MIGRATE" | "BLMPOP" | "BZMPOP" => Some(3),
        "BITOP" | "LMPOP" | "ZMPOP" | "XGROUP" | "MSETEX" => Some(2),
        "XREADGROUP" => (0..words.len())
            .find(|at| uppercase_word(words, *at) == "STREAMS")
            .map(|at| at + 1),
        _ => Some(1),
    };
    words.get(key_at?).copied()
}

/// The start of a word in capitals; empty if there is no such word.
pub(super) fn uppercase_word(words: &[&[u8]], at: usize) -> String {
    let word = words.get(at).copied().unwrap_or_default();
    String::from_utf8_lossy(&word[..word.len().min(32)]).to_ascii_uppercase()
}
