//! Turns a lock's Redis URL into connection settings: the hosts and their topology (a single server, Sentinel, Cluster
//! or Redlock), the database, the logins and TLS. It accepts the spellings of redis-py, go-redis, ioredis and Lettuce.

use std::sync::Arc;
use std::time::Duration;

use super::url_error::RedisUrlError;
use crate::base::url::{UrlHost, UrlParts, is_secret};
use crate::clients::tls::ServiceTls;
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::{LockUrl, LockUrlForm, name_in};
use crate::endpoint::options::{UrlOptions, flag};
use crate::locks::{named_file, variable};
use crate::net::{CertRules, ClientTls, ClientTlsFiles};
use crate::wire::resp::RespValue;

pub(super) struct RedisTarget {
    pub(super) topology: LockTopology,
    pub(super) hosts: Vec<String>,
    /// The settings for the servers that keep the locks. Sentinels have their own.
    pub(super) config: Arc<RedisConnectConfig>,
    pub(super) layout: KeyLayout,
}

/// The role of the hosts in a URL.
pub(super) enum LockTopology {
    /// One server, which may turn out to be a node of a cluster.
    Single,
    Redlock,
    Cluster,
    /// The hosts are Sentinels. The fields are their name for the primary, and the settings for connecting to them.
    Sentinel(String, Arc<RedisConnectConfig>),
}

/// The data type of the lock's key. Holders with different layouts still exclude each other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyLayout {
    /// A string. The Java library Redisson fails on such a key.
    Plain,
    /// A hash, as Redisson has it. Libraries that use `GET` fail on it.
    Redisson,
}

/// The settings for connecting to a server.
#[derive(Clone)]
pub(super) struct RedisConnectConfig {
    pub(super) login: Option<RedisLockLogin>,
    /// The login to try if `login` is `None` and the server requires one.
    fallback: Option<RedisLockLogin>,
    pub(super) database: u32,
    pub(super) tls: Option<ClientTlsFiles>,
    pub(super) is_sentinel: bool,
    /// After a wait of this length, the client starts a second attempt beside the first.
    pub(super) hedge_delay: Duration,
}

#[derive(Clone)]
pub(super) struct RedisLockLogin {
    pub(super) user: Option<String>,
    pub(super) password: String,
}

impl RedisTarget {
    pub(super) fn read(url: &LockUrl, hedge_delay: Duration) -> Result<RedisTarget, RedisUrlError> {
        let scheme = RedisScheme::read(&url.scheme)?;
        let mut options = UrlOptions::new(&url.options);
        let mut path = url.database.clone();
        let master = master_name(&scheme, &mut path, &mut options)?;
        let hosts = hosts(url, master.is_some(), &mut options)?;
        let mut config = RedisConnectConfig {
            login: None,
            fallback: None,
            database: database(&path, &mut options)?,
            tls: tls_files(scheme.has_tls, &mut options)?,
            is_sentinel: false,
            hedge_delay,
        };
        config.tls_for(&hosts[0])?;
        let own_login = login_in_options(&mut options, "username user", "password")?;
        let topology = match master {
            Some(master) => {
                let sentinels = config.assign_logins(url, &scheme, own_login, &mut options)?;
                LockTopology::Sentinel(master, Arc::new(sentinels))
            }
            None => {
                config.login = login(
                    merge_logins((url.user.clone(), url.password()), own_login),
                    PASSWORD,
                );
                topology_of(&hosts, scheme.is_cluster || hosts.len() > url.hosts.len())?
            }
        };
        let layout = layout(&mut options)?;
        refuse_unknown_options(&options, url)?;
        let config = Arc::new(config);
        Ok(RedisTarget {
            topology,
            hosts,
            config,
            layout,
        })
    }
}

/// Parses a URL of Sentinels: whether they have TLS, their addresses, and their master's name. `None` if it is no such
/// URL, or if it also has a database, a lock's name or another option.
pub(crate) fn sentinel_service(parts: UrlParts<'_>) -> Option<(bool, Vec<String>, String)> {
    let url = LockUrl::with_options(parts, 26379, LockUrlForm::Name).ok()?;
    let scheme = RedisScheme::read(&url.scheme).ok()?;
    let mut options = UrlOptions::new(&url.options);
    let mut path = url.database.clone();
    let master = master_name(&scheme, &mut path, &mut options).ok()??;
    let hosts = hosts(&url, true, &mut options).ok()?;
    let says_no_more =
        database(&path, &mut options).ok()? == 0 && options.0.is_empty() && url.name.is_empty();
    says_no_more.then_some((scheme.has_tls, hosts, master))
}

#[derive(Default)]
struct RedisScheme {
    has_tls: bool,
    is_sentinel: bool,
    is_cluster: bool,
}

