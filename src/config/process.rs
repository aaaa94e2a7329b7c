//! The top-level keys of the configuration, which apply to the whole process and not to one listener: the format's
//! version, the admin address, the log, memory limits, reloads and graceful shutdown.
//!
//! The comments inside `section!` are the manual's text. There, a "holder" is a client that holds a lock, and a write
//! is "in doubt" if its response was lost. Such a write may still take effect until `settle_after` has passed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tracing::level_filters::LevelFilter;

use super::kinds::{Choice, List, Optional};
use super::locks::LockServiceKeys;
use super::memory_limits::MemoryLimits;
use super::reader::ConfigReader;
use super::secret;
use super::shape::ScalarForm;
use super::store::StoreKeys;
use super::tls::ServerTlsKeys;
use super::values::{Bind, Count, File, Flag, MemorySize, Span, show_duration};
use crate::base::Secret;
use crate::net::ServerTls;
use crate::{scalars, section, words};

/// The settings of the admin address, where operators get health, metrics and each resource's highest token.
#[derive(Clone, Debug)]
pub struct AdminConfig {
    /// A loopback address, unless clients must show a token or a certificate.
    pub bind: SocketAddr,
    /// TLS towards its clients.
    pub tls: Option<Arc<ServerTls>>,
    /// The bearer token that its clients must send, if there is one. This is a secret, and not a fencing token.
    pub token: Option<Secret>,
    /// Whether only changes need the token.
    pub has_open_reads: bool,
}

section! {
    /// fencegate's configuration.
    pub(crate) struct ProcessKeys = "the configuration" {
        /// The version of the configuration format. You can leave it out, and 1 and 2 mean the same.
        version: Optional<FormatVersion> => "2",
        /// Where fencegate keeps its marks. A mark is the highest token that was seen for a resource.
        store: StoreKeys = "{}",
        /// The address for operators: health, readiness, metrics and the fences.
        admin: AdminKeys = "{}",
        /// What the log looks like, and where it goes.
        log: LogConfig = "{}",
        /// If true, fencegate reads the configuration again as soon as the file changes. On SIGHUP, and when
        /// you run `fencegate reload`, it always does so.
        reload_on_change: Flag = "false",
        /// After SIGTERM, fencegate takes new connections for this long, so that a load balancer can notice
        /// the stop. 5s is right for most load balancers. After that it goes on serving while long writes or
        /// lost answers delay the stop, unless this is 0s and the marks are not in etcd.
        drain_delay: Span = "1s",
        /// After drain_delay, a stop waits for writes that are in flight or in doubt, but no longer than
        /// this. If some are left then, the next start treats the stop as a crash. It also waits
        /// for transactions and the sessions of holders, so set this above your longest job. If left out, it is the
        /// largest settle_after plus 15s. Give systemd (TimeoutStopSec) or Kubernetes
        /// (terminationGracePeriodSeconds) more time than drain_delay and shutdown_timeout together.
        shutdown_timeout: Optional<Span> => "75s",
        /// The memory for long Redis pipelines, large commands and large transactions, for all connections together.
        /// Many libraries send a whole pipeline before they read a reply, and fencegate keeps the commands that it can't
        /// send yet. Past this limit, the connection that holds most of this memory gets errors for these commands, and
        /// ends. Large commands wait for their turn instead. From 1MiB to 1024GiB.
        max_pipeline_bytes: MemorySize = "512MiB",
        /// The memory for the HTTP bodies that rules read, for all requests together. A body counts until its request
        /// is answered. Past this limit, the oldest unfinished body gets overloaded. From 1MiB to 1024GiB.
        max_buffered_body_bytes: MemorySize = "256MiB",
        /// Which lock guards which resource. A token that names its lock only counts for that lock's resources.
        /// With a url, fencegate also watches and asks the lock service.
        locks: Optional<List<LockServiceKeys>>,
    }
}

section! {
    /// The admin address.
    pub(crate) struct AdminKeys = "admin" => AdminConfig {
        /// The IP address and port to listen on. It must be a loopback address or localhost, unless you set
        /// token_file, or client_ca_file under tls. :PORT is all IPv4 addresses.
        bind: Bind = "127.0.0.1:9901",
        /// A file with a secret token. If set, clients must send it as `Authorization: Bearer TOKEN`. Only
        /// health and readiness checks work without it.
        token_file: Optional<File> => "/etc/fencegate/admin-token",
        /// With true, only a reload and a change of marks need the token. This needs a loopback address.
        open_reads: Flag = "false",
        /// TLS between fencegate and the clients of the admin address.
        tls: Optional<ServerTlsKeys>,
    }
}

