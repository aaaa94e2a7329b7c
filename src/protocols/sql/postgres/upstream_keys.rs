//! Configuration keys of a PostgreSQL `upstream` that were added after [`PostgresServerKeys`] became public API. That struct
//! can't get new fields, so this section wraps it.

use super::{PostgresServer, PostgresServerKeys};
use crate::config::{ConfigReader, Flag, List, Optional, Text};
use crate::section;

section! {
    /// The server.
    pub struct PostgresUpstreamKeys = "an upstream" => PostgresServer {
        ..keys: PostgresServerKeys,
        /// Foreign data wrappers and extensions through which no holder writes, as the log names them. With others
        /// that reach another server, a new holder waits for settle_after after a cancelled or lost statement.
        proof_covers: Optional<List<Text>> => "[my_fdw]",
        /// With true, fencegate refuses a client whom the server lets in without a password. The server may trust the
        /// gate's address or certificate, and not the client's.
        require_password: Flag = "false",
    }
}

impl PostgresUpstreamKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<PostgresServer> {
        Some(PostgresServer {
            proof_covers: self.proof_covers.unwrap_or_default(),
            require_password: self.require_password,
            ..self.keys.check(reader)?
        })
    }
}