impl RedisScheme {
    fn read(text: &str) -> Result<RedisScheme, RedisUrlError> {
        let mut scheme = RedisScheme::default();
        for word in text.split(['+', '-']) {
            match word {
                "redis" | "valkey" => {}
                "rediss" | "valkeys" | "ssl" | "tls" => scheme.has_tls = true,
                "sentinel" if !scheme.is_cluster => scheme.is_sentinel = true,
                "cluster" if !scheme.is_sentinel => scheme.is_cluster = true,
                _ => {
                    return Err(RedisUrlError::Scheme {
                        text: text.to_owned(),
                    });
                }
            }
        }
        Ok(scheme)
    }
}

/// Removes and returns the Sentinels' name for the primary. It may be in the path, in an option, or after a `#`.
fn master_name(
    scheme: &RedisScheme,
    path: &mut String,
    options: &mut UrlOptions,
) -> Result<Option<String>, RedisUrlError> {
    let mut names = Vec::new();
    if scheme.is_sentinel {
        let last = options.0.last_mut().filter(|one| !is_secret(&one.written_name));
        let end = last.map_or(&mut *path, |one| &mut one.value);
        if let Some((before, name)) = end.clone().split_once('#') {
            names.push(name.to_owned());
            before.clone_into(end);
        }
        let segments = path.split('/').filter(|segment| !segment.is_empty());
        let (numbers, words): (Vec<_>, Vec<_>) = segments.partition(|segment| segment.parse::<u32>().is_ok());
        names.extend(words.into_iter().map(str::to_owned));
        *path = numbers.join("/");
    }
    names.extend(options.take("sentinelmasterid mastername servicename master"));
    names.dedup();
    match &names[..] {
        [] if !scheme.is_sentinel => Ok(None),
        [name] if !scheme.is_cluster && !name.is_empty() && !name.contains(';') => Ok(names.pop()),
        _ => Err(RedisUrlError::MasterName),
    }
}

/// The addresses of all hosts, including those in the option `addr` of go-redis.
fn hosts(url: &LockUrl, are_sentinels: bool, options: &mut UrlOptions) -> Result<Vec<String>, RedisUrlError> {
    let mut hosts = url.written_hosts.clone();
    for more in options.take("addr") {
        let host = UrlHost::read(&more).filter(|host| !host.name.is_empty());
        hosts.push(host.ok_or(RedisUrlError::Addr)?);
    }
    let is_odd = |letter: char| letter.is_whitespace() || "<>\\^|[]".contains(letter);
    if hosts.iter().any(|host| host.name.contains(is_odd)) {
        return Err(RedisUrlError::Host);
    }
    let port = if are_sentinels { 26379 } else { 6379 };
    Ok(hosts.iter().map(|host| host.address(port)).collect())
}

fn topology_of(hosts: &[String], is_cluster: bool) -> Result<LockTopology, RedisUrlError> {
    match hosts.len() {
        _ if is_cluster => Ok(LockTopology::Cluster),
        1 => Ok(LockTopology::Single),
        2 => Err(RedisUrlError::TwoServers),
        count if (1..count).any(|at| hosts[..at].contains(&hosts[at])) => Err(RedisUrlError::ServerTwice),
        _ => Ok(LockTopology::Redlock),
    }
}

/// The database's number. Clients disagree on whether the path or the option wins, so both must say the same.
fn database(path: &str, options: &mut UrlOptions) -> Result<u32, RedisUrlError> {
    let mut all = options.take("db database");
    all.extend(Some(path.trim_end_matches('/').to_owned()).filter(|path| !path.is_empty()));
    let mut numbers = all
        .iter()
        .map(|text| text.parse())
        .collect::<Result<Vec<u32>, _>>()
        .map_err(|_| RedisUrlError::Path)?;
    numbers.dedup();
    match numbers[..] {
        [] => Ok(0),
        [number] => Ok(number),
        _ => Err(RedisUrlError::TwoDatabases),
    }
}

fn layout(options: &mut UrlOptions) -> Result<KeyLayout, RedisUrlError> {
    let is_absent = options.find("redisson").is_none();
    match options.take_one("redisson")?.as_deref().and_then(flag) {
        Some(true) => Ok(KeyLayout::Redisson),
        Some(false) => Ok(KeyLayout::Plain),
        None if is_absent => Ok(KeyLayout::Plain),
        None => Err(RedisUrlError::Redisson),
    }
}

