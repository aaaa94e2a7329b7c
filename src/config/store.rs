//! Reads the keys under `store`. Despite its name, this section is not about the user's store. It configures the
//! *ledger*, where the gate keeps its *marks* (each resource's highest token): in a folder, in etcd, or in memory.

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use super::key::ScalarKind;
use super::kinds::{Choice, List, Optional, PlacedValue, WithPlace};
use super::reader::ConfigReader;
use super::secret::{self, InlineSecret};
use super::shape::ScalarForm;
use super::tls::ClientTlsKeys;
use super::url::{HttpUrl, UpstreamTarget, UpstreamUrl};
use super::values::{File, Folder, Text, parse_canonical_duration, some_duration};
use super::{store_folder, units};
use crate::base::Secret;
use crate::{scalars, section, words};

/// The ledger that keeps the marks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LedgerConfig {
    /// In a folder of this machine.
    File {
        /// The folder.
        path: PathBuf,
        /// The id that the marks must have.
        id: Option<String>,
    },
    /// In etcd, where several gates can share them.
    Etcd(EtcdLedgerConfig),
    /// In memory. They are lost when the process ends.
    Memory,
}

/// How to reach etcd, and which of its keys belong to this ledger.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdLedgerConfig {
    /// The URLs of its members, all with `http://` or all with `https://`.
    pub endpoints: Vec<String>,
    /// The prefix of all the ledger's keys. It ends with a slash.
    pub prefix: String,
    /// The id that the marks must have.
    pub(crate) id: Option<String>,
    /// How many of the gates serve.
    pub(crate) active: ActiveMode,
    /// How long the etcd lease of a serving gate lasts without a renewal, in whole seconds.
    pub owner_ttl: Duration,
    /// The user, if etcd asks for one.
    pub user: Option<EtcdUser>,
    /// The files of TLS, for `https://`.
    pub tls: EtcdTls,
}

/// A user of etcd.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdUser {
    /// The name.
    pub(crate) name: String,
    /// The password.
    pub(crate) password: PasswordSource,
}

/// The source of a password.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PasswordSource {
    /// In the configuration, or in an environment variable.
    Given(Secret),
    /// In a file. It is read at each login, so that a new password needs no restart.
    File(PathBuf),
}

/// The files of TLS towards etcd.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EtcdTls {
    /// The authorities that may have issued etcd's certificate. `None` means those that this machine trusts.
    pub ca_file: Option<PathBuf>,
    /// The certificate that fencegate shows to etcd, and its key.
    pub pair: Option<(PathBuf, PathBuf)>,
    /// The name that etcd's certificate must be valid for. `None` means the host of the endpoint.
    pub server_name: Option<String>,
}

section! {
    /// Where the marks are durable. Gates in front of different stores need different marks. Never restore the
    /// marks from a backup: fencegate would accept old tokens again.
    pub(crate) struct StoreKeys = "store" => LedgerConfig {
        /// file keeps the marks in a folder on this machine. etcd is for several gates that
        /// share the marks. memory loses the marks when fencegate stops.
        kind: Choice<StoreKind> = "file",
        /// The folder for `kind: file`. A relative path begins at the folder in which you start fencegate,
        /// and ~/ at the home folder.
        path: Folder = "./fencegate-data",
        /// With this key, fencegate serves only from marks that have this id. So it doesn't begin anew after its folder
        /// was lost, or with a wrong prefix. `fencegate store identify` gives existing marks an id.
        id: Optional<MarksIdText> => "marks-5f0c2a9e41d7b386",
        /// The URLs of the etcd members. Use http:// for all of them, or https:// for all of them.
        endpoints: Optional<List<WithPlace<EtcdMemberUrl>>> => "[\"http://127.0.0.1:2379\"]",
        /// All keys in etcd begin with this prefix. Gates in front of the same store need the same
        /// prefix. Each store needs its own.
        prefix: EtcdPrefix = "/fencegate/default/",
        /// With one, a single gate serves and the others stand by. With all, every gate serves.
        active: Choice<ActiveMode> = "one",
        /// How long a gate goes on without an answer from etcd, in whole seconds. After its failure, new lock
        /// holders may wait for owner_ttl and settle_after. With active: one, nobody writes for owner_ttl before that.
        owner_ttl: LeaseTtl = "30s",
        /// The user name for etcd.
        username: Optional<Text> => "gate",
        /// The password for etcd. A password_file is safer.
        password: Optional<InlineSecret> => "${ETCD_PASSWORD}",
        /// A file with the password for etcd. fencegate reads it again at each login.
        password_file: Optional<File> => "/run/secrets/etcd",
        /// TLS between fencegate and etcd.
        tls: Optional<ClientTlsKeys>,
    }
}

/// The value of `store.kind`: the kind of ledger.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StoreKind {
    /// A folder.
    File,
    /// etcd.
    Etcd,
    /// Memory only.
    Memory,
}

