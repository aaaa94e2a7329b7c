//! From the YAML text of a configuration to checked settings. It reports all problems together, each with its
//! line and column.
//!
//! All that is to say about a key stands in one place, a [`section!`](crate::section). The keys of a protocol
//! are in the folder of its gate, and come in here as a [`ProtocolEntry`].
//!
//! `tree.rs` reads the text into nodes that know their place, `expand.rs` replaces environment variables, and
//! `reader.rs` walks through the tree. Then each section checks whether its keys fit together. This module
//! reads the files that a configuration names, but it never opens a socket or a store.

mod access;
mod across;
mod action;
mod added;
mod client;
mod common;
mod cover;
mod credentials;
mod dialects;
mod expand;
mod exposure;
mod expressions;
mod failover;
mod findings;
mod hint;
mod job;
mod key;
mod kinds;
mod listener;
mod locks;
mod observing;
mod own_password;
mod paths;
mod problem;
mod process;
mod proxy;
mod published;
mod reader;
mod role;
mod rule;
mod secret;
mod secret_text;
mod sentinels;
mod session_keys;
mod several;
mod shape;
mod split_paths;
mod store;
mod store_folder;
mod syntax;
mod tls;
mod tree;
mod trusted_proxies;
mod unasked;
mod units;
mod url;
mod url_error;
mod url_options;
mod values;
mod version;
mod warnings;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value as Json;

pub(crate) use self::action::{ActionOrPass, warn_of_hidden};
pub(crate) use self::client::{Client, Comparison};
pub(crate) use self::common::Common;
pub(crate) use self::cover::Cover;
pub use self::credentials::{Credentials, EXCLUDED_CLIENT, SecretFiles};
pub(crate) use self::job::{JobFile, read_env_file};
pub use self::key::{Kind, Scalar, Section};
pub use self::kinds::{AnyNumber, Choice, Either, List, OneOrMore, Optional, Pairs, Placed, WithPlace, Word};
pub use self::listener::{
    Configured, Listener, ListenerKeys, ProtocolEntry, Upstream, UpstreamKeys, settle_after,
};
pub use self::locks::LockService;
pub(crate) use self::observing::RuleList;
pub(crate) use self::own_password::OwnPassword;
pub use self::problem::{At, Problem, Problems};
pub use self::process::{Admin, Log, LogFormat};
pub use self::proxy::{Tlv, accept_proxy};
pub use self::published::{example, json_schema, reference, wrapped};
pub use self::reader::{Item, Map, Places, Reader};
pub(crate) use self::role::{CommandWord, WebIdentityKeys};
pub use self::rule::{
    AllowKeys, FormatKeys, ReadRule, TermKeys, TokenExpression, UnmatchedKeys, build_rules, fences_of,
};
pub(crate) use self::rule::{Drain, build_rules_with};
pub(crate) use self::secret::RandomFile;
pub use self::secret::{in_file, read_secret};
pub(crate) use self::sentinels::{SentinelAccess, SentinelKeys};
pub(crate) use self::session_keys::SessionKeys;
pub(crate) use self::several::{DatabaseUrl, RedisUrl, Several};
pub use self::shape::{Form, Key, Shape};
pub use self::store::{EtcdStore, EtcdTls, EtcdUser, Password, Store};
pub use self::tls::Alpn;
pub use self::url::{HttpUrl, Target, TcpUrl, Url};
pub use self::values::{Count, File, Flag, HeadSize, Name, Positive, Text, True, some_duration, whole};
pub(crate) use self::warnings::{Lint, Linted, nearest, warn_of_shadows, warning_about_resource};

pub(crate) use self::paths::file_named;
pub(crate) use self::store_folder::missed_marks;
pub(crate) use self::units::means_the_same;
pub(crate) use self::version::Behaviour;

use self::added::AddedSettings;
use self::hint::Protocols;
pub(crate) use self::kinds::MaybeEmpty;
use self::process::ProcessKeys;
pub(crate) use self::shape::ANY_NAME;
pub(crate) use self::values::BodySize;
use crate::base::encoding::Encoding;
use crate::decide::rules::Fenced;

