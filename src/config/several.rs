//! Upstreams of several servers, of which one is the primary: Sentinels, or the hosts of a database. Their
//! URLs are spelled like those of locks, but have no login, because a listener's URL is shown in many places.

use super::key::Scalar;
use super::reader::{Item, Reader};
use super::shape::Form;
use super::url::{Target, TcpUrl, Url, at_home, target};
use crate::base::url::Parts;
use crate::locks::sentinel_service;
use crate::scalars;

scalars! {
    /// The URL of one Redis server, or of Sentinels.
    RedisUrl(Url): "a URL", "URLs", Form::Like("(tcp://|unix:|[a-z+-]*sentinel[a-z+-]*://|(redis|valkey)s?://.*\\?).+"), redis => in_redis_listener;
    /// The URL of one database server, or of several.
    DatabaseUrl(Url): "a URL", "URLs", Form::Like("(tcp://|unix:|(jdbc:)?(postgres|postgresql|mysql|mariadb)(\\+[a-z0-9_]+)?://).+"), TcpUrl::parse => in_database_listener;
}

/// The parts of a URL that names several servers.
#[derive(Debug)]
pub(crate) struct Several {
    /// Each host, as `tcp://HOST:PORT`.
    pub(crate) hosts: Vec<Url>,
    /// The name by which Sentinels know the primary, or the database of the gate's own login. It may be empty.
    pub(crate) name: String,
}

impl Url {
    /// Whether it names several servers. Nothing can connect to such a URL.
    pub(crate) fn names_several(&self) -> bool {
        matches!(self.target, Target::Tcp { port: 0, .. })
    }

    /// Whether it is the same URL, or has only gained servers.
    pub(crate) fn includes(&self, other: &Url) -> bool {
        match (&self.target, &other.target) {
            (Target::Tcp { host: own, port: 0 }, Target::Tcp { host, port: 0 })
                if self.scheme == other.scheme =>
            {
                host.split(',')
                    .all(|server| own.split(',').any(|own| own == server))
            }
            _ => self == other,
        }
    }

    /// Its parts, if it names several servers.
    pub(crate) fn several(&self) -> Option<Several> {
        let Target::Tcp { host: text, port: 0 } = &self.target else {
            return None;
        };
        let (hosts, name) = text.split_once('/').unwrap_or((text, ""));
        Some(Several {
            hosts: hosts.split(',').filter_map(Url::of_address).collect(),
            name: name.to_owned(),
        })
    }

    /// `tcp://` and this `HOST:PORT`. `None` if that is no plain address.
    pub(crate) fn of_address(address: &str) -> Option<Url> {
        let (scheme, target) = ("tcp", target(address, 0)?);
        Some(Url { scheme, target })
    }

    /// The name or the address of one server.
    pub(crate) fn host(&self) -> Option<&str> {
        match &self.target {
            Target::Tcp { host, port: 1.. } => Some(host),
            Target::Tcp { .. } | Target::Unix { .. } => None,
        }
    }
}

fn in_redis_listener(reader: &mut Reader, item: &Item<'_>, text: &str) -> Result<Url, String> {
    match text.starts_with("unix:") {
        true => at_home::<TcpUrl>(reader, item, text),
        false => redis(text).inspect(|url| respell(reader, item, url)),
    }
}

fn in_database_listener(reader: &mut Reader, item: &Item<'_>, text: &str) -> Result<Url, String> {
    match text.starts_with("unix:") {
        true => at_home::<TcpUrl>(reader, item, text),
        false => database(text, reader.protocol()).inspect(|url| respell(reader, item, url)),
    }
}

fn respell(reader: &mut Reader, item: &Item<'_>, url: &Url) {
    if url.names_several() {
        reader.respell(item, url.to_string());
    }
}

