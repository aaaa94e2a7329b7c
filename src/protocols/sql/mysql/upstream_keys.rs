//! Configuration keys of a MySQL `upstream` that were added after [`MysqlServerKeys`] became public API. That struct can't
//! get new fields, so this section wraps it.

use super::MysqlServerKeys;
use crate::config::{ConfigReader, List, Optional, Text};
use crate::section;

section! {
    /// The server.
    pub struct MysqlUpstreamKeys = "an upstream" => MysqlServerKeys {
        ..keys: MysqlServerKeys,
        /// Storage engines through which no holder writes to another server, as the log names them. With others that
        /// may reach one, a new holder waits for settle_after after a cancelled or lost statement.
        proof_covers: Optional<List<Text>> => "[my_engine]",
    }
}

impl MysqlUpstreamKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<MysqlServerKeys> {
        reader.added.proof_covers = self.proof_covers.unwrap_or_default();
        Some(self.keys)
    }
}
