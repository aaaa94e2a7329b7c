//! The table of protocols that a listener can speak, and the functions that load a configuration with this table.
//!
//! To add a protocol, implement [`Protocol`](crate::gate::Protocol) in a new folder, and add a line to [`PROTOCOLS`].

pub mod http;
pub mod redis;
pub mod sql;
pub mod tcp;

use std::path::Path;

use self::http::Http;
use self::redis::Redis;
use self::sql::SqlProtocol;
use self::sql::mysql::Mysql;
use self::sql::postgres::Postgres;
use self::tcp::Tcp;
use crate::config;
use crate::gate::{LoadedGateConfig, ProtocolTableEntry, entry};

/// All protocols.
pub static PROTOCOLS: &[&ProtocolTableEntry] = &[
    &entry::<Http>(),
    &entry::<Tcp>(),
    &entry::<Redis>(),
    &entry::<SqlProtocol<Postgres>>(),
    &entry::<SqlProtocol<Mysql>>(),
];

/// Reads and checks a configuration file. Warnings come with it.
///
/// # Errors
/// All problems of the file.
pub fn load(path: &Path) -> LoadedGateConfig {
    config::load(path, PROTOCOLS)
}

/// Checks the text of a configuration. `environment` gives the values of variables, and problems name `file`.
///
/// # Errors
/// All problems of the text.
pub fn parse(file: &str, text: &str, environment: &dyn Fn(&str) -> Option<String>) -> LoadedGateConfig {
    config::parse(file, text, environment, PROTOCOLS)
}