fn tls_files(has_tls: bool, options: &mut UrlOptions) -> Result<Option<ClientTlsFiles>, RedisUrlError> {
    let is_off = |value: &str| {
        flag(value) == Some(false) || matches!(&*value.to_ascii_lowercase(), "none" | "cert_none")
    };
    let has_tls = match options.take_one("ssl tls")? {
        Some(value) if is_off(&value) && has_tls => {
            return Err(RedisUrlError::TlsOnAndOff);
        }
        Some(value) => !is_off(&value),
        None => has_tls,
    };
    let checks = options.take("sslcertreqs sslcheckhostname verifypeer");
    let skips = options.take("skipverify");
    if has_tls && (checks.iter().any(|check| is_off(check)) || skips.iter().any(|skip| !is_off(skip))) {
        warn(
            "the certificate of Redis is checked although the URL turns that off; name its authority with ssl_ca_certs=FILE",
        );
    }
    let mut file = |name| options.take_one(name).map(|path| path.map(named_file));
    let ca = file("sslcacerts")?;
    let cert = file("sslcertfile")?;
    let key = file("sslkeyfile")?;
    if !has_tls && (ca.is_some() || cert.is_some() || key.is_some()) {
        return Err(RedisUrlError::FilesWithoutTls);
    }
    if cert.is_none() && key.is_some() {
        return Err(RedisUrlError::NoCertificate);
    }
    // One file can have both the certificate and its key.
    let pair = cert.map(|cert| (cert.clone(), key.unwrap_or(cert)));
    Ok(has_tls.then_some(ClientTlsFiles { ca, pair, alpn: None }))
}

/// A user and a password, as far as the URL gives them.
type UserAndPassword = (Option<String>, Option<String>);

fn login_in_options(
    options: &mut UrlOptions,
    user: &str,
    password: &str,
) -> Result<UserAndPassword, RedisUrlError> {
    Ok((options.take_one(user)?, options.take_one(password)?))
}

/// The user and the password of the first pair. `other` supplies those that are missing.
fn merge_logins((user, password): UserAndPassword, other: UserAndPassword) -> UserAndPassword {
    (user.or(other.0), password.or(other.1))
}

fn login((user, password): UserAndPassword, in_variable: &str) -> Option<RedisLockLogin> {
    let password = password.or_else(|| variable(in_variable));
    (user.is_some() || password.is_some()).then(|| RedisLockLogin {
        user,
        password: password.unwrap_or_default(),
    })
}

impl RedisConnectConfig {
    /// Sets the primary's login, and returns the settings for the Sentinels. `own` is the login in the URL's options.
    ///
    /// The `USER:PASSWORD@` of the URL is the primary's login, except in the URLs of go-redis, where it is the
    /// Sentinels'. If the URL has no login for a Sentinel that requires one, the primary's login is tried there.
    fn assign_logins(
        &mut self,
        url: &LockUrl,
        scheme: &RedisScheme,
        own: UserAndPassword,
        options: &mut UrlOptions,
    ) -> Result<RedisConnectConfig, RedisUrlError> {
        let in_url = (url.user.clone(), url.password());
        let of_sentinels = login_in_options(options, "sentinelusername sentineluser", "sentinelpassword")?;
        let (of_primary, of_sentinels) = match scheme.is_sentinel || own.1.is_none() {
            true => (merge_logins(in_url, own), of_sentinels),
            false => (own, merge_logins(of_sentinels, in_url)),
        };
        let of_primary = login(of_primary, PASSWORD);
        match scheme.is_sentinel {
            true => self.login.clone_from(&of_primary),
            false => self.fallback.clone_from(&of_primary),
        }
        Ok(RedisConnectConfig {
            login: login(of_sentinels, "REDIS_SENTINEL_PASSWORD"),
            fallback: of_primary,
            database: 0,
            is_sentinel: true,
            ..self.clone()
        })
    }

    /// A second login to try, if the first reply on a new connection shows that the first login doesn't fit.
    pub(super) fn other_login(&self, reply: &RespValue) -> Option<RedisLockLogin> {
        match (&self.login, reply.error()?) {
            (None, ("NOAUTH", _)) => self.fallback.clone(),
            // Redis 5 has no users.
            (Some(login), ("ERR", text)) if text.starts_with("wrong number of arguments") => {
                Some(RedisLockLogin {
                    user: None,
                    password: login.password.clone(),
                })
            }
            _ => None,
        }
    }

    /// Loads the TLS files for one new connection.
    pub(super) fn tls_for(&self, address: &str) -> Result<Option<ClientTls>, RedisUrlError> {
        let Some(files) = self.tls.clone() else {
            return Ok(None);
        };
        let tls = ServiceTls {
            files,
            like: CertRules::Curl,
            name: Some(name_in(address)?.to_owned()),
        };
        tls.load()
            .map(Some)
            .map_err(|invalid| RedisUrlError::TlsFile { invalid })
    }
}

