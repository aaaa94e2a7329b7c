//! The options for TLS in the URL of a database. `hold` makes the TLS connection in the client's place,
//! because it has to add the token to the login.

use std::path::PathBuf;

use crate::base::percent::decoded;
use crate::net::ClientFiles;

/// The path and the options of a URL. Each option is `NAME=VALUE`, as the URL has it.
pub(super) struct TlsOptions<'u> {
    path: &'u str,
    for_tls: Vec<&'u str>,
    others: Vec<&'u str>,
}

impl<'u> TlsOptions<'u> {
    /// Reads the part of a URL after the host.
    pub(super) fn read(rest: &'u str) -> Self {
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (for_tls, others) = query
            .split_terminator('&')
            .partition(|option| NAMES.contains(&&*plain_name(option)));
        TlsOptions {
            path,
            for_tls,
            others,
        }
    }

    /// Whether the URL insists on TLS.
    pub(super) fn is_required(&self) -> bool {
        self.get("sslmode").is_some_and(|(_, mode)| {
            let mode = mode.to_ascii_lowercase();
            mode.starts_with("require") || mode.starts_with("verify")
        })
    }

    /// The files that the URL names.
    pub(super) fn files(&self, alpn: &'static str) -> ClientFiles {
        let file = |name| {
            let (_, path) = self.get(name).filter(|(_, path)| *path != "system")?;
            let text = decoded(path).and_then(|bytes| String::from_utf8(bytes).ok());
            Some(PathBuf::from(text.as_deref().unwrap_or(path)))
        };
        ClientFiles {
            ca: file("sslrootcert").or_else(|| file("sslca")),
            pair: file("sslcert").zip(file("sslkey")),
            alpn: Some(alpn),
        }
    }

    /// The options for TLS alone, without spaces.
    pub(super) fn query(&self) -> String {
        self.for_tls.join("&").replace(' ', "%20")
    }

    /// The path and the options, with `query` in place of the options for TLS.
    pub(super) fn replaced_by(&self, query: &str) -> String {
        format!(
            "{}?{}",
            self.path,
            [&self.others[..], &[query]].concat().join("&")
        )
    }

    /// The path and the options, with this mode as the only option for TLS.
    pub(super) fn with_mode(&self, mode: &str) -> String {
        let name = self.get("sslmode").map_or("sslmode", |(name, _)| name);
        self.replaced_by(&format!("{name}={mode}"))
    }

    fn get(&self, name: &str) -> Option<(&'u str, &'u str)> {
        let last = self.for_tls.iter().rfind(|option| plain_name(option) == name)?;
        last.split_once('=')
    }
}

/// Clients spell one option in several ways: `ssl-mode`, `ssl_mode`, `sslMode`.
fn plain_name(option: &str) -> String {
    let name = option.split_once('=').map_or(option, |(name, _)| name);
    name.replace(['-', '_'], "").to_ascii_lowercase()
}

const NAMES: [&str; 6] = [
    "sslmode",
    "sslrootcert",
    "sslca",
    "sslcert",
    "sslkey",
    "sslnegotiation",
];
