//! Turns the YAML text of a configuration into checked settings. All problems are reported together, each with its
//! line and column.
//!
//! Each key is declared in one place, a [`section!`](crate::section), with its type, default and description. The keys
//! of a protocol are declared in that protocol's folder, and are passed in as a [`ProtocolEntry`].
//!
//! `tree.rs` parses the text into nodes that know their position, `expand.rs` replaces environment variables, and
//! `reader.rs` walks through the tree. Then each section checks whether its keys fit together. This module reads the
//! files that a configuration names. It never opens a socket, nor the ledger, where the gate stores each resource's
//! highest token (its mark).

mod access;
mod action;
mod client;
mod credentials;
mod diagnostics;
mod dialects;
mod expand;
mod exposure;
mod failover;
mod hint;
mod job;
mod key;
mod kinds;
mod listener;
mod locks;
mod memory_limits;
mod missing_proof;
mod observing;
mod own_password;
mod paths;
mod problem;
mod process;
mod proof_coverage;
mod proxy;
pub(crate) mod published;
mod reader;
mod regex_cache;
mod reload_keys;
mod role;
mod rule;
mod rule_conflicts;
mod secret;
mod secret_text;
mod sentinels;
mod server_urls;
mod shape;
mod shared_values;
mod split_paths;
pub(crate) mod store;
mod store_folder;
mod syntax;
mod tls;
mod tree;
mod trusted_proxies;
mod units;
pub(crate) mod url;
mod url_error;
mod url_options;
mod values;
mod warnings;

use std::path::Path;
use std::time::Duration;

use serde_json::Value as Json;

pub(crate) use self::action::{FenceOrDeny, warn_of_hidden_rules};
pub(crate) use self::client::{AllowedClient, LoginMatch};
pub(crate) use self::credentials::{EXCLUDED_CLIENT, UpstreamCredentials};
pub(crate) use self::job::{JobFile, read_env_file};
pub use self::key::{ConfigSection, ScalarKind, ValueKind};
pub(crate) use self::kinds::{AnyNumber, Either, MaybeEmpty, OneOrMore, Pairs, PlacedValue, WithPlace};
pub use self::kinds::{Choice, List, Optional, WordEnum};
pub(crate) use self::listener::settle_after;
pub use self::listener::{
    CheckedListener, ListenerConfig, ListenerKeys, ProtocolEntry, UpstreamConfig, UpstreamKeys,
};
pub(crate) use self::locks::LockServiceConfig;
pub(crate) use self::observing::ListOfRules;
pub(crate) use self::own_password::OwnPassword;
pub use self::problem::{ConfigError, ConfigProblem, FilePosition};
pub use self::process::{AdminConfig, LogConfig, LogFormat};
pub(crate) use self::proof_coverage::ProofCoverage;
pub(crate) use self::proxy::{Tlv, accept_proxy};
#[cfg(feature = "demo")]
pub(crate) use self::published::wrapped;
pub(crate) use self::published::{example, json_schema, reference};
pub use self::reader::{ConfigItem, ConfigReader, KeyMap, KeyPlaces};
pub(crate) use self::reload_keys::ReloadKeys;
pub(crate) use self::role::{CommandWord, WebIdentityKeys};
pub(crate) use self::rule::{
    AllowKeys, CommonRuleKeys, DrainDelays, FormatKeys, ParsedRule, TokenExpression, UnmatchedKeys,
    build_rules, fences_of,
};
pub(crate) use self::secret::{RandomFile, read_secret};
pub(crate) use self::sentinels::{SentinelAccess, SentinelKeys};
pub(crate) use self::server_urls::{DatabaseUrl, RedisUrl, ServerList};
pub use self::shape::{KeyDefinition, ScalarForm, ValueShape};
pub(crate) use self::shared_values::SharedValues;
pub use self::store::LedgerConfig;
pub(crate) use self::store::{ActiveMode, EtcdLedgerConfig, EtcdTls, PasswordSource};
pub(crate) use self::tls::Alpn;
pub(crate) use self::url::{HttpUrl, UpstreamTarget};
pub use self::url::{TcpUrl, UpstreamUrl};
pub(crate) use self::values::{BodySize, File, HeadSize, True, some_duration, whole};
pub use self::values::{Count, Flag, Positive, Text};
pub(crate) use self::warnings::{Lint, Linted, nearest, warn_of_shadows, warning_about_resource};

pub(crate) use self::paths::resolve_file_path;
pub(crate) use self::store_folder::missed_marks;
pub(crate) use self::units::means_the_same;

use self::hint::KnownProtocols;
use self::process::ProcessKeys;
pub(crate) use self::shape::ANY_NAME;
use crate::base::encoding::TextEncoding;
use crate::decide::rules::FenceSummary;