fn redis(text: &str) -> Result<Url, String> {
    const RIGHT: &str = "redis+sentinel://HOST:PORT,HOST:PORT,HOST:PORT/MASTER_NAME";
    let names_sentinels = |parts: &Parts<'_>| {
        let is_name = |option: &str| option.to_ascii_lowercase().contains("master");
        parts.scheme.to_ascii_lowercase().contains("sentinel")
            || parts.options().any(|(name, _)| is_name(name))
    };
    let Some(parts) = Parts::split(text).filter(names_sentinels) else {
        return TcpUrl::parse(text).map_err(|wrong| format!("{wrong}, or for Sentinel as {RIGHT}"));
    };
    if text.contains('@') {
        return Err(
            "the backend's URL can't have a user or a password; use the keys sentinel_password_file for the \
             Sentinels, and password_file for the servers"
                .into(),
        );
    }
    let Some((has_tls, hosts, name)) = sentinel_service(parts) else {
        return Err(format!(
            "the URL must name the Sentinels and their master, and neither a database nor other options; write it as {RIGHT}"
        ));
    };
    let scheme = if has_tls {
        SENTINELS_WITH_TLS
    } else {
        "redis+sentinel"
    };
    several(scheme, hosts, &name, RIGHT)
}

fn database(text: &str, protocol: &str) -> Result<Url, String> {
    let (scheme, other, port) = match protocol {
        "mysql" => ("mysql", "mariadb", 3306),
        _ => ("postgres", "postgresql", 5432),
    };
    let right = format!("{scheme}://HOST:PORT,HOST:PORT");
    let lists_hosts =
        |parts: &Parts<'_>| parts.hosts.contains(',') && [scheme, other, "tcp"].contains(&&*parts.family());
    let Some(parts) = Parts::split(text).filter(lists_hosts) else {
        return TcpUrl::parse(text).map_err(|wrong| format!("{wrong}, or for several servers as {right}"));
    };
    if text.contains('@') {
        return Err(
            "the backend's URL can't have a user or a password; use the keys username and password_file"
                .into(),
        );
    }
    let name = parts.rest.strip_prefix('/').unwrap_or(parts.rest);
    if name.contains(['?', '#', '/', '%']) {
        return Err(format!(
            "after the hosts, only the name of a database can stand; TLS has the key tls. Write it as {right}/DATABASE"
        ));
    }
    let hosts = parts.each_host().unwrap_or_default();
    let addresses = hosts.iter().map(|host| host.address(port)).collect();
    several(scheme, addresses, name, &right)
}

/// The hosts are sorted, because their order means nothing, and a reload compares URLs.
fn several(scheme: &'static str, mut hosts: Vec<String>, name: &str, right: &str) -> Result<Url, String> {
    let is_name = !name.contains(|letter: char| letter.is_whitespace() || letter.is_control());
    if hosts.is_empty() || !is_name || hosts.iter().any(|host| Url::of_address(host).is_none()) {
        return Err(format!("this is not the URL of a backend; write it as {right}"));
    }
    if hosts.len() > HOSTS_MAX {
        return Err(format!("the URL can name at most {HOSTS_MAX} hosts"));
    }
    hosts.sort_unstable();
    if let Some(pair) = hosts
        .windows(2)
        .find(|pair| pair[0].eq_ignore_ascii_case(&pair[1]))
    {
        return Err(format!("the URL names {} twice; leave one out", pair[0]));
    }
    let slash = if name.is_empty() { "" } else { "/" };
    let host = format!("{}{slash}{name}", hosts.join(","));
    let target = Target::Tcp { host, port: 0 };
    Ok(Url { scheme, target })
}

/// The scheme of Sentinels and servers that speak TLS.
pub(super) const SENTINELS_WITH_TLS: &str = "rediss+sentinel";
/// The gate has a connection to each, and asks several times a second.
const HOSTS_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::{database, redis};

    #[test]
    fn sentinels_are_spelled_as_for_a_lock() {
        for text in [
            "redis+sentinel://b,a:1/main",
            "sentinel://a:1,b:26379/main/0",
            "redis-sentinel://a:1,b#main",
            "redis-sentinel://a:1,b/0?sentinelMasterId=main",
            "redis://a:1/?master_name=main&addr=b:26379",
        ] {
            let shown = redis(text).map(|url| url.to_string());
            assert_eq!(
                shown.as_deref(),
                Ok("redis+sentinel://a:1,b:26379/main"),
                "{text}"
            );
        }
        let several = redis("rediss+sentinel://[::1]/main").unwrap().several().unwrap();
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
        assert!(!database("tcp://a:1", "mysql").unwrap().names_several());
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
            "postgres://a",
            "mysql://a,b",
        ];
        let refused = of_redis.map(redis).into_iter();
        for wrong in refused.chain(of_postgres.map(|text| database(text, "postgres"))) {
            assert!(!wrong.unwrap_err().contains("hush"));
        }
    }
}
