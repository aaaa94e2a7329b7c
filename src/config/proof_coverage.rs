//! The key `upstream.proof_covers`.
//!
//! *Proof* is the store's confirmation that a session is gone, so that none of its writes can still take effect. A
//! module or an extension of the server may go on working after its session has ended, and then the confirmation
//! proves nothing. In this key the operator lists the modules and extensions whose writes end with their session.

use std::sync::Arc;

/// The names in `upstream.proof_covers`.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProofCoverage(Vec<String>);

impl ProofCoverage {
    /// The name that stands for all modules and extensions of a server that doesn't list them.
    pub(crate) const UNLISTED: &str = "unlisted";

    pub(crate) fn new(names: &[String]) -> ProofCoverage {
        ProofCoverage(names.to_vec())
    }

    /// Explains why the end of a session proves nothing at a server with these modules or extensions (`parts`).
    /// `None` if the operator has listed all of them.
    pub(crate) fn reason_if_uncovered(&self, parts: &[String]) -> Option<Arc<str>> {
        let is_uncovered = |part: &&String| !self.0.iter().any(|name| name.eq_ignore_ascii_case(part));
        let open = parts.iter().filter(is_uncovered).take(NAMES_IN_MESSAGE_MAX);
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

/// The most modules or extensions that one message names.
const NAMES_IN_MESSAGE_MAX: usize = 8;
