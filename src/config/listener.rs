//! Reads the list `listeners`. A listener is one address at which the gate accepts clients for one store (its
//! upstream, or backend).
//!
//! This file has the keys that all listeners have, and the checks between listeners. Each protocol declares its own
//! keys in its folder, and provides them as a [`ProtocolEntry`].

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::client::ListenerAccess;
use super::kinds::Optional;
use super::memory_limits::MemoryLimits;
use super::observing;
use super::own_password::OwnPassword;
use super::problem::FilePosition;
use super::reader::{ConfigItem, ConfigReader, KeyMap, KeyPlaces};
use super::reload_keys::ReloadKeys;
use super::rule_conflicts::check_rule_conflicts;
use super::sentinels::{SentinelAccess, SentinelKeys};
use super::shape::{KeyDefinition, ValueShape};
use super::shared_values::SharedValues;
use super::tls::{self, Alpn, ClientTlsKeys, ServerTlsKeys};
use super::tree::YamlValue;
use super::url::{UpstreamTarget, UpstreamUrl};
use super::url_options::UrlTls;
use super::values::{Bind, Count, Name, Positive, show_duration};
use crate::clients::aws::AwsRole;
use crate::decide::rules::{FenceSummary, RuleMode};
use crate::net::{ClientTls, ServerTls};
use crate::section;

/// Describes one protocol to the configuration's reader. `S` is the type of the protocol's settings.
#[derive(Debug)]
pub struct ProtocolEntry<S> {
    /// The protocol's name, as `http` in `protocol: http`.
    pub word: &'static str,
    /// A description of the protocol, in whole sentences.
    pub(crate) about: &'static str,
    /// The keys of its listeners.
    pub(crate) keys: fn() -> Vec<KeyDefinition>,
    /// Reads and checks the keys of one listener. `None` means that a problem was reported.
    pub(crate) read: fn(&mut ConfigReader, &KeyMap<'_>) -> Option<CheckedListener<S>>,
}

/// One listener of a checked configuration.
#[derive(Debug)]
pub struct CheckedListener<S> {
    /// The settings that the listeners of all protocols have.
    pub listener: Arc<ListenerConfig>,
    /// The settings of its protocol.
    pub settings: S,
    /// The number of its rules.
    pub rules: usize,
    /// A summary of each fence of its rules, with the position in the file. A fence is a resource and its token.
    pub fences: Vec<(FilePosition, FenceSummary)>,
}

/// The settings of one listener that don't depend on its protocol.
#[derive(Clone, Debug)]
pub struct ListenerConfig {
    /// Its name, for metrics and logs.
    pub name: Arc<str>,
    /// The name of its protocol.
    pub protocol: &'static str,
    /// The address on which it listens.
    pub bind: SocketAddr,
    /// TLS towards clients.
    pub tls: Option<Arc<ServerTls>>,
    /// The backend.
    pub upstream: UpstreamConfig,
    /// The login and TLS for the Redis Sentinels, if the backend's URL names some.
    pub(crate) sentinels: Option<SentinelAccess>,
    /// `upstream.password_file`.
    pub(crate) own_password: Option<OwnPassword>,
    pub(crate) access: ListenerAccess,
    /// With `observe`, all its rules observe, and it forwards what it would refuse.
    pub(crate) mode: RuleMode,
    pub(crate) memory: MemoryLimits,
    /// The role with which the gate logs in to S3. The server renews its keys.
    pub(crate) role: Option<Arc<AwsRole>>,
    /// The key values that a reload compares. They are set before the listener serves.
    pub(crate) reload_keys: OnceLock<ReloadKeys>,
    /// The values that it shares with the other listeners of its configuration.
    pub(crate) shared_values: Arc<SharedValues>,
    /// See [`ListenerConfig::all_binds`]. It is set when all listeners are read.
    all_binds: OnceLock<Arc<[SocketAddr]>>,
    pub(super) places: KeyPlaces,
}

impl ListenerConfig {
    pub(crate) fn only_observes(&self) -> bool {
        self.mode == RuleMode::Observe
    }

