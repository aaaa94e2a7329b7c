//! `fencegate explain`: says what the gate would do with a request. It runs the same code that judges real requests.
//! It doesn't know the marks (each resource's highest token), so it only describes how the token would be compared.

use std::net::{IpAddr, SocketAddr};

use super::ConfigFileArg;
use super::error::{CliError, print};
use crate::base::percent;
use crate::config;
use crate::gate::{AnySettings, ExplainOutput, ExplainQuery, GateConfig, Protocol};
use crate::protocols::http::Http;

/// The arguments of `fencegate explain`.
#[derive(clap::Args)]
pub(super) struct ExplainArgs {
    #[command(flatten)]
    configured: ConfigFileArg,
    /// The request. HTTP: the method and the URL or path. Redis: the words of a command. PostgreSQL and MySQL:
    /// database=NAME user=NAME. Plain TCP: nothing.
    #[arg(value_name = "METHOD URL", allow_negative_numbers = true)]
    words: Vec<String>,
    /// The resource, if the client names it: for plain TCP and databases.
    #[arg(long, value_name = "NAME")]
    resource: Option<String>,
    /// The token. In HTTP, it goes into the field Fencing-Token.
    #[arg(long, value_name = "TOKEN")]
    token: Option<String>,
    /// The name of the lock from which the token comes.
    #[arg(long, value_name = "NAME")]
    lock: Option<String>,
    /// The tokens of several locks.
    #[arg(long, value_name = "NAME=TOKEN,...")]
    tokens: Option<String>,
    /// A header field of the request.
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    headers: Vec<String>,
    /// The body of the request, or @FILE for the bytes of a file.
    #[arg(short = 'd', long, value_name = "TEXT", allow_hyphen_values = true)]
    body: Option<String>,
    /// The client's address, for rules with `allow`.
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    from: IpAddr,
    /// The listener that takes the request [default: the listener at the URL's address, or the first].
    #[arg(long, value_name = "NAME")]
    listener: Option<String>,
}

/// Explains one request.
pub(super) fn run(arguments: &ExplainArgs) -> Result<(), CliError> {
    let config = super::load_for_client(&arguments.configured.config)?;
    let mut fields = arguments.headers.clone();
    if let Some(name) = &arguments.lock {
        fields.push(format!("Fencing-Lock: {}", percent::encoded(name)));
    }
    if let Some(list) = &arguments.tokens {
        fields.push(format!("Fencing-Tokens: {list}"));
    }
    let wrong = |message| CliError::usage(format!("fencegate: {message}"));
    let asked = ExplainQuery {
        words: arguments.words.clone(),
        resource: arguments.resource.clone(),
        token: arguments.token.clone(),
        fields,
        body: arguments
            .body
            .as_deref()
            .map(read_body)
            .transpose()
            .map_err(wrong)?,
        from: arguments.from,
    };
    let chosen = choose_listener(&config, arguments).map_err(wrong)?;
    let explained = chosen.settings.explain(&chosen.listener, &asked);
    let mut lines = ExplainOutput(explained.map_err(wrong)?);
    lines.add_all_locks(&config.locks, |resource| chosen.settings.lock_of(resource));
    print(&lines.0)
}

fn read_body(argument: &str) -> Result<Vec<u8>, String> {
    match argument.strip_prefix('@') {
        Some(path) => std::fs::read(path).map_err(|error| format!("--body: {path} can't be read: {error}")),
        None => Ok(argument.into()),
    }
}

/// The listener that `--listener` names, or the listener at the URL's address. Otherwise the first HTTP listener,
/// because a request without an address is nearly always a path. Without an HTTP listener, the first listener.
fn choose_listener<'c>(
    config: &'c GateConfig,
    arguments: &ExplainArgs,
) -> Result<&'c config::CheckedListener<Box<dyn AnySettings>>, String> {
    let all = &config.listeners;
    let names: Vec<&str> = all.iter().map(|configured| &*configured.listener.name).collect();
    let names = names.join(", ");
    if let Some(name) = &arguments.listener {
        let found = all.iter().find(|configured| *configured.listener.name == **name);
        return found.ok_or_else(|| format!("no listener is named {name:?}; there are {names}"));
    }
    let url = arguments.words.get(1).and_then(|url| url.split_once("://"));
    if let Some((_, rest)) = url
        && all.len() > 1
    {
        let authority = rest.split(['/', '?']).next().unwrap_or_default();
        let found = all
            .iter()
            .find(|configured| listens_at(configured.listener.bind, authority));
        return found
            .ok_or_else(|| format!("no listener is at {authority}; name one with --listener: {names}"));
    }
    let first_http = all
        .iter()
        .find(|configured| configured.listener.protocol == Http::WORD);
    first_http
        .or(all.first())
        .ok_or_else(|| "the configuration has no listener".into())
}

fn listens_at(bind: SocketAddr, authority: &str) -> bool {
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, port.parse().unwrap_or(0)),
        _ => (authority, 80),
    };
    // A name can stand for any address of this machine.
    let is_same_host = host
        .trim_matches(['[', ']'])
        .parse::<IpAddr>()
        .map_or(true, |ip| bind.ip() == ip || bind.ip().is_unspecified());
    port == bind.port() && is_same_host
}
