//! The regular expressions of one configuration. Each is compiled once, however many rules share it. A short
//! text can compile to a megabyte, so the size of all of them together is limited.

use std::collections::HashMap;

use regex_automata::nfa::thompson::NFA;
use regex_automata::util::syntax;

use super::diagnostics::ErrorDiagnostics;
use crate::decide::rules::TokenPattern;

/// The expressions that were read so far.
#[derive(Debug, Default)]
pub(super) struct RegexCache {
    known: HashMap<String, TokenPattern>,
    compiled_bytes: usize,
}

impl RegexCache {
    /// Reads an expression. At the limit, it tells `problems` to end the reading.
    pub(super) fn read(
        &mut self,
        text: &str,
        problems: &mut ErrorDiagnostics,
    ) -> Result<TokenPattern, String> {
        if let Some(known) = self.known.get(text) {
            return Ok(known.clone());
        }
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!(
                "the regular expression has more than {TEXT_BYTES_MAX} bytes; it only has to find the token"
            ));
        }
        let pattern = TokenPattern::parse(text)?;
        self.compiled_bytes += compiled_bytes(text);
        if self.compiled_bytes > COMPILED_MIB_MAX << 20 {
            problems.truncate();
            return Err(format!(
                "the different regular expressions up to this one compile to more than {COMPILED_MIB_MAX} MiB; let rules share \
             one, and write [0-9a-z] instead of \\w, which stands for all letters of Unicode"
            ));
        }
        self.known.insert(text.to_owned(), pattern.clone());
        Ok(pattern)
    }
}

/// The size of the automaton, which `regex` doesn't tell. The text counts too: `\w{0}` takes time, and leaves
/// nothing.
fn compiled_bytes(text: &str) -> usize {
    let mut compiler = NFA::compiler();
    compiler.syntax(syntax::Config::new().utf8(false));
    compiler.configure(NFA::config().utf8(false));
    32 * text.len()
        + compiler
            .build(text)
            .map_or(0, |automaton| automaton.memory_usage())
}

const TEXT_BYTES_MAX: usize = 16 * 1024;
const COMPILED_MIB_MAX: usize = 64;
