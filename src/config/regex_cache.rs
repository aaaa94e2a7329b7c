//! A cache of the regular expressions of one configuration. Rules use them to find a token inside a longer value.
//! Each expression is compiled once, however many rules share it. A short text can compile to a megabyte, so the
//! total compiled size is limited.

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
    /// Compiles an expression, or finds it in the cache. At the size limit, it makes `problems` stop the reading.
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
            problems.mark_truncated();
            return Err(format!(
                "the different regular expressions up to this one compile to more than {COMPILED_MIB_MAX} MiB; let rules share \
             one, and write [0-9a-z] instead of \\w, which stands for all letters of Unicode"
            ));
        }
        self.known.insert(text.to_owned(), pattern.clone());
        Ok(pattern)
    }
}

/// Estimates the size of the compiled automaton, which the `regex` crate doesn't report. The length of the text
/// counts too, because `\w{0}` takes time to compile but leaves an empty automaton.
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