section! {
    /// How the log is written.
    pub struct LogConfig = "log" {
        /// text is for people. json writes one JSON object per line.
        format: Choice<LogFormat> = "text",
        /// The lowest level that is written: with warn, the log has warnings and errors.
        level: Choice<LevelFilter> = "info",
        /// At most this many new holders a second get a line of their own. The log gives the number of the
        /// others, and `fencegate fences history` shows a gap there.
        max_raises_per_second: Count = "1000",
        /// The log file. fencegate opens it again on SIGUSR1, and after the file was moved away. If left out,
        /// the log goes to standard error.
        file: Optional<File> => "/var/log/fencegate.log",
    }
}

/// The format of the log's lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    /// Plain text, for people.
    Text,
    /// One JSON object a line.
    Json,
}

words! {
    LogFormat: "text" => LogFormat::Text, "json" => LogFormat::Json;
    LevelFilter: "error" => LevelFilter::ERROR, "warn" => LevelFilter::WARN, "info" => LevelFilter::INFO,
        "debug" => LevelFilter::DEBUG, "trace" => LevelFilter::TRACE;
}

scalars! {
    /// The version of the configuration format. There is one format, with two numbers.
    pub(crate) FormatVersion(()): "the number 1 or 2", "versions", ScalarForm::OneOf(&["1", "2"]), check_version;
}

fn check_version(text: &str) -> Result<(), String> {
    match text {
        "1" | "2" => Ok(()),
        other => Err(format!("{other:?} is not known; it must be 1 or 2, or left out")),
    }
}

/// The ALPN protocols of the admin address.
const HTTP_1: &[&[u8]] = &[b"http/1.1"];

impl AdminKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<AdminConfig> {
        let token = match &self.token_file {
            Some(path) => Some(secret::in_file(reader, &self.places, "token_file", path)?),
            None => None,
        };
        let tls = match &self.tls {
            Some(keys) => Some(keys.load(reader, HTTP_1)?),
            None => None,
        };
        if !self.bind.ip().is_loopback() {
            self.check_access(reader);
            if self.open_reads {
                reader.problem_at_key(
                    &self.places,
                    "open_reads",
                    "is only for a loopback address; remove it",
                );
            }
        }
        Some(AdminConfig {
            bind: self.bind,
            tls,
            token,
            has_open_reads: self.open_reads,
        })
    }

    /// Checks an admin address that other hosts can reach. Its clients must authenticate by a token or a certificate,
    /// because plain TLS authenticates only the server.
    fn check_access(&self, reader: &mut ConfigReader) {
        let at = self.places.value("bind");
        let bind = self.bind;
        let without = match &self.tls {
            None if self.token_file.is_some() => {
                let message = format!(
                    "admin.bind: {bind} is not a loopback address, and the token is sent there in the clear; admin.tls would hide it"
                );
                return reader.warn(at, message);
            }
            Some(tls) if self.token_file.is_some() || tls.client_ca_file.is_some() => return,
            Some(_) => "client_ca_file in its tls, or token_file,",
            None => "token_file, or tls with client_ca_file,",
        };
        let message = format!(
            "admin.bind: {bind} is not a loopback address, and without {without} anybody could reset a fence there; give it one, or write it as 127.0.0.1:9901"
        );
        reader.problem(at, message);
    }
}

/// How much longer than the largest `settle_after` a graceful shutdown may take. The margin covers the requests that
/// are in flight when the shutdown begins.
const SHUTDOWN_MARGIN: Duration = Duration::from_secs(15);

impl ProcessKeys {
    pub(super) fn memory_limits(&self) -> MemoryLimits {
        MemoryLimits {
            max_pipeline_bytes: self.max_pipeline_bytes,
            max_buffered_body_bytes: self.max_buffered_body_bytes,
        }
    }

    /// How long a stop may take. `settle_after` is how long a write whose response was lost may still take effect.
    pub(super) fn shutdown_timeout(&self, reader: &mut ConfigReader, settle_after: Duration) -> Duration {
        let Some(shutdown_timeout) = self.shutdown_timeout else {
            let shutdown_timeout = settle_after.saturating_add(SHUTDOWN_MARGIN);
            reader.imply(&self.places, "shutdown_timeout", show_duration(shutdown_timeout));
            return shutdown_timeout;
        };
        if shutdown_timeout < settle_after {
            let message = format!(
                "shutdown_timeout is less than the largest settle_after ({shutdown_timeout:?} < {settle_after:?}): a stop while an answer is lost counts as a crash, and new holders wait after the next start"
            );
            reader.warn(self.places.value("shutdown_timeout"), message);
        }
        shutdown_timeout
    }
}
