//! Parses the patterns for databases and users in the `match` of a PostgreSQL or MySQL rule. It warns about the syntax of
//! `pg_hba.conf` and `GRANT`, such as `all` or `'user'@'host'`, which has no special meaning here.

use crate::config::{Lint, ScalarKind, Text};
use crate::decide::rules::{PatternKind, warning_about_glob};

/// The names of databases or users that a rule takes.
#[derive(Clone, Copy, Debug)]
pub struct NamePatternText;

impl ScalarKind for NamePatternText {
    type Value = String;
    const WHAT: &'static str = Text::WHAT;
    const SEVERAL: &'static str = Text::SEVERAL;

    fn parse(text: &str) -> Result<String, String> {
        Text::parse(text)
    }
}

impl Lint for NamePatternText {
    /// Knows how `pg_hba.conf` and `GRANT` name databases and users.
    fn warning(text: &str) -> Option<String> {
        let quotes = ['\'', '"', '`'];
        let is_host = |host: &str| {
            host == "localhost" || host.starts_with(|c: char| "%*'\"`".contains(c) || c.is_ascii_digit())
        };
        let account = text
            .rsplit_once('@')
            .filter(|(_, host)| is_host(host) && *host != "*");
        let bare = account.map_or(text, |(user, _)| user).trim_matches(quotes);
        match text {
            "all" => Some("\"all\" is one name here; for all names, write \"*\"".into()),
            _ if bare != text => Some(format!(
                "{text:?} is one name here, with all its characters; write {bare:?}, without quotes or a host"
            )),
            _ => warning_about_glob(text, PatternKind::Name),
        }
    }
}
