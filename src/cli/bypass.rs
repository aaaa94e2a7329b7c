//! `fencegate bypass`: tries a harmless write directly at the store, as a job with the store's address would.
//! It never changes data that exists. Only a clear refusal counts as closed.

mod http;
mod mysql;
mod postgres;
mod redis;

use std::io::{self, ErrorKind};
use std::process::ExitCode;

use tokio::net::{TcpStream, lookup_host};

use super::failed::{Failed, print};
use super::text::plain;
use crate::base::url::Parts;
use crate::endpoint::Protocol;
use crate::locks::{StoreUrl, random_id, variable};
use crate::net::{ClientFiles, ClientTls, Stream, dial};
use crate::setup::stores::{GATE_ERROR, in_time};

#[derive(clap::Args)]
#[command(after_help = "Exit codes: 0 closed, 1 open or can't tell, 2 wrong arguments or the URL of a gate.")]
pub(super) struct Arguments {
    /// The store's own address: http(s)://HOST/FOLDER (for S3: /BUCKET), redis://HOST,
    /// postgres://USER@HOST/DATABASE, mysql://USER@HOST/DATABASE or tcp://HOST:PORT. Of several hosts with
    /// commas between them, each is tried.
    #[arg(long, value_name = "URL")]
    store: String,
    /// The beginning of the job's Redis keys or file names, as `orders:`.
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// The job has no password and no keys. A store that asks for them then counts as closed.
    #[arg(long)]
    anonymous: bool,
}

/// The result of an attempt, with its reason. Of two results, the greater one counts.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Verdict {
    Unreachable(String),
    Closed(String),
    Unknown(String),
    Open(String),
    /// A gate has answered, so the attempt says nothing about the store.
    Gate,
}

/// What the attempts of all protocols need.
struct Probe<'u> {
    url: StoreUrl<'u>,
    /// A name that no file, key or table has.
    name: String,
    prefix: &'u str,
    anonymous: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failed> {
    let mut worst = 0;
    for store in each_server(&arguments.store) {
        worst = worst.max(try_server(arguments, &store)?);
    }
    Ok(ExitCode::from(worst))
}

/// A URL for each host of this one. A failover can make any of them the primary.
pub(super) fn each_server(url: &str) -> Vec<String> {
    let is_list = |parts: &Parts<'_>| !parts.scheme.starts_with("http") && !parts.has_late_login();
    let Some(parts) = Parts::split(url).filter(is_list) else {
        return vec![url.to_owned()];
    };
    let with_host = |host| format!("{}://{}{host}{}", parts.scheme, parts.login, parts.rest);
    parts.hosts.split(',').map(with_host).collect()
}

/// Prints the verdict, and gives the exit code.
fn try_server(arguments: &Arguments, store: &str) -> Result<u8, Failed> {
    let wrong = |what: String| Failed::wrong(format!("--store: {}", plain(&what)));
    let url = StoreUrl::read(store, protocol(store).map_err(wrong)?.1).map_err(wrong)?;
    if url.password().is_some() {
        warn(
            "other users of this machine can read the password in the URL; put it into the environment instead",
        );
    }
    let prefix = arguments.prefix.as_deref().unwrap_or_default();
    let verdict = super::runtime()?.block_on(attempt(store, prefix, arguments.anonymous, false));
    let (word, why, code) = match verdict.map_err(wrong)? {
        Verdict::Unreachable(why) => (
            "closed",
            why + ". A wrong port or a stopped store looks the same",
            0,
        ),
        Verdict::Closed(why) => ("closed", why, 0),
        Verdict::Unknown(why) => ("can't tell", why, super::FAILED),
        Verdict::Open(why) => ("open", why, super::FAILED),
        Verdict::Gate => {
            return Err(wrong(format!(
                "{url} is a gate; name the store behind it, which is in `upstream.url`"
            )));
        }
    };
    print(&plain(&format!("{word}: {url}: {why}")))?;
    Ok(code)
}

/// Tries one server. An error means that the URL is wrong.
pub(super) async fn attempt(
    store: &str,
    prefix: &str,
    anonymous: bool,
    takes_any_certificate: bool,
) -> Result<Verdict, String> {
    let (protocol, port) = protocol(store)?;
    let mut url = StoreUrl::read(store, port)?;
    url.takes_any_certificate = takes_any_certificate;
    let probe = Probe {
        url,
        name: format!("fencegate_bypass_{}", random_id()),
        prefix,
        anonymous,
    };
    probe.attempt(protocol).await
}

