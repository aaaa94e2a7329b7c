//! The keys of `upstream` that the released struct has no field for.

use super::{PostgresServer, PostgresServerKeys};
use crate::config::{List, Optional, Reader, Text};
use crate::section;

section! {
    /// The server.
    pub struct PostgresUpstreamKeys = "an upstream" => PostgresServer {
        ..keys: PostgresServerKeys,
        /// Foreign data wrappers and extensions through which no holder writes, as the log names them. With others
        /// that reach another server, a new holder waits for settle_after after a cancelled or lost statement.
        proof_covers: Optional<List<Text>> => "[my_fdw]",
    }
}

impl PostgresUpstreamKeys {
    fn check(self, reader: &mut Reader) -> Option<PostgresServer> {
        Some(PostgresServer {
            proof_covers: self.proof_covers.unwrap_or_default(),
            ..self.keys.check(reader)?
        })
    }
}