/// Fails on an unknown option. `options` are those that the other parsers have left.
fn refuse_unknown_options(options: &UrlOptions, url: &LockUrl) -> Result<(), RedisUrlError> {
    let is_harmless = |name: &str| {
        let name = name.strip_prefix("sentinel").unwrap_or(name);
        IGNORED_OPTIONS.split(' ').any(|known| known == name)
    };
    let unknown = options.0.iter().find(|one| !is_harmless(&one.name));
    let Some(name) = unknown.map(|one| &one.written_name) else {
        return Ok(());
    };
    // The name is not shown if it follows a password: it may be the password's rest after an unescaped `&`.
    let mut before = url.options.iter().take_while(|(other, _)| other != name);
    Err(match before.any(|(other, _)| is_secret(other)) {
        true => RedisUrlError::UnknownAfterPassword,
        false => RedisUrlError::UnknownOption(name.clone()),
    })
}

const PASSWORD: &str = "REDISCLI_AUTH";
/// Options about an application's own pools, timeouts, retries, encodings and reads from replicas. None changes
/// the key of a lock, or its server.
const IGNORED_OPTIONS: &str = "timeout sockettimeout socketconnecttimeout socketkeepalive socketreadsize connecttimeout \
    commandtimeout dialtimeout readtimeout writetimeout contexttimeoutenabled keepalive nodelay family \
    healthcheckinterval retryontimeout retryonerror maxretries maxretriesperrequest minretrybackoff \
    maxretrybackoff dialerretries dialerretrytimeout maxredirects maxconnections poolsize poolfifo pooltimeout \
    minidleconns maxidleconns maxactiveconns maxconcurrentdials connmaxidletime connmaxlifetime \
    connmaxlifetimejitter idletimeout idlecheckfrequency maxconnage readbuffersize writebuffersize protocol \
    legacyresponses decoderesponses encoding encodingerrors charset clientname connectionname libname \
    libversion libraryname libraryversion disableidentity identitysuffix lazyconnect enablereadycheck \
    enableofflinequeue enableautopipelining autoresubscribe autoresendunfulfilledcommands showfriendlyerrorstack \
    stringnumbers readonly readfromreplicas routebylatency routerandomly";

#[cfg(test)]
mod tests {
    use super::{Duration, LockTopology, LockUrl, RedisTarget, RedisUrlError};
    use crate::endpoint::lock_url::LockUrlForm;

    /// Summarizes a URL as its hosts, its database and its topology.
    fn read(text: &str) -> Result<String, RedisUrlError> {
        let url = LockUrl::of_lock(text, Some("job"), (6379, LockUrlForm::Name), &mut Vec::new())?;
        let target = RedisTarget::read(&url, Duration::ZERO)?;
        let topology = match &target.topology {
            LockTopology::Single => "single",
            LockTopology::Redlock => "redlock",
            LockTopology::Cluster => "cluster",
            LockTopology::Sentinel(master, _) => master,
        };
        Ok(format!(
            "{} {} {topology}",
            target.hosts.join(","),
            target.config.database
        ))
    }

    #[test]
    fn urls_of_several_clients_are_understood() {
        for (text, meaning) in [
            ("redis://h", "h:6379 0 single"),
            ("redis://h/2/?db=2&clientName=x&pool_size=3", "h:6379 2 single"),
            ("valkey://a:1,b:1,c:1?database=3", "a:1,b:1,c:1 3 redlock"),
            ("redis+cluster://a:1,b:1", "a:1,b:1 0 cluster"),
            ("redis://a:1?addr=b:1", "a:1,b:1 0 cluster"),
            ("redis+sentinel://a,b:1/main/2", "a:26379,b:1 2 main"),
            ("sentinel://a:1/main?sentinel_socket_timeout=1", "a:1 0 main"),
            ("redis-sentinel://a:1/2#main", "a:1 2 main"),
            ("redis-sentinel://a:1#main", "a:1 0 main"),
            ("redis-sentinel://a:1?database=2#main", "a:1 2 main"),
            ("redis-sentinel://a:1/2?sentinelMasterId=main", "a:1 2 main"),
            ("redis://a:1/2?master_name=main&addr=b:1", "a:1,b:1 2 main"),
        ] {
            assert_eq!(read(text).unwrap(), meaning, "{text}");
        }
    }

    #[test]
    fn a_url_that_could_mean_another_lock_is_refused() {
        for (text, words) in [
            ("redis://h/job", "number of a database"),
            ("redis://h/1?db=2", "two databases"),
            ("redis://h?keyPrefix=a", "keyPrefix"),
            ("redis://h?password=a&hidden", "%26"),
            ("redis://h?ssl_ca_certs=a", "rediss"),
            ("redis+socket://h", "not known"),
            ("redis+sentinel://h/0", "MASTER_NAME"),
            ("redis+sentinel://h/a#b", "MASTER_NAME"),
            ("sentinel://a:1/0;sentinel://b:1/0", "MASTER_NAME"),
        ] {
            let said = read(text).unwrap_err().to_string();
            assert!(said.contains(words) && !said.contains("hidden"), "{text}: {said}");
        }
    }
}