/// The protocol of a URL, and the port that its clients use if the URL has none.
pub(super) fn protocol(url: &str) -> Result<(Protocol, u16), String> {
    let port_in = |name| variable(name).and_then(|port| port.parse().ok());
    let parts = Parts::split(url);
    match &*parts.map(|parts| parts.family()).unwrap_or_default() {
        _ if parts.is_some_and(|parts| parts.scheme.contains("sentinel")) => Err(
            "Sentinels hold no data; name the primary and its replicas, as redis://HOST:PORT,HOST:PORT"
                .into(),
        ),
        "http" => Ok((Protocol::Http, 80)),
        "https" => Ok((Protocol::Http, 443)),
        "redis" | "rediss" | "valkey" | "valkeys" => Ok((Protocol::Redis, 6379)),
        "postgres" | "postgresql" | "postgis" => Ok((Protocol::Postgres, port_in("PGPORT").unwrap_or(5432))),
        "mysql" | "mysql2" | "mariadb" => Ok((Protocol::Mysql, port_in("MYSQL_TCP_PORT").unwrap_or(3306))),
        "tcp" => Ok((Protocol::Tcp, 0)),
        "s3" => Err("name the server and the bucket, as https://s3.eu-west-1.amazonaws.com/orders".into()),
        _ => {
            Err("the URL must begin with http://, https://, redis://, postgres://, mysql:// or tcp://".into())
        }
    }
}

impl Probe<'_> {
    async fn attempt(&self, protocol: Protocol) -> Result<Verdict, String> {
        // MySQL blocks a host that often connects without a login, so its attempt looks at the network later.
        if !matches!(protocol, Protocol::Mysql)
            && let Some(verdict) = self.unreachable().await
        {
            return Ok(verdict);
        }
        Ok(match protocol {
            Protocol::Http => http::attempt(self).await.unwrap_or_else(Verdict::from),
            Protocol::Redis => redis::attempt(self).await.unwrap_or_else(Verdict::from),
            Protocol::Postgres => postgres::attempt(self).await?,
            Protocol::Mysql => mysql::attempt(self).await?,
            Protocol::Tcp => {
                Verdict::Open("the port accepts connections from this host. Nothing was sent".into())
            }
        })
    }

    /// The verdict if none of the store's addresses accepts a connection.
    async fn unreachable(&self) -> Option<Verdict> {
        let addresses = match lookup_host(self.url.address()).await {
            Ok(addresses) => addresses,
            Err(error) => return Some(error.into()),
        };
        let mut verdict = None;
        for address in addresses {
            let error = in_time(TcpStream::connect(address)).await.flatten().err()?;
            verdict = verdict.max(Some(match error.kind() {
                ErrorKind::ConnectionRefused
                | ErrorKind::TimedOut
                | ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
                | ErrorKind::PermissionDenied => {
                    Verdict::Unreachable(format!("this host can't connect to {address}: {error}"))
                }
                _ => error.into(),
            }));
        }
        verdict
    }

    async fn connect(&self) -> io::Result<Stream> {
        let url = &self.url;
        let socket = dial(url.address()).await?;
        if !["https", "rediss", "valkeys"].contains(&&*url.scheme().to_ascii_lowercase()) {
            return Ok(Stream::tcp(socket));
        }
        let files = ClientFiles {
            ca: variable("SSL_CERT_FILE").map(Into::into),
            ..ClientFiles::default()
        };
        let tls =
            ClientTls::load(files, url.server_name()).map_err(|error| io::Error::other(error.to_string()))?;
        tls.connect(socket).await
    }

    /// The password in the URL, or else in this variable.
    fn password(&self, name: &str) -> Option<String> {
        self.url.password().or_else(|| variable(name))
    }

    /// The store wants credentials, and none were found. The job may have some all the same.
    fn lacks_credentials(&self, places: &str) -> Verdict {
        match self.anonymous {
            true => Verdict::Closed("the store refuses clients without credentials".into()),
            false => Verdict::Unknown(format!(
                "the store wants credentials. Put those of the job into {places}, or add --anonymous if the job has none"
            )),
        }
    }
}

impl From<io::Error> for Verdict {
    fn from(error: io::Error) -> Verdict {
        Verdict::Unknown(error.to_string())
    }
}

fn warn(text: &str) {
    eprintln!("warning: {}", plain(text));
}
