//! The protocols that a listener can speak. A new protocol is a folder with its
//! [`Protocol`](crate::gate::Protocol), and a line here.

use std::path::Path;

use crate::config;
use crate::database::Database;
use crate::gate::{Entry, Loaded, entry};
use crate::http::Http;
use crate::mysql::Mysql;
use crate::postgres::Postgres;
use crate::redis::Redis;
use crate::tcp::Tcp;

/// All protocols.
pub static PROTOCOLS: &[&Entry] = &[
    &entry::<Http>(),
    &entry::<Tcp>(),
    &entry::<Redis>(),
    &entry::<Database<Postgres>>(),
    &entry::<Database<Mysql>>(),
];

/// Reads and checks a configuration file. Warnings come with it.
///
/// # Errors
/// All problems of the file.
pub fn load(path: &Path) -> Loaded {
    config::load(path, PROTOCOLS)
}

/// Checks the text of a configuration. `environment` gives the values of variables, and problems name `file`.
///
/// # Errors
/// All problems of the text.
pub fn parse(file: &str, text: &str, environment: &dyn Fn(&str) -> Option<String>) -> Loaded {
    config::parse(file, text, environment, PROTOCOLS)
}