/// A complete, checked configuration. `S` is the type of a listener's protocol-specific settings.
#[derive(Debug)]
pub struct Config<S> {
    /// The ledger, where the marks are kept (the key `store`).
    pub store: LedgerConfig,
    /// The admin address.
    pub admin: AdminConfig,
    /// The settings of the log.
    pub log: LogConfig,
    /// Whether the gate reloads the configuration as soon as the file changes.
    pub reload_on_change: bool,
    /// How long a stopping gate still accepts connections, so that a load balancer can notice the stop.
    pub drain_delay: Duration,
    /// How long a stopping gate waits after `drain_delay` for writes that are in flight or whose outcome is unknown.
    pub shutdown_timeout: Duration,
    /// The lock services that the gate watches and queries: the entries of `locks` that have a `url`.
    pub locks: Vec<LockServiceConfig>,
    /// The listeners. There is at least one.
    pub listeners: Vec<CheckedListener<S>>,
    /// Each value with its path, as `listeners[0].bind`. Defaults are filled in, and secrets are left out. It is for
    /// display, and for finding the keys that a reload changes.
    pub shown: Vec<(String, Json)>,
    /// The texts of its warnings, which the admin address shows.
    pub(crate) warnings: Vec<String>,
}

impl<S> Config<S> {
    /// The largest `settle_after` of all listeners: how long a write can take effect after its response was lost.
    /// After a crash of this process, new lock holders have to wait this long.
    #[must_use]
    pub fn settle_after_max(&self) -> Duration {
        settle_after_max(&self.listeners)
    }

    /// Whether `store.active` is `all`.
    pub(crate) fn are_all_active(&self) -> bool {
        matches!(&self.store, LedgerConfig::Etcd(etcd) if etcd.active == ActiveMode::All)
    }

    /// `store.id`.
    pub(crate) fn marks_id(&self) -> Option<&str> {
        match &self.store {
            LedgerConfig::File { id, .. } | LedgerConfig::Etcd(EtcdLedgerConfig { id, .. }) => id.as_deref(),
            LedgerConfig::Memory => None,
        }
    }

    /// The fences (a resource and its token) of all rules, whatever protocol they are for.
    pub fn fences(&self) -> impl Iterator<Item = FenceSummary> {
        let fences = self.listeners.iter().flat_map(|one| &one.fences);
        fences.map(|(_, fence)| fence.clone())
    }

    /// The whole configuration, as the admin address shows it.
    #[must_use]
    pub fn as_json(&self) -> Json {
        reader::assemble(&self.shown)
    }

    /// Gives each listener the key values that a reload compares. `shown` is the result of [`Config::as_json`].
    pub(crate) fn set_reload_keys(&self, shown: &Json) {
        for (index, one) in self.listeners.iter().enumerate() {
            let keys = &one.listener.reload_keys;
            keys.get_or_init(|| ReloadKeys::of(&shown["listeners"][index]));
        }
    }
}

fn settle_after_max<S>(listeners: &[CheckedListener<S>]) -> Duration {
    let all = listeners.iter().map(|one| one.listener.upstream.settle_after);
    all.max().unwrap_or_default()
}

/// A checked configuration with its warnings, or all its problems.
pub type LoadResult<S> = Result<(Config<S>, Vec<ConfigProblem>), ConfigError>;

/// Reads and checks a configuration file.
///
/// # Errors
/// All problems of the file.
pub fn load<S>(path: &Path, protocols: &[&ProtocolEntry<S>]) -> LoadResult<S> {
    load_with(ConfigReader::default(), path, protocols)
}

/// Like [`load`], for a command that opens neither the ledger nor the log. Their paths need not be resolvable.
pub(crate) fn load_for_client<S>(path: &Path, protocols: &[&ProtocolEntry<S>]) -> LoadResult<S> {
    let reader = ConfigReader {
        is_for_client: true,
        ..ConfigReader::default()
    };
    load_with(reader, path, protocols)
}

/// The names of the environment variables in a file's `admin.bind`.
pub(crate) fn variables_of_admin_bind(path: &Path) -> Vec<String> {
    // A pipe can't be read a second time.
    let text = path.is_file().then(|| read_file(path).ok()).flatten();
    let root = text.and_then(|text| tree::read(&text, &mut diagnostics::ErrorDiagnostics::default()));
    root.map_or_else(Vec::new, |root| expand::variables_at(&root, &["admin", "bind"]))
}

/// The values of a YAML text as they are written, with aliases resolved. `None` if the text is not YAML.
pub(crate) fn as_written(text: &str) -> Option<Json> {
    Some(tree::read(text, &mut diagnostics::ErrorDiagnostics::default())?.as_json())
}

