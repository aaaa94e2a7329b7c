//! Guesses from the words of SQL whether it writes. Only the exit code under `--strict` depends on that, never a
//! fence. What isn't known to be harmless is a write.

use std::collections::HashMap;
use std::iter::from_fn;

use crate::hold::verdict::{Effect, Fingerprint};

/// The prepared statements of a session, by name or number.
#[derive(Default)]
pub(super) struct Prepared(HashMap<Vec<u8>, Effect>);

/// `sql` may have several statements. Unless `is_whole`, it is only their start.
pub(super) fn effect(mut sql: &[u8], is_whole: bool) -> Effect {
    let write = Effect::Write(Fingerprint::of_start(sql));
    let words: Vec<&[u8]> = from_fn(|| next_word(&mut sql)).collect();
    let effects = words
        .split(|word| *word == b";")
        .map(|words| harmless(words, is_whole).unwrap_or(write));
    match effects.fold(Effect::None, Effect::and) {
        Effect::None | Effect::Prelude if !is_whole => write,
        effect => effect,
    }
}

/// The kind of an SQL statement, as `INSERT`. The rest may be secret.
pub(super) fn statement(sql: &[u8]) -> String {
    let text = String::from_utf8_lossy(&sql[..sql.len().min(1024)]);
    let mut rest = &*text;
    loop {
        rest = rest.trim_start_matches(|sign: char| sign.is_whitespace() || sign == '(');
        let end = match rest.get(..2) {
            Some("/*") => "*/",
            Some("--") => "\n",
            _ => break,
        };
        rest = rest.split_once(end).map_or("", |(_, rest)| rest);
    }
    match rest.split(|sign: char| !sign.is_ascii_alphabetic()).next() {
        Some(word) if (2..=12).contains(&word.len()) => word.to_ascii_uppercase(),
        Some(_) | None => "a statement".into(),
    }
}

impl Prepared {
    /// Returns the effect of the preparation itself.
    pub(super) fn prepare(&mut self, name: &[u8], effect: Effect) -> Effect {
        if self.0.len() >= PREPARED_MAX {
            self.0.clear();
        }
        self.0.insert(name.to_vec(), effect);
        effect.fingerprint().map_or(effect, |_| Effect::Prelude)
    }

    pub(super) fn run(&self, name: &[u8], values: &[u8]) -> Effect {
        let statement = match self.0.get(name) {
            Some(Effect::Write(statement)) => Some(statement),
            Some(harmless) => return *harmless,
            None => None,
        };
        // The name takes a part of a message's start, and a second try may have a longer one.
        Effect::Write(Fingerprint::of((statement, &values[..values.len().min(512)])))
    }
}

/// `None` if the statement may write.
fn harmless(words: &[&[u8]], is_whole: bool) -> Option<Effect> {
    let Some(first) = words.iter().find(|word| **word != b"(") else {
        return Some(Effect::None);
    };
    let has = |list| words.iter().any(|word| is_in(list, word));
    if is_in(
        "commit end rollback abort release deallocate discard close reset unlock unlisten",
        first,
    ) {
        (!has("prepared")).then_some(Effect::None)
    } else if is_in("begin start set use savepoint lock prepare", first) {
        (!has("global persist password statement atomic")).then_some(Effect::Prelude)
    } else if is_in("show describe desc fetch listen", first) {
        Some(Effect::Read)
    } else if is_in("copy", first) {
        (has("stdout") && !has("stdin returning")).then_some(Effect::Read)
    } else if is_in("select values table explain declare", first) || is_in("with", first) && is_whole {
        (!words.windows(2).any(|pair| may_write(pair[0], pair[1]))).then_some(Effect::Read)
    } else {
        None
    }
}

/// Whether two neighbours in a query begin a write, or call an unknown function.
fn may_write(word: &[u8], next: &[u8]) -> bool {
    let is_known = || is_in(BEFORE_BRACKET, word) || word.starts_with(b"pg_");
    is_in("into update delete", next) && !is_in("for key", word)
        || next == b"(" && (is_in_word(word[0]) || b"\"`".contains(&word[0])) && !is_known()
}

/// The next word, quoted text or sign. Comments are skipped.
fn next_word<'s>(sql: &mut &'s [u8]) -> Option<&'s [u8]> {
    loop {
        let rest = sql.trim_ascii_start();
        let behind =
            |end: &[u8]| memchr::memmem::find(&rest[1..], end).map_or(rest.len(), |at| 1 + at + end.len());
        let (len, is_word) = match rest {
            [] | [0] => return None,
            // MySQL runs the text in such a comment.
            [b'/', b'*', b'!', version @ ..] => (
                3 + version.iter().take_while(|byte| byte.is_ascii_digit()).count(),
                false,
            ),
            [b'/', b'*', ..] => (behind(b"*/"), false),
            [b'-', b'-', ..] => (behind(b"\n"), false),
            [b'\'' | b'"' | b'`', ..] => (behind(&rest[..1]), true),
            _ => (
                rest.iter().take_while(|byte| is_in_word(**byte)).count().max(1),
                true,
            ),
        };
        *sql = &rest[len..];
        if is_word {
            return Some(&rest[..len]);
        }
    }
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

fn is_in(list: &str, word: &[u8]) -> bool {
    list.split(' ')
        .any(|known| known.as_bytes().eq_ignore_ascii_case(word))
}

/// Keywords, and common functions that change no data.
const BEFORE_BRACKET: &str = "select from join on using where and or not in any all exists as by over filter union values \
    when then else distinct explain cast char varchar numeric decimal array count sum min max avg coalesce nullif lower upper \
    length concat round extract now version database user current_schema current_database current_setting set_config \
    string_agg array_agg group_concat generate_series last_insert_id connection_id sleep";
const PREPARED_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::{Effect, effect};

    #[test]
    fn only_known_words_are_harmless() {
        let harmless = [
            ("", Effect::None),
            ("COMMIT;\0", Effect::None),
            ("/*!40101 SET NAMES utf8 */", Effect::Prelude),
            (
                "begin; (select count(*) from t where a in ('; delete') for update)",
                Effect::Read,
            ),
            ("-- update\nCOPY t (a) TO STDOUT", Effect::Read),
        ];
        for (sql, wanted) in harmless {
            assert_eq!(effect(sql.as_bytes(), true), wanted, "{sql}");
        }
        let writes = [
            "BEGIN; INSERT INTO t VALUES (1)",
            "SELECT archive(1)",
            "SELECT 1 INTO t",
            "COPY t FROM STDIN",
            "COPY runs (stdout) FROM STDIN",
            "COPY (DELETE FROM t RETURNING a) TO STDOUT",
            "WITH old AS (DELETE FROM t RETURNING a) SELECT 1",
            "/*!40000 DROP TABLE t */",
            "CALL p",
            "'",
        ];
        for sql in writes {
            assert!(matches!(effect(sql.as_bytes(), true), Effect::Write(_)), "{sql}");
        }
        assert!(matches!(effect(b"BEGIN; /* a long", false), Effect::Write(_)));
    }
}