/// A whole configuration, checked. `S` is what a protocol makes of a listener's own keys.
#[derive(Debug)]
pub struct Config<S> {
    /// Where marks are durable.
    pub store: Store,
    /// The admin address.
    pub admin: Admin,
    /// How the log is written.
    pub log: Log,
    /// Whether the configuration is read again by itself when the file changes.
    pub reload_on_change: bool,
    /// How long a stop still takes connections, so that a load balancer can notice it.
    pub drain_delay: Duration,
    /// How long a stop waits after that for writes that are in flight or in doubt.
    pub shutdown_timeout: Duration,
    /// The lock services that the gate watches and asks: the entries of `locks` that have a `url`.
    pub locks: Vec<LockService>,
    /// At least one.
    pub listeners: Vec<Configured<S>>,
    /// Each value with its path, as `listeners[0].bind`. Defaults are filled in, and secrets are left out. It is for
    /// display, and for finding the keys that a reload changes.
    pub shown: Vec<(String, Json)>,
}

impl<S> Config<S> {
    /// The largest `settle_after` of all listeners. After a crash of this process, raises have to wait for so
    /// long.
    #[must_use]
    pub fn settle_after_max(&self) -> Duration {
        settle_after_max(&self.listeners)
    }

    /// What its `version` means.
    pub(crate) fn behaviour(&self) -> Behaviour {
        let first = self.listeners.first();
        first.map(|one| one.listener.behaviour).unwrap_or_default()
    }

    /// Whether `store.active` is `all`.
    pub(crate) fn are_all_active(&self) -> bool {
        self.added().is_some_and(|added| added.are_all_active)
    }

    /// `store.id`.
    pub(crate) fn marks_id(&self) -> Option<&str> {
        self.added()?.marks_id.as_deref()
    }

    /// Each listener has the settings of the whole configuration.
    fn added(&self) -> Option<&AddedSettings> {
        self.listeners.first().map(|one| &one.listener.added)
    }

    /// The fences of all rules, whatever protocol they are for.
    pub fn fences(&self) -> impl Iterator<Item = Fenced> {
        let fences = self.listeners.iter().flat_map(|one| &one.fences);
        fences.map(|(_, fence)| fence.clone())
    }

    /// The whole configuration, as the admin address shows it.
    #[must_use]
    pub fn as_json(&self) -> Json {
        reader::assemble(&self.shown)
    }

    /// Gives each listener the keys that a reload compares. `shown` is [`Config::as_json`].
    pub(crate) fn set_session_keys(&self, shown: &Json) {
        for (index, one) in self.listeners.iter().enumerate() {
            let keys = &one.listener.session_keys;
            keys.get_or_init(|| SessionKeys::of(&shown["listeners"][index]));
        }
    }
}

fn settle_after_max<S>(listeners: &[Configured<S>]) -> Duration {
    let all = listeners.iter().map(|one| one.listener.upstream.settle_after);
    all.max().unwrap_or_default()
}

/// A checked configuration with its warnings, or all its problems.
pub type Loaded<S> = Result<(Config<S>, Vec<Problem>), Problems>;

/// Reads and checks a configuration file.
///
/// # Errors
/// All problems of the file.
pub fn load<S>(path: &Path, protocols: &[&ProtocolEntry<S>]) -> Loaded<S> {
    load_with(Reader::default(), path, protocols)
}

/// The same for a program that opens neither the configured store nor the log, and so needn't find them.
pub(crate) fn load_for_client<S>(path: &Path, protocols: &[&ProtocolEntry<S>]) -> Loaded<S> {
    let reader = Reader {
        is_for_client: true,
        ..Reader::default()
    };
    load_with(reader, path, protocols)
}

/// The names of the environment variables in a file's `admin.bind`.
pub(crate) fn variables_of_admin_bind(path: &Path) -> Vec<String> {
    // A pipe can't be read a second time.
    let text = path.is_file().then(|| read_file(path).ok()).flatten();
    let root = text.and_then(|text| tree::read(&text, &mut findings::Errors::default()));
    root.map_or_else(Vec::new, |root| expand::variables_at(&root, &["admin", "bind"]))
}

/// The values of a text as they are written, with aliases resolved. `None` if it is no YAML.
pub(crate) fn as_written(text: &str) -> Option<Json> {
    Some(tree::read(text, &mut findings::Errors::default())?.as_json())
}

