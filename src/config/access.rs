//! Reads the keys that say which clients may use a listener: `allow` for hosts, `clients` for logins, and
//! `trusted_proxies`. These keys stand in the listener's map, and are read once for all protocols.
//!
//! The comments inside `section!` are the manual's text, where "the job" is the user's program that writes to the
//! store. `lock_down` has the values `account` and `network`, and only `fencegate lock-down` uses it. The token of a
//! `read_only` client never raises a resource's highest token, so that client can't shut out the lock holder.

use std::path::PathBuf;
use std::sync::Arc;

use super::client::{AllowedClient, ListenerAccess, LoginFiles};
use super::key::ConfigSection;
use super::kinds::{Choice, List, Optional};
use super::proxy::ProxyKeys;
use super::reader::{ConfigReader, KeyMap, KeyPlaces};
use super::rule::Network;
use super::shape::KeyDefinition;
use super::trusted_proxies::TrustedProxies;
use super::values::{File, Flag, Name, Text};
use crate::base::lock_down::LockDown;
use crate::decide::rules::ClientAllowlist;
use crate::{section, words};

words! {
    LockDown: "account" => LockDown::Account, "network" => LockDown::Network;
}

impl ListenerAccess {
    /// The access keys that a listener of this protocol has.
    pub(super) fn keys(protocol: &str) -> Vec<KeyDefinition> {
        match protocol {
            "http" => HttpAccessKeys::keys(),
            "redis" => RedisAccessKeys::keys(),
            "postgres" | "mysql" | "tcp" => HostKeys::keys(),
            // A protocol that an embedding program adds may use these names for its own keys.
            _ => Vec::new(),
        }
    }

    /// Reads the access keys of the current listener. `None` means that a problem was reported.
    pub(super) fn read(reader: &mut ConfigReader, map: &KeyMap<'_>) -> Option<ListenerAccess> {
        let mut proxies = TrustedProxies::default();
        let (hosts, clients) = match reader.protocol() {
            "http" => {
                let keys = HttpAccessKeys::read_keys(reader, map)?;
                proxies = keys.proxies.into_proxies(reader);
                (keys.hosts, keys.clients)
            }
            "redis" => RedisAccessKeys::read_keys(reader, map).map(|keys| (keys.hosts, keys.clients))?,
            other if ListenerAccess::keys(other).is_empty() => return Some(ListenerAccess::default()),
            _ => (HostKeys::read_keys(reader, map)?, None),
        };
        let clients = clients.unwrap_or_default();
        if clients.len() > CLIENTS_MAX {
            let message = format!("can have {CLIENTS_MAX} entries; give the others another listener");
            reader.problem_at_key(&hosts.places, "clients", &message);
        }
        let _unused_by_gate = hosts.lock_down;
        Some(ListenerAccess {
            hosts: hosts.allow.map(|keys| ClientAllowlist {
                cidr: keys.cidr.into(),
                client_cert: None,
            }),
            clients,
            proxies,
        })
    }
}

section! {
    /// The keys that the listeners of all our protocols have.
    struct HostKeys = "a listener" {
        /// The hosts that may connect. fencegate refuses all others when they connect. If left out, all hosts.
        allow: Optional<NetworkKeys> => "{ cidr: [10.0.0.0/8] }",
        /// Which steps `fencegate lock-down` prints: account closes the store to the job's account, and network to all hosts
        /// but the gate's. If left out, that command chooses by the store. The gate itself doesn't use this key.
        lock_down: Optional<Choice<LockDown>> => "network",
    }
}

section! {
    /// The hosts that may connect.
    struct NetworkKeys = "allow" {
        /// Their networks, such as 10.0.0.0/8, or single IP addresses. An address in a PROXY header or in X-Forwarded-For
        /// doesn't count.
        cidr: List<Network> => "[10.0.0.0/8]",
    }
}