    /// The addresses of all listeners of its configuration, and that of the admin API.
    pub(crate) fn all_binds(&self) -> &[SocketAddr] {
        self.all_binds
            .get()
            .map_or(std::slice::from_ref(&self.bind), |all| all)
    }
}

/// The settings for connections to a listener's backend.
#[derive(Clone, Debug)]
pub struct UpstreamConfig {
    /// The backend's address.
    pub url: UpstreamUrl,
    /// TLS towards the backend.
    pub tls: Option<Arc<ClientTls>>,
    /// How long a connect may take.
    pub connect_timeout: Duration,
    /// How long a write whose response is lost may still take effect.
    pub settle_after: Duration,
    /// How many connections may be open at once: at least one.
    pub max_connections: usize,
}

impl UpstreamConfig {
    /// The same backend, for a protocol that begins without TLS and then asks for it.
    #[must_use]
    pub fn without_tls(&self) -> UpstreamConfig {
        UpstreamConfig {
            tls: None,
            ..self.clone()
        }
    }

    /// Whether this upstream can take over the sessions that stay open through a reload. `earlier` is the upstream
    /// before the reload. It can if the URLs are equal. It also can if either URL names several servers, because the
    /// gate then disconnects the sessions that are at a server other than the current one.
    pub(crate) fn can_keep_sessions_of(&self, earlier: &UpstreamConfig) -> bool {
        self.url == earlier.url || self.url.has_several_servers() || earlier.url.has_several_servers()
    }

    /// Whether a connection that was made for one of the two upstreams can be used for the other.
    pub(crate) fn can_share_connections_with(&self, other: &UpstreamConfig) -> bool {
        let has_same_tls = match (&self.tls, &other.tls) {
            (Some(own), Some(other)) => own.is_equivalent_to(other),
            (own, other) => own.is_none() && other.is_none(),
        };
        self.url == other.url && self.connect_timeout == other.connect_timeout && has_same_tls
    }

    /// The settings for one `server` of a URL that names several.
    pub(crate) fn at(&self, server: &UpstreamUrl) -> UpstreamConfig {
        let host = server.host().unwrap_or_default();
        UpstreamConfig {
            url: server.clone(),
            tls: self.tls.as_ref().map(|tls| Arc::new(tls.for_host(host))),
            ..self.clone()
        }
    }
}

impl fmt::Display for UpstreamConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.url.fmt(f)
    }
}

section! {
    /// The keys that the listeners of all protocols have.
    pub struct ListenerKeys = "a listener" {
        /// The name of the listener in metrics and logs.
        name: Name => "objects",
        /// The IP address and port to listen on. localhost:PORT is 127.0.0.1, and :PORT is all IPv4 addresses.
        bind: Bind => "127.0.0.1:8080",
        /// TLS between the clients and fencegate. When the files change, new connections use the new ones.
        tls: Optional<ServerTlsKeys>,
    }
}

section! {
    /// The keys that the stores of all protocols have.
    pub struct UpstreamKeys = "an upstream" {
        /// How long it may take to connect to the store, including the TLS handshake.
        connect_timeout: Positive = "2s",
        /// How many connections to the store may be open at the same time.
        max_connections: Count = "1024",
        /// TLS between fencegate and the store. It is on if the URL asks for it, or if this key is there;
        /// `tls: {}` is enough. HTTP needs https://.
        tls: Optional<ClientTlsKeys>,
    }
}

impl ListenerKeys {
    /// Builds the listener for the backend at `url`. `backend` has the keys under `upstream`. `None` means that a
    /// problem was reported.
    pub fn listener(
        &self,
        reader: &mut ConfigReader,
        alpn: Alpn,
        backend: &UpstreamKeys,
        url: &UpstreamUrl,
        settle_after: Duration,
    ) -> Option<Arc<ListenerConfig>> {
        self.listener_with(reader, alpn, (backend, None), url, settle_after)
    }

    /// Builds the listener as [`ListenerKeys::listener`] does, for a backend that may have Redis Sentinels.
    pub(crate) fn listener_with(
        &self,
        reader: &mut ConfigReader,
        alpn: Alpn,
        (backend, sentinels): (&UpstreamKeys, Option<&SentinelKeys>),
        url: &UpstreamUrl,
        settle_after: Duration,
    ) -> Option<Arc<ListenerConfig>> {
        if reader.only_observes() {
            let has_certificate =
                backend.tls.iter().any(|tls| tls.cert_file.is_some()) || reader.url_tls.has_certificate();
            observing::refuse_gate_credentials(reader, &self.places, &backend.places, has_certificate);
        }
        let upstream = UpstreamConfig {
            url: url.clone(),
            tls: tls::load_upstream_tls(reader, &backend.places, url, backend.tls.as_ref(), alpn)?,
            connect_timeout: backend.connect_timeout,
            settle_after,
            max_connections: backend.max_connections,
        };
        let tls = match &self.tls {
            Some(keys) => Some(keys.load(reader, alpn)?),
            None => None,
        };
        let sentinels = match sentinels {
            Some(keys) => Some(keys.load(reader, url, upstream.tls.as_ref())?),
            None => None,
        };
        for server in url
            .server_list()
            .map_or_else(|| vec![url.clone()], |several| several.hosts)
        {
            if let UpstreamTarget::Tcp { host, port } = &server.target
                && *port == self.bind.port()
            {
                self.check_own_port(reader, host);
            }
        }
        Some(Arc::new(ListenerConfig {
            name: self.name.as_str().into(),
            protocol: reader.protocol(),
            bind: self.bind,
            tls,
            upstream,
            sentinels: sentinels.filter(|_| url.has_several_servers()),
            own_password: reader.own_password.take(),
            access: reader.access.clone(),
            mode: reader.listener_mode,
            memory: reader.memory,
            reload_keys: OnceLock::new(),
            shared_values: Arc::clone(&reader.shared_values),
            all_binds: OnceLock::new(),
            role: None,
            places: self.places.clone(),
        }))
    }

