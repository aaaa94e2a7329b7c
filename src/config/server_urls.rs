//! Parses `upstream.url` for Redis, PostgreSQL and MySQL. The URL names one server, or several servers of which one is
//! the primary. It has the same syntax as in applications, but no login, because the gate shows it in many places.
//!
//! A single server is always normalized to `tcp://HOST:PORT`. Reloads, other gates and the gate's stored records of old
//! sessions identify the server by that text. For several servers, the parsed URL has the port 0, and its `host` holds
//! the whole list.

use std::net::IpAddr;

use super::reader::{ConfigItem, ConfigReader};
use super::shape::ScalarForm;
use super::url::{TcpUrl, UpstreamTarget, UpstreamUrl, parse_with_home, scheme_of, target, wrong_scheme};
use super::url_error::{UpstreamUrlError, UrlSyntaxHint};
use super::url_options::{UrlTls, options_unless_login, refusal};
use crate::base::percent::encoded;
use crate::base::url::UrlParts;
use crate::endpoint::options::{UrlOption, UrlOptions, normalize};
use crate::endpoint::tls::DatabaseTlsMode;
use crate::locks::sentinel_service;
use crate::scalars;

scalars! {
    /// The URL of one Redis server, or of Sentinels.
    pub RedisUrl(UpstreamUrl): "a URL", "URLs", ScalarForm::Like("(tcp://|unix:|[a-z+-]*(redis|valkey|sentinel)[a-z+-]*://).+"), TcpUrl::parse => parse_in_listener;
    /// The URL of one database server, or of several.
    pub DatabaseUrl(UpstreamUrl): "a URL", "URLs", ScalarForm::Like("(tcp://|unix:|(jdbc:)?(postgres|postgresql|postgis|mysql2?|mariadb)(\\+[a-z0-9_]+)?://).+"), TcpUrl::parse => parse_in_listener;
}

/// The parts of a URL that names several servers.
#[derive(Debug)]
pub(crate) struct ServerList {
    /// Each host, as `tcp://HOST:PORT`.
    pub(crate) hosts: Vec<UpstreamUrl>,
    /// The name by which Sentinels know the primary, or the database of the gate's own login. It may be empty.
    pub(crate) name: String,
}

impl UpstreamUrl {
    /// Whether the URL names several servers. A caller must choose one of them before it can connect.
    pub(crate) fn has_several_servers(&self) -> bool {
        matches!(self.target, UpstreamTarget::Tcp { port: 0, .. })
    }

    /// Whether this URL equals `other`, or differs only by additional servers.
    pub(crate) fn includes(&self, other: &UpstreamUrl) -> bool {
        match (&self.target, &other.target) {
            (UpstreamTarget::Tcp { host: own, port: 0 }, UpstreamTarget::Tcp { host, port: 0 })
                if self.scheme == other.scheme =>
            {
                host.split(',')
                    .all(|server| own.split(',').any(|own| own == server))
            }
            _ => self == other,
        }
    }

    /// The servers of this URL, if it names several.
    pub(crate) fn server_list(&self) -> Option<ServerList> {
        let UpstreamTarget::Tcp { host: text, port: 0 } = &self.target else {
            return None;
        };
        let (hosts, name) = text.split_once('/').unwrap_or((text, ""));
        Some(ServerList {
            hosts: hosts.split(',').filter_map(UpstreamUrl::of_address).collect(),
            name: name.to_owned(),
        })
    }

    /// Makes the URL `tcp://HOST:PORT` from `HOST:PORT`. `None` if the text is not a plain address.
    pub(crate) fn of_address(address: &str) -> Option<UpstreamUrl> {
        Some(UpstreamUrl {
            scheme: "tcp",
            target: target(address, 0)?,
        })
    }

    /// The host name or IP address, if the URL names exactly one TCP server.
    pub(crate) fn host(&self) -> Option<&str> {
        match &self.target {
            UpstreamTarget::Tcp { host, port: 1.. } => Some(host),
            UpstreamTarget::Tcp { .. } | UpstreamTarget::Unix { .. } => None,
        }
    }
}

fn parse_in_listener(
    reader: &mut ConfigReader,
    item: &ConfigItem<'_>,
    text: &str,
) -> Result<UpstreamUrl, String> {
    if text.starts_with("unix:") {
        return parse_with_home::<TcpUrl>(reader, item, text);
    }
    let (url, tls) = read(text, reader.protocol()).map_err(|error| error.to_string())?;
    reader.set_canonical_spelling(item, url.to_string());
    reader.url_tls = tls;
    Ok(url)
}