/// The value of `store.active`: how many of the gates that share their marks serve requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ActiveMode {
    /// One gate serves, and the others stand by.
    One,
    /// All gates serve.
    All,
}

words! {
    StoreKind: "file" => StoreKind::File, "etcd" => StoreKind::Etcd, "memory" => StoreKind::Memory;
    ActiveMode: "one" => ActiveMode::One, "all" => ActiveMode::All;
}

scalars! {
    /// The URL of one member of etcd.
    pub(crate) EtcdMemberUrl(String): "a URL", "URLs, as http://HOST:PORT", ScalarForm::Like("https?://.+"), endpoint;
    /// The prefix of the ledger's keys in etcd.
    pub(crate) EtcdPrefix(String): "a prefix", "prefixes", ScalarForm::Like("/.+/"), prefix;
    /// The id of the marks.
    pub(crate) MarksIdText(String): "an id", "ids", ScalarForm::Like("[A-Za-z0-9._-]{1,64}"), id;
    /// The length of a lease.
    pub(crate) LeaseTtl(Duration): "a duration", "durations", ScalarForm::Like(units::DURATION), lease => parse_canonical_duration::<LeaseTtl>;
}

/// The keys that only one kind of ledger has.
const FILE_ONLY_KEYS: &[&str] = &["path"];
const ETCD_ONLY_KEYS: &[&str] = &[
    "endpoints",
    "prefix",
    "active",
    "owner_ttl",
    "username",
    "password",
    "password_file",
    "tls",
];

impl StoreKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<LedgerConfig> {
        self.check_kind(reader, FILE_ONLY_KEYS, StoreKind::File, "file");
        self.check_kind(reader, ETCD_ONLY_KEYS, StoreKind::Etcd, "etcd");
        match self.kind {
            StoreKind::File => {
                let path = store_folder::choose(reader, &self.places, self.path)?;
                Some(LedgerConfig::File { path, id: self.id })
            }
            StoreKind::Etcd => self.etcd(reader).map(LedgerConfig::Etcd),
            StoreKind::Memory if self.id.is_some() => {
                reader.problem_at_key(&self.places, "id", "is for kind: file or kind: etcd");
                None
            }
            StoreKind::Memory => {
                reader.warn(self.places.at, "store: with kind: memory the marks are lost when fencegate stops; after that, old tokens are accepted again");
                Some(LedgerConfig::Memory)
            }
        }
    }

    /// Reports keys that belong to another kind of ledger, because they would have no effect.
    fn check_kind(&self, reader: &mut ConfigReader, names: &[&str], of: StoreKind, word: &str) {
        if self.kind == of {
            return;
        }
        reader.remove_from_shown(&self.places, names);
        for name in names.iter().filter(|name| self.places.has(name)) {
            reader.problem_at_key(&self.places, name, &format!("is for kind: {word}"));
        }
    }

    fn etcd(self, reader: &mut ConfigReader) -> Option<EtcdLedgerConfig> {
        let endpoints = self.endpoints(reader)?;
        let user = self.user(reader)?;
        let tls = match &self.tls {
            Some(keys) => etcd_tls(reader, keys)?,
            None => EtcdTls::default(),
        };
        let secure = endpoints.iter().any(|url| url.starts_with("https://"));
        if self.tls.is_some() && !secure {
            let message = "store.tls is for endpoints with https://, and store.endpoints has none";
            reader.problem(self.places.key("tls"), message);
        }
        Some(EtcdLedgerConfig {
            endpoints,
            prefix: self.prefix,
            id: self.id,
            active: self.active,
            owner_ttl: self.owner_ttl,
            user,
            tls,
        })
    }

    fn endpoints(&self, reader: &mut ConfigReader) -> Option<Vec<String>> {
        let Some(placed) = &self.endpoints else {
            let message = "store.endpoints is missing: kind: etcd needs the URLs of its members, as [\"http://127.0.0.1:2379\"]";
            reader.problem(self.places.at, message);
            return None;
        };
        let secure = |url: &PlacedValue<String>| url.value.starts_with("https://");
        let first = placed.first()?;
        if let Some(other) = placed.iter().find(|url| secure(url) != secure(first)) {
            let message = "store.endpoints: use http:// for all or https:// for all; otherwise secrets could be sent without encryption";
            reader.problem(other.at, message);
        }
        let mut seen = HashSet::new();
        for url in placed {
            if !seen.insert(&url.value) {
                let message = format!("store.endpoints has {} twice", url.value);
                reader.problem(url.at, message);
            }
        }
        Some(placed.iter().map(|url| url.value.clone()).collect())
    }

    /// The etcd user, if the keys name one. The outer `None` means that a problem was reported.
    #[allow(clippy::option_option)]
    fn user(&self, reader: &mut ConfigReader) -> Option<Option<EtcdUser>> {
        let places = &self.places;
        let password = match (&self.password, &self.password_file) {
            (Some(_), Some(_)) => {
                let message = "store.password and store.password_file are both set; keep one of them";
                reader.problem(places.key("password"), message);
                return None;
            }
            (Some(given), None) => Some(PasswordSource::Given(given.clone())),
            (None, Some(path)) => {
                secret::in_file(reader, places, "password_file", path)?;
                Some(PasswordSource::File(path.clone()))
            }
            (None, None) => None,
        };
        match (&self.username, password) {
            (None, None) => Some(None),
            (Some(name), Some(password)) => Some(Some(EtcdUser {
                name: name.clone(),
                password,
            })),
            (None, Some(_)) => {
                let key = places.first_of(&["password"]).unwrap_or("password_file");
                reader.problem_at_key(places, key, "needs username too");
                None
            }
            (Some(_), None) => {
                let message = "store.username needs password_file or password too";
                reader.problem(places.key("username"), message);
                None
            }
        }
    }
}