    /// Checks that a backend with the listener's own port number is not the listener itself.
    fn check_own_port(&self, reader: &mut ConfigReader, host: &str) {
        let at = self.places.key("upstream");
        let path = self.places.path("upstream");
        let ip = self.bind.ip();
        let is_local = ["localhost", "127.0.0.1", "::1"].contains(&&*host.to_ascii_lowercase());
        if host.parse() == Ok(ip) {
            reader.problem(at, format!("{path}: the store is the listener's own address"));
        } else if is_local && (ip.is_unspecified() || ip == Ipv4Addr::LOCALHOST) {
            let message = format!(
                "{path}: the store and the listener are both at localhost:{}, so the gate may reach itself, or a client the \
                 store; give one of them another port",
                self.bind.port()
            );
            reader.warn(at, message);
        }
    }
}

/// The effective `settle_after`: how long a write whose response was lost may still take effect. Its default is
/// `response_timeout`, and a shorter value gets a warning. `places` has the positions of both keys.
pub(crate) fn settle_after(
    reader: &mut ConfigReader,
    places: &KeyPlaces,
    settle_after: Option<Duration>,
    response_timeout: Duration,
) -> Duration {
    let Some(settle_after) = settle_after else {
        reader.imply(places, "settle_after", show_duration(response_timeout));
        return response_timeout;
    };
    if settle_after < response_timeout {
        let by_default = if places.has("response_timeout") {
            ""
        } else {
            ", its default"
        };
        let message = format!(
            "{} is less than response_timeout ({settle_after:?} < {response_timeout:?}{by_default}): it must cover the longest time that the store works on one request; if that is never so long, lower response_timeout too",
            places.path("settle_after"),
        );
        reader.warn(places.value("settle_after"), message);
    }
    settle_after
}

impl ConfigReader {
    /// The protocol of the listener that is being read.
    #[must_use]
    pub fn protocol(&self) -> &'static str {
        self.protocols.current.unwrap_or(DEFAULT_PROTOCOL)
    }
}

/// The protocol of a listener that names none.
const DEFAULT_PROTOCOL: &str = "http";

/// All keys of a listener of this protocol.
pub(super) fn keys_of(
    word: &'static str,
    about: &'static str,
    keys: fn() -> Vec<KeyDefinition>,
) -> Vec<KeyDefinition> {
    let is_default = word == DEFAULT_PROTOCOL;
    let mut all = keys();
    let protocol = KeyDefinition {
        name: "protocol",
        text: about.to_owned(),
        shape: ValueShape::Words(vec![word]),
        default: is_default.then_some(DEFAULT_PROTOCOL),
        required: !is_default,
        example: Some(word),
    };
    let at = 2.min(all.len());
    let shared = [vec![protocol], observing::keys(word), ListenerAccess::keys(word)];
    all.splice(at..at, shared.into_iter().flatten());
    all
}