fn load_with<S>(reader: ConfigReader, path: &Path, protocols: &[&ProtocolEntry<S>]) -> LoadResult<S> {
    let file = path.display().to_string();
    match read_file(path) {
        Ok(text) => parse_with(reader, &file, &text, &|name| std::env::var(name).ok(), protocols),
        Err((at, message)) => Err(ConfigError(vec![ConfigProblem { file, at, message }])),
    }
}

/// Checks the text of a configuration. `environment` gives the values of variables, and problems name `file`.
///
/// # Errors
/// All problems of the text.
pub fn parse<S>(
    file: &str,
    text: &str,
    environment: &dyn Fn(&str) -> Option<String>,
    protocols: &[&ProtocolEntry<S>],
) -> LoadResult<S> {
    parse_with(ConfigReader::default(), file, text, environment, protocols)
}

fn parse_with<S>(
    mut reader: ConfigReader,
    file: &str,
    text: &str,
    environment: &dyn Fn(&str) -> Option<String>,
    protocols: &[&ProtocolEntry<S>],
) -> LoadResult<S> {
    reader.protocols = KnownProtocols {
        all: protocols.iter().map(|one| (one.word, one.keys)).collect(),
        current: None,
    };
    reader.file = file.into();
    reader.home = environment("HOME").map(Into::into);
    let config = tree::read(text, &mut reader.problems).and_then(|mut root| {
        if let Some(at) = job::job_key_position(&root) {
            let message = "this is a job's file, which `fencegate hold -f` and `fencegate verify -f` read; \
                           here the configuration of a gate is needed";
            reader.problem(at, message);
            return None;
        }
        expand::expand(&mut root, environment, &mut reader.problems);
        read_root(&mut reader, &root, protocols)
    });
    match config {
        Some(mut config) if reader.problems.is_empty() => {
            let warnings = reader.warnings.in_order(file, "warnings");
            config.warnings = warnings.iter().map(ConfigProblem::to_string).collect();
            Ok((config, warnings))
        }
        _ => Err(ConfigError(reader.problems.in_order(file, "problems"))),
    }
}

fn read_root<S>(
    reader: &mut ConfigReader,
    root: &tree::YamlNode,
    protocols: &[&ProtocolEntry<S>],
) -> Option<Config<S>> {
    let item = ConfigItem::new(root, root.at, String::new());
    let map = reader.open(&item, ProcessKeys::WHAT, root_keys())?;
    let keys = ProcessKeys::read_keys(reader, &map);
    let admin = keys.as_ref().map(|keys| keys.admin.bind);
    let entries = keys.as_ref().and_then(|keys| keys.locks.as_deref());
    reader.guards = locks::guards(entries.unwrap_or_default());
    reader.memory = keys.as_ref().map(ProcessKeys::memory_limits).unwrap_or_default();
    let listeners = listener::read(reader, &map, protocols, admin);
    let keys = keys?;
    let _both_mean_the_same = keys.version;
    let listeners = listeners?;
    missing_proof::check(reader, &listeners);
    exposure::check(reader, &listeners);
    failover::check(reader, &keys.store, &listeners);
    let shutdown_timeout = keys.shutdown_timeout(reader, settle_after_max(&listeners));
    let fences: Vec<_> = listeners
        .iter()
        .flat_map(|one| &one.fences)
        .map(|(_, fence)| fence)
        .collect();
    Some(Config {
        locks: locks::check(reader, keys.locks.as_deref().unwrap_or_default(), &fences),
        store: keys.store,
        admin: keys.admin,
        log: keys.log,
        reload_on_change: keys.reload_on_change,
        drain_delay: keys.drain_delay,
        shutdown_timeout,
        listeners,
        shown: std::mem::take(&mut reader.shown),
        warnings: Vec::new(),
    })
}

/// The top-level keys.
fn root_keys() -> Vec<KeyDefinition> {
    let mut keys = ProcessKeys::keys();
    keys.push(KeyDefinition {
        name: "listeners",
        text: "The listeners. Each one takes requests on one address, for one store.".to_owned(),
        shape: ValueShape::Listeners,
        default: None,
        required: true,
        example: None,
    });
    keys
}

fn read_file(path: &Path) -> Result<String, (Option<FilePosition>, String)> {
    read_text(path, "the configuration")
}

/// Reads a file as text. `what` is the file's name in a problem.
fn read_text(path: &Path, what: &str) -> Result<String, (Option<FilePosition>, String)> {
    let bytes = secret::read_bounded(path, &what, FILE_BYTES_MAX);
    let bytes = bytes.map_err(|message| (None, message))?;
    let encoding = TextEncoding::of(&bytes);
    encoding.decode(&bytes).map_err(|before| {
        let message = format!("{what} is not {} here; save it as UTF-8", encoding.name());
        (Some(tree::end_of(&before)), message)
    })
}

/// Room for 7,000 rules of 1,000 bytes each.
const FILE_BYTES_MAX: u64 = 8 << 20;