fn etcd_tls(reader: &mut ConfigReader, keys: &ClientTlsKeys) -> Option<EtcdTls> {
    let places = &keys.places;
    for (name, path) in [
        ("ca_file", &keys.ca_file),
        ("cert_file", &keys.cert_file),
        ("key_file", &keys.key_file),
    ] {
        secret::check_readable(reader, places, name, path.as_deref());
    }
    Some(EtcdTls {
        ca_file: keys.ca_file.clone(),
        pair: keys.pair(reader)?,
        server_name: keys.server_name.clone(),
    })
}

const ENDPOINT_HINT: &str = "write it as http://HOST:PORT or https://HOST:PORT";

/// Parses the URL of an etcd member. No error quotes the text, because a malformed URL can have a password anywhere.
fn endpoint(text: &str) -> Result<String, String> {
    let has_port = || {
        let rest = text.split_once("//").map_or("", |(_, rest)| rest);
        let (_, port) = rest.trim_end_matches('/').rsplit_once(':').unwrap_or_default();
        !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit())
    };
    let is_tcp = |url: &UpstreamUrl| matches!(url.target, UpstreamTarget::Tcp { .. });
    match HttpUrl::parse(text).ok().filter(is_tcp) {
        Some(url) if has_port() => Ok(url.to_string()),
        Some(_) => Err(format!(
            "the URL has no port; etcd's is usually 2379; {ENDPOINT_HINT}"
        )),
        None if text.contains('@') => Err(format!(
            "the URL of a member can't have a user or a password; use store.username and store.password_file; {ENDPOINT_HINT}"
        )),
        None => Err(format!(
            "this is not the URL of one member of etcd; {ENDPOINT_HINT}, each as an entry of its own"
        )),
    }
}

/// Parses a key prefix. It must end with a slash, or else `/gate` would also match all keys below `/gate2/`.
fn prefix(text: &str) -> Result<String, String> {
    const BYTES_MAX: usize = 256;
    let is_valid = text.len() > 1
        && text.len() <= BYTES_MAX
        && text.starts_with('/')
        && text.ends_with('/')
        && !text.chars().any(char::is_control);
    // Another gate with a shorter prefix would mistake our keys for its own keys below `mark/` or `audit/`.
    if text.split('/').any(|part| matches!(part, "mark" | "audit")) {
        return Err(format!(
            "{text:?} has a part named mark or audit; below these, another gate with a shorter prefix keeps its marks and its audit trail"
        ));
    }
    is_valid.then(|| text.to_owned()).ok_or_else(|| {
        format!("{text:?} is not a prefix; it must start and end with a slash, have a name in between (such as /fencegate/default/), and have at most {BYTES_MAX} bytes")
    })
}

fn id(text: &str) -> Result<String, String> {
    let is_plain = |sign: char| sign.is_ascii_alphanumeric() || "._-".contains(sign);
    match (1..=64).contains(&text.len()) && text.chars().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "{text:?} is not an id; use 1 to 64 letters, digits and . _ -"
        )),
    }
}

/// Parses `owner_ttl`. etcd counts leases in whole seconds.
fn lease(text: &str) -> Result<Duration, String> {
    let asked = some_duration(text)?;
    let whole = asked.subsec_nanos() == 0;
    let bounded = (LEASE_MIN..=LEASE_MAX).contains(&asked);
    if whole && bounded {
        return Ok(asked);
    }
    Err(format!(
        "{text:?} is out of bounds; etcd counts leases in whole seconds, and the owner's lease must be from {} to {}",
        LEASE_MIN.as_secs(),
        LEASE_MAX.as_secs()
    ))
}

/// One slow leader election inside etcd would end a shorter lease.
const LEASE_MIN: Duration = Duration::from_secs(2);
const LEASE_MAX: Duration = Duration::from_secs(3600);
