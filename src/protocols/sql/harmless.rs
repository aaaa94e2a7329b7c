//! Parses a rule's `harmless_statements` in the SQL of the listener's protocol. These are statements that change no data
//! and need no token under `scope: transaction`, such as the health check of a connection pool.

use crate::wire::steps::HarmlessStatements;
use crate::wire::{mysql, postgres};

/// Reads a rule's `harmless_statements`. `None` if one of them could never match.
pub(super) fn listed<'a>(
    protocol: &str,
    texts: impl Iterator<Item = &'a String>,
) -> Option<HarmlessStatements> {
    match protocol {
        "mysql" => mysql::parse_harmless(texts.map(String::as_str)),
        _ => postgres::parse_harmless(texts.map(String::as_str)),
    }
}
