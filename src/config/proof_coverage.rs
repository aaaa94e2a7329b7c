//! `upstream.proof_covers`: the parts of a server of which the operator says that their work ends with its session.

use std::sync::Arc;

/// The names in `upstream.proof_covers`.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProofCoverage(Vec<String>);

impl ProofCoverage {
    /// Stands for the parts of a server that doesn't list them.
    pub(crate) const UNLISTED: &str = "unlisted";

    pub(crate) fn new(names: &[String]) -> ProofCoverage {
        ProofCoverage(names.to_vec())
    }

    /// Why the end of a session proves nothing at a server with these parts. `None` if all of them are covered.
    pub(crate) fn gap(&self, parts: &[String]) -> Option<Arc<str>> {
        let is_open = |part: &&String| !self.0.iter().any(|name| name.eq_ignore_ascii_case(part));
        let open = parts.iter().filter(is_open).take(NAMED_MAX);
        let open: Vec<String> = open.map(|part| part.escape_debug().take(64).collect()).collect();
        let names = open.join(", ");
        let cause = match &*names {
            _ if open.is_empty() => return None,
            ProofCoverage::UNLISTED => "doesn't list its modules or extensions".to_owned(),
            names => format!("has {names}"),
        };
        let hint = format!("if no write does, add {names} to upstream.proof_covers");
        Some(format!("work can outlive its session, because the server {cause}; {hint}").into())
    }
}

const NAMED_MAX: usize = 8;