fn load_with<S>(reader: Reader, path: &Path, protocols: &[&ProtocolEntry<S>]) -> Loaded<S> {
    let file = path.display().to_string();
    match read_file(path) {
        Ok(text) => parse_with(reader, &file, &text, &|name| std::env::var(name).ok(), protocols),
        Err((at, message)) => Err(Problems(vec![Problem { file, at, message }])),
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
) -> Loaded<S> {
    parse_with(Reader::default(), file, text, environment, protocols)
}

fn parse_with<S>(
    mut reader: Reader,
    file: &str,
    text: &str,
    environment: &dyn Fn(&str) -> Option<String>,
    protocols: &[&ProtocolEntry<S>],
) -> Loaded<S> {
    reader.protocols = Protocols {
        all: protocols.iter().map(|one| (one.word, one.keys)).collect(),
        present: None,
    };
    reader.file = file.into();
    reader.home = environment("HOME").map(Into::into);
    let config = tree::read(text, &mut reader.problems).and_then(|mut root| {
        if let Some(at) = job::sign_of_job(&root) {
            let message = "this is a job's file, which `fencegate hold -f` and `fencegate verify -f` read; \
                           here the configuration of a gate is needed";
            reader.problem(at, message);
            return None;
        }
        expand::expand(&mut root, environment, &mut reader.problems);
        read_root(&mut reader, &root, protocols)
    });
    match config {
        Some(config) if reader.problems.is_empty() => {
            let warnings = reader.warnings.in_order(file, "warnings");
            let texts: Arc<[String]> = warnings.iter().map(Problem::to_string).collect();
            for one in &config.listeners {
                one.listener.all_warnings.get_or_init(|| Arc::clone(&texts));
            }
            Ok((config, warnings))
        }
        _ => Err(Problems(reader.problems.in_order(file, "problems"))),
    }
}

fn read_root<S>(
    reader: &mut Reader,
    root: &tree::Node,
    protocols: &[&ProtocolEntry<S>],
) -> Option<Config<S>> {
    let item = Item::new(root, root.at, String::new());
    let map = reader.open(&item, ProcessKeys::WHAT, root_keys())?;
    let keys = ProcessKeys::read_keys(reader, &map);
    let admin = keys.as_ref().map(|keys| keys.admin.bind);
    let entries = keys.as_ref().and_then(|keys| keys.locks.as_deref());
    reader.guards = locks::guards(entries.unwrap_or_default());
    reader.behaviour = keys.as_ref().map(|keys| keys.version).unwrap_or_default();
    reader.added.max_pipeline_bytes = keys.as_ref().map_or(0, |keys| keys.max_pipeline_bytes);
    reader.added.max_buffered_body_bytes = keys
        .as_ref()
        .map_or(usize::MAX, |keys| keys.max_buffered_body_bytes);
    let listeners = listener::read(reader, &map, protocols, admin);
    let (keys, listeners) = (keys?, listeners?);
    unasked::check(reader, &listeners);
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
    })
}

/// The keys at the top.
fn root_keys() -> Vec<Key> {
    let mut keys = ProcessKeys::keys();
    keys.push(Key {
        name: "listeners",
        text: "The listeners. Each one takes requests on one address, for one store.".to_owned(),
        shape: Shape::Listeners,
        default: None,
        required: true,
        example: None,
    });
    keys
}

fn read_file(path: &Path) -> Result<String, (Option<At>, String)> {
    read_text(path, "the configuration")
}

/// A problem calls the file `what`.
fn read_text(path: &Path, what: &str) -> Result<String, (Option<At>, String)> {
    let bytes = secret::read_bounded(path, &what, FILE_BYTES_MAX);
    let bytes = bytes.map_err(|message| (None, message))?;
    let encoding = Encoding::of(&bytes);
    encoding.decode(&bytes).map_err(|before| {
        let message = format!("{what} is not {} here; save it as UTF-8", encoding.name());
        (Some(tree::end_of(&before)), message)
    })
}

/// Room for 7,000 rules of 1,000 bytes each.
const FILE_BYTES_MAX: u64 = 8 << 20;