section! {
    /// Who may use a listener for HTTP.
    struct HttpAccessKeys = "a listener" {
        ..hosts: HostKeys,
        /// The logins that fencegate takes. It checks the login of each request before it looks at a token, and reads
        /// the files again when they change. If left out, it checks no login.
        clients: Optional<List<HttpClientKeys>> => "[{ name: job, basic: { username: job, password_file: /run/secrets/job } }]",
        ..proxies: ProxyKeys,
    }
}

section! {
    /// Who may use a listener for Redis.
    struct RedisAccessKeys = "a listener" {
        ..hosts: HostKeys,
        /// The logins that fencegate takes in AUTH and HELLO. It takes no other command before such a login, and reads
        /// the files again when they change. If left out, it checks no login.
        clients: Optional<List<RedisClientKeys>> => "[{ name: job, username: job, password_file: /run/secrets/job }]",
    }
}

section! {
    /// The keys that the clients of all protocols have.
    struct ClientKeys = "a client" {
        /// The client's name in the log and at the admin address.
        name: Name => "job",
        /// With true, the client can't write, and its tokens raise nothing.
        read_only: Flag = "false",
    }
}

section! {
    /// A client of HTTP.
    struct HttpClientKeys = "a client" => Arc<AllowedClient> {
        ..client: ClientKeys,
        /// The client uses HTTP Basic authentication.
        basic: Optional<PasswordKeys>,
        /// The client sends a bearer token.
        bearer: Optional<BearerKeys>,
        /// The client signs its requests or URLs for S3 (Signature Version 4).
        s3: Optional<S3ClientKeys>,
    }
}

section! {
    /// A client of Redis.
    struct RedisClientKeys = "a client" => Arc<AllowedClient> {
        ..client: ClientKeys,
        /// The user's name. AUTH without a name means default.
        username: Text = "default",
        /// The file with the client's password.
        password_file: File => "/run/secrets/job",
    }
}

section! {
    /// A client's user and password.
    struct PasswordKeys = "basic" {
        /// The user's name.
        username: Text => "job",
        /// The file with the client's password.
        password_file: File => "/run/secrets/job",
    }
}

section! {
    /// A client's bearer token.
    struct BearerKeys = "bearer" {
        /// The file with the client's token.
        token_file: File => "/run/secrets/job",
    }
}

section! {
    /// A client's keys for S3.
    struct S3ClientKeys = "s3" {
        /// The file with the client's access key ID.
        access_key_file: File => "/run/secrets/job-access-key",
        /// The file with the client's secret access key.
        secret_key_file: File => "/run/secrets/job-secret-key",
    }
}

impl HttpClientKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<Arc<AllowedClient>> {
        let (places, files) = match (self.basic, self.bearer, self.s3) {
            (Some(keys), None, None) => {
                if keys.username.contains(':') {
                    reader.problem_at_key(&keys.places, "username", "can't have a colon");
                }
                (keys.places, password(keys.username, keys.password_file))
            }
            (None, Some(keys), None) => (keys.places, LoginFiles::Bearer(keys.token_file)),
            (None, None, Some(keys)) => {
                let files = LoginFiles::S3 {
                    access_key: keys.access_key_file,
                    secret_key: keys.secret_key_file,
                };
                (keys.places, files)
            }
            _ => {
                let message = format!("{} needs exactly one of basic, bearer and s3", self.places.name());
                reader.problem(self.places.at, message);
                return None;
            }
        };
        self.client.load(reader, &places, files)
    }
}

impl RedisClientKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<Arc<AllowedClient>> {
        self.client
            .load(reader, &self.places, password(self.username, self.password_file))
    }
}

impl ClientKeys {
    fn load(
        self,
        reader: &mut ConfigReader,
        places: &KeyPlaces,
        files: LoginFiles,
    ) -> Option<Arc<AllowedClient>> {
        super::tls::report_file_error(
            reader,
            places,
            AllowedClient::load(self.name, self.read_only, files),
        )
        .map(Arc::new)
    }
}

fn password(user: String, file: PathBuf) -> LoginFiles {
    LoginFiles::Password { user, file }
}

/// The most clients of one listener. The limit is low, because each login is compared with one entry after the other.
const CLIENTS_MAX: usize = 256;