fn read(text: &str, protocol: &str) -> Result<(UpstreamUrl, UrlTls), UpstreamUrlError> {
    let (own, usual_port) = match protocol {
        "redis" => ("redis", 6379),
        "mysql" => ("mysql", 3306),
        _ => ("postgres", 5432),
    };
    let keys = match own {
        "redis" => "username and password_file, credentials, or sentinel_password_file",
        _ => "username and password_file",
    };
    let right = UrlSyntaxHint::OneOrSeveral(own);
    let (scheme, after) = text.split_at(text.find("://").unwrap_or(0));
    let text = scheme.to_ascii_lowercase() + after;
    let mut parts = UrlParts::split(&text).ok_or_else(|| wrong_scheme(&text, own, right))?;
    options_unless_login(&parts, keys)?;
    let fragment;
    (parts.rest, fragment) = parts
        .rest
        .split_at(parts.rest.find('#').unwrap_or(parts.rest.len()));
    let mut options = options_unless_login(&parts, keys)?;
    let mut tls = UrlTls::take(&mut options)?;
    let by_scheme = (DatabaseTlsMode::Require, "the scheme".to_owned());
    if own == "redis" && (parts.scheme.contains("sentinel") || options.find(MASTER_NAME_OPTIONS).is_some()) {
        let url = sentinels(parts, &options, fragment)?;
        tls.modes
            .extend((url.scheme == SENTINELS_WITH_TLS).then_some(by_scheme));
        return Ok((url, tls));
    }
    let driver = parts.scheme.split_once('+').map(|(_, driver)| driver);
    let is_list = parts.hosts.contains(',');
    if own == "redis" && (is_list || driver == Some("cluster")) {
        return Err(UpstreamUrlError::Cluster);
    }
    let asks_for_tls = matches!(driver, Some("ssl" | "tls"));
    let knows_driver = asks_for_tls || driver.is_none_or(|driver| own != "redis" && driver != "srv");
    let known = scheme_of(&parts).filter(|(protocol, ..)| knows_driver && [own, "tcp"].contains(protocol));
    let (_, has_tls, port) = known.ok_or_else(|| wrong_scheme(&text, own, right))?;
    tls.modes.extend((has_tls || asks_for_tls).then_some(by_scheme));
    if !fragment.is_empty() {
        return Err(UpstreamUrlError::Fragment);
    }
    let ip = if is_list {
        None
    } else {
        options.take_one("hostaddr")?
    };
    let asks_for_primary = |one: &UrlOption| {
        one.is_named("targetsessionattrs targetservertype")
            && ["readwrite", "primary"].contains(&&*normalize(&one.value))
    };
    if let Some(option) = options.0.iter().find(|one| !(is_list && asks_for_primary(one))) {
        return Err(refusal(option));
    }
    let name = parts.path().strip_prefix('/').unwrap_or_default();
    if is_list {
        if name.contains(['/', '%']) {
            return Err(UpstreamUrlError::PathAfterHosts {
                right: UrlSyntaxHint::Several(own),
            });
        }
        let hosts = parts.parse_hosts().unwrap_or_default();
        let addresses = hosts.iter().map(|host| host.address(usual_port)).collect();
        return Ok((several(own, addresses, name, UrlSyntaxHint::Several(own))?, tls));
    }
    if !matches!((own, name), (_, "") | ("redis", "0")) {
        return Err(UpstreamUrlError::Database);
    }
    let mut target = target(parts.hosts, port).ok_or(UpstreamUrlError::WrongHost { right })?;
    if let (Some(ip), UpstreamTarget::Tcp { host, .. }) = (ip, &mut target) {
        ip.parse::<IpAddr>().map_err(|_| UpstreamUrlError::Hostaddr)?;
        tls.server_name = Some(std::mem::replace(host, ip));
    }
    let scheme = "tcp";
    Ok((UpstreamUrl { scheme, target }, tls))
}

/// Parses the URL of Redis Sentinels. The TLS options must already be removed from `options`.
fn sentinels(
    parts: UrlParts<'_>,
    options: &UrlOptions,
    fragment: &str,
) -> Result<UpstreamUrl, UpstreamUrlError> {
    let mut query = Vec::new();
    for option in &options.0 {
        if !option.is_named(MASTER_NAME_OPTIONS) && !option.is_named("addr db database") {
            return Err(refusal(option));
        }
        query.push(format!("{}={}", option.name, encoded(&option.value)));
    }
    let mark = if query.is_empty() { "" } else { "?" };
    let rest = &format!("{}{mark}{}{fragment}", parts.path(), query.join("&"));
    let (has_tls, hosts, name) =
        sentinel_service(UrlParts { rest, ..parts }).ok_or(UpstreamUrlError::NoMaster)?;
    let scheme = if has_tls {
        SENTINELS_WITH_TLS
    } else {
        "redis+sentinel"
    };
    several(scheme, hosts, &name, UrlSyntaxHint::Several("redis"))
}