/// Reads all listeners. `None` means that a problem was reported.
pub(super) fn read<S>(
    reader: &mut ConfigReader,
    root: &KeyMap<'_>,
    protocols: &[&ProtocolEntry<S>],
    admin: Option<SocketAddr>,
) -> Option<Vec<CheckedListener<S>>> {
    let entry = root.entry("listeners")?;
    let item = ConfigItem::new(&entry.node, entry.at, "listeners".to_owned());
    let entries = reader.entries(&item, "a list")?;
    let mut listeners = Vec::new();
    for item in &entries {
        if reader.problems.is_truncated() {
            return None;
        }
        listeners.extend(read_one(reader, item, protocols));
        reader.protocols.current = None;
        reader.url_tls = UrlTls::default();
        reader.listener_mode = RuleMode::default();
    }
    check_names(reader, &listeners);
    check_addresses(reader, &listeners, admin);
    let binds: Arc<[SocketAddr]> = listeners
        .iter()
        .map(|one| one.listener.bind)
        .chain(admin)
        .collect();
    for one in &listeners {
        one.listener.all_binds.get_or_init(|| Arc::clone(&binds));
    }
    let origins: Vec<_> = listeners.iter().flat_map(|one| &one.fences).collect();
    check_rule_conflicts(reader, &origins);
    Some(listeners)
}

fn read_one<S>(
    reader: &mut ConfigReader,
    item: &ConfigItem<'_>,
    protocols: &[&ProtocolEntry<S>],
) -> Option<CheckedListener<S>> {
    let protocol = protocol_of(reader, item, protocols)?;
    reader.protocols.current = Some(protocol.word);
    let keys = keys_of(protocol.word, protocol.about, protocol.keys);
    let map = reader.open(item, "a listener", keys)?;
    let word = (format!("{}.protocol", item.path), protocol.word.into());
    reader.shown.push(word);
    // After a problem the configuration is not used, so the permissive default is harmless.
    reader.access = ListenerAccess::read(reader, &map).unwrap_or_default();
    observing::read(reader, &map);
    (protocol.read)(reader, &map)
}

/// The protocol of a listener. It decides which other keys the listener can have.
fn protocol_of<'p, S>(
    reader: &mut ConfigReader,
    item: &ConfigItem<'_>,
    protocols: &[&'p ProtocolEntry<S>],
) -> Option<&'p ProtocolEntry<S>> {
    let written = match &item.node.value {
        YamlValue::Map(entries) => entries.iter().find(|entry| &*entry.key == "protocol"),
        _ => None,
    };
    let Some(entry) = written else {
        return protocols.iter().find(|one| one.word == DEFAULT_PROTOCOL).copied();
    };
    let path = format!("{}.protocol", item.path);
    let words: Vec<_> = protocols.iter().map(|one| (one.word, *one)).collect();
    reader.choose(&ConfigItem::new(&entry.node, entry.at, path), &words)
}

/// Reports listeners with the same name, because they would share their metrics.
fn check_names<S>(reader: &mut ConfigReader, listeners: &[CheckedListener<S>]) {
    let mut firsts = HashMap::new();
    for (index, ListenerConfig { name, places, .. }) in listeners.iter().map(|one| &*one.listener).enumerate()
    {
        let at = places.value("name");
        let (first, first_at) = *firsts.entry(name).or_insert((index, at));
        if first != index {
            reader.problem(
                at,
                format!("two listeners are named {name:?}; the first is at {first_at}"),
            );
        }
    }
}

/// Reports a listener whose address collides with that of another listener, or with the admin address.
fn check_addresses<S>(
    reader: &mut ConfigReader,
    listeners: &[CheckedListener<S>],
    admin: Option<SocketAddr>,
) {
    let admin = admin.map(|address| (address.port(), vec![(address.ip(), "admin.bind".to_owned())]));
    let mut by_port: HashMap<u16, Vec<(IpAddr, String)>> = admin.into_iter().collect();
    let listeners = listeners.iter().map(|one| &*one.listener);
    for ListenerConfig { bind, places, .. } in listeners.filter(|listener| listener.bind.port() != 0) {
        let at = places.value("bind");
        let path = places.path("bind");
        let taken = by_port.entry(bind.port()).or_default();
        if let Some((_, by)) = taken.iter().find(|(ip, _)| collide(*ip, bind.ip())) {
            reader.problem(at, format!("{path}: {bind} is taken by {by}"));
        } else if let Some((_, by)) = taken.iter().find(|(ip, _)| [*ip, bind.ip()].contains(&ALL_IPV6)) {
            let why = "[::] takes IPv4 too, unless net.ipv6.bindv6only is set";
            reader.warn(
                at,
                format!("{path}: {bind} has the port of {by}, and {why}; choose another port"),
            );
        }
        taken.push((bind.ip(), format!("{path} at {at}")));
    }
}

const ALL_IPV6: IpAddr = IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED);

fn collide(a: IpAddr, b: IpAddr) -> bool {
    a == b || (a.is_ipv4() == b.is_ipv4() && (a.is_unspecified() || b.is_unspecified()))
}