/// Builds the URL of several servers. The hosts are sorted, because their order means nothing, and a reload
/// compares URLs.
fn several(
    scheme: &'static str,
    mut hosts: Vec<String>,
    name: &str,
    right: UrlSyntaxHint,
) -> Result<UpstreamUrl, UpstreamUrlError> {
    let is_name = !name.contains(|letter: char| letter.is_whitespace() || letter.is_control());
    if hosts.is_empty() || !is_name || hosts.iter().any(|host| UpstreamUrl::of_address(host).is_none()) {
        return Err(UpstreamUrlError::WrongHost { right });
    }
    if hosts.len() > HOSTS_MAX {
        return Err(UpstreamUrlError::TooManyHosts { max: HOSTS_MAX });
    }
    hosts.sort_unstable();
    if let Some(pair) = hosts
        .windows(2)
        .find(|pair| pair[0].eq_ignore_ascii_case(&pair[1]))
    {
        return Err(UpstreamUrlError::HostTwice(pair[0].clone()));
    }
    let slash = if name.is_empty() { "" } else { "/" };
    let host = format!("{}{slash}{name}", hosts.join(","));
    let target = UpstreamTarget::Tcp { host, port: 0 };
    Ok(UpstreamUrl { scheme, target })
}

/// The names of the options that give the Sentinels' master, separated by spaces.
const MASTER_NAME_OPTIONS: &str = "sentinelmasterid mastername servicename master";
/// The scheme of Sentinels and servers that speak TLS.
pub(super) const SENTINELS_WITH_TLS: &str = "rediss+sentinel";
/// The most hosts in one URL. The gate keeps a connection to each, and polls it several times a second.
const HOSTS_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::{UpstreamUrl, UpstreamUrlError, read};

    fn database(text: &str, protocol: &str) -> Result<UpstreamUrl, UpstreamUrlError> {
        read(text, protocol).map(|(url, _)| url)
    }

    fn redis(text: &str) -> Result<UpstreamUrl, UpstreamUrlError> {
        database(text, "redis")
    }

    #[test]
    fn sentinels_are_spelled_as_for_a_lock() {
        for text in [
            "redis+sentinel://b,a:1/main",
            "sentinel://a:1,b:26379/main/0",
            "redis-sentinel://a:1,b#main",
            "redis-sentinel://a:1,b/0?sentinelMasterId=main",
            "redis://a:1/?master_name=main&addr=b:26379",
        ] {
            let shown = redis(text).unwrap().to_string();
            assert_eq!(shown, "redis+sentinel://a:1,b:26379/main", "{text}");
        }
        let several = redis("rediss+sentinel://[::1]/main")
            .unwrap()
            .server_list()
            .unwrap();
        assert_eq!(
            (&*several.hosts[0].to_string(), &*several.name),
            ("tcp://[::1]:26379", "main")
        );
    }

    #[test]
    fn hosts_of_a_database_have_its_usual_port() {
        let shown = |text, protocol| database(text, protocol).unwrap().to_string();
        assert_eq!(
            shown("postgresql://b,a:1/app", "postgres"),
            "postgres://a:1,b:5432/app"
        );
        assert_eq!(shown("tcp://a,[::1]", "mysql"), "mysql://[::1]:3306,a:3306");
        assert!(!database("tcp://a:1", "mysql").unwrap().has_several_servers());
    }

    #[test]
    fn wrong_urls_are_refused_without_their_secrets() {
        let of_redis = [
            "redis+sentinel://a,b",
            "redis+sentinel:///main",
            "redis+sentinel://a,,b/main",
            "redis+sentinel://a,a/main",
            "redis+sentinel://a:0/main",
            "redis+sentinel://a/main/2",
            "redis+sentinel://a/ma%0Ain",
            "redis+sentinel://:hush@a/main",
            "redis+sentinel://a/main?sentinel_password=hush",
            "redis+cluster://a,b",
        ];
        let of_postgres = [
            "postgres://me:hush@a,b/app",
            "postgres://a,b/app?password=hush",
            "postgres://a,",
            "postgres://a,b:x",
            "mysql://a,b",
        ];
        let refused = of_redis.map(redis).into_iter();
        for wrong in refused.chain(of_postgres.map(|text| database(text, "postgres"))) {
            assert!(!wrong.unwrap_err().to_string().contains("hush"));
        }
    }
}
