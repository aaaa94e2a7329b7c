//! TLS towards clients and towards backends, with certificates and keys from files. The files are read again
//! when they change. Open connections keep the certificate that they began with. Nothing is logged here.

pub(crate) mod as_libpq;
mod certificate;
mod chain;
mod check;
mod files;
mod from_files;
mod names;

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};
use tokio::net::TcpStream;

pub(crate) use self::check::{CertVerifier, VerifyLevel};
use self::files::authorities;
pub(crate) use self::files::{FileContents, system_authorities};
use self::from_files::BuildResult;
pub(crate) use self::from_files::FromFiles;
pub(crate) use self::names::names;
use super::{NetStream, TlsSession};

/// The cryptography of all TLS connections.
pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()));

/// The reason why a file with a certificate, a key or another secret can't be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{problem}")]
pub struct TlsFileError {
    /// The key of the configuration that names the file.
    pub(crate) key: &'static str,
    /// What is wrong with the file, and how to fix it.
    pub(crate) problem: String,
}

impl TlsFileError {
    /// The text for a client program, with its option names `ca` and `cert` in place of `ca_file` and `cert_file`.
    pub(crate) fn for_options(&self, ca: &str, cert: &str) -> String {
        self.problem.replace("ca_file", ca).replace("cert_file", cert)
    }
}

/// The client program whose rules for certificates fencegate follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CertRules {
    /// kubectl, etcdctl and consul.
    Go,
    /// curl with OpenSSL. It also stands for redis-cli, which checks no name.
    Curl,
    /// psql and mysql.
    Database,
}

/// The result of one poll of the files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RefreshOutcome {
    /// There is nothing new.
    Same,
    /// The files have changed, and new connections use them.
    Taken,
    /// The files have changed and can't be used, so the earlier contents stay in use. It is reported only once for
    /// each change.
    Refused(TlsFileError),
}

/// Files that are polled for changes.
pub trait WatchedFiles: Send + Sync + fmt::Debug {
    /// Reads the files, and starts to use them if they have changed and are valid.
    fn refresh(&self) -> RefreshOutcome;

    /// When the certificate in use expires, in seconds since 1970; `None` where there is none.
    fn not_after(&self) -> Option<i64>;
}

/// A listener's files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ServerTlsFiles {
    /// The certificate, followed by its intermediate certificates.
    pub(crate) cert: PathBuf,
    /// Its key.
    pub(crate) key: PathBuf,
    /// If set, clients must show a certificate of these authorities.
    pub(crate) client_ca: Option<PathBuf>,
}

/// TLS towards clients.
#[derive(Debug)]
pub struct ServerTls {
    watched_config: FromFiles<ServerSetup>,
}

struct ServerSetup {
    config: Arc<ServerConfig>,
    certificate: Vec<u8>,
}

impl ServerTls {
    /// Reads the files. `alpn` are the protocols that can be spoken inside of TLS, the best one first.
    ///
    /// # Errors
    /// [`TlsFileError`].
    pub(crate) fn load(
        files: ServerTlsFiles,
        alpn: &'static [&'static [u8]],
    ) -> Result<ServerTls, TlsFileError> {
        let files = [
            ("cert_file", Some(files.cert)),
            ("key_file", Some(files.key)),
            ("client_ca_file", files.client_ca),
        ];
        let watched_config = FromFiles::new(files, |contents| server_config(contents, alpn))?;
        Ok(ServerTls { watched_config })
    }

    /// Whether clients are shown this certificate.
    #[must_use]
    pub(crate) fn presents(&self, certificate: &[u8]) -> bool {
        self.watched_config.get().certificate == certificate
    }

    /// Does the handshake with a client. The caller has to limit the time.
    ///
    /// # Errors
    /// Those of the socket, and `InvalidData` where the client's TLS or certificate is not accepted.
    pub(crate) async fn accept(&self, socket: TcpStream) -> io::Result<NetStream> {
        let tls =
            ServerConnection::new(Arc::clone(&self.watched_config.get().config)).map_err(io::Error::other)?;
        Ok(NetStream::tls(TlsSession::open(socket, tls.into()).await?))
    }
}

impl WatchedFiles for ServerTls {
    fn refresh(&self) -> RefreshOutcome {
        self.watched_config.refresh()
    }

    fn not_after(&self) -> Option<i64> {
        self.watched_config.not_after()
    }
}

fn server_config(contents: &FileContents, alpn: &[&[u8]]) -> BuildResult<ServerSetup> {
    let (own, not_after) = contents.certified_key(&PROVIDER)?;
    let certificate = own.cert[0].to_vec();
    let builder = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_safe_default_protocol_versions()
        .expect("the provider knows the versions that it comes with");
    let builder = match contents.get("client_ca_file") {
        None => builder.with_no_client_auth(),
        Some(_) => {
            let roots = Arc::new(authorities(contents, "client_ca_file")?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&PROVIDER))
                .build()
                .map_err(|error| contents.error("client_ca_file", error))?;
            builder.with_client_cert_verifier(verifier)
        }
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    config.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
    Ok((
        ServerSetup {
            config: Arc::new(config),
            certificate,
        },
        Some(not_after),
    ))
}

/// A backend's files.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ClientTlsFiles {
    /// The authorities that the backend's certificate must come from; the system's if left out.
    pub(crate) ca: Option<PathBuf>,
    /// The certificate that the backend is shown, and its key.
    pub(crate) pair: Option<(PathBuf, PathBuf)>,
    /// The name of the protocol inside TLS (ALPN); HTTP/1.1 if left out.
    pub(crate) alpn: Option<&'static str>,
}

impl ClientTlsFiles {
    pub(crate) fn read(&self) -> FileContents {
        let named = self
            .clone()
            .by_key()
            .into_iter()
            .filter_map(|(key, path)| Some((key, path?)));
        FileContents::read(&named.collect::<Vec<_>>())
    }

    fn by_key(self) -> [(&'static str, Option<PathBuf>); 3] {
        let (cert, key) = self.pair.unzip();
        [("cert_file", cert), ("key_file", key), ("ca_file", self.ca)]
    }
}

/// TLS towards a backend.
#[derive(Debug)]
pub struct ClientTls {
    /// The name that the server's certificate must have. `None` until [`ClientTls::for_host`] has chosen a server.
    name: Option<ServerName<'static>>,
    watched_config: Arc<FromFiles<ClientConfig>>,
    /// The settings other than the files, including the ALPN protocol. `None` if there are no files to compare.
    settings: Option<(CertRules, VerifyLevel, &'static str)>,
}

impl ClientTls {
    /// Reads the files. `name` is what the backend's certificate must be for: a name, or an address.
    ///
    /// # Errors
    /// [`TlsFileError`].
    pub(crate) fn load(files: ClientTlsFiles, name: &str) -> Result<ClientTls, TlsFileError> {
        ClientTls::load_checking(CertRules::Curl, VerifyLevel::OriginAndName, files, name)
    }

    /// Accepts every certificate from a private authority, whatever name it has, as a database's own client does with
    /// `verify-ca`. The name is still sent to the server.
    pub(crate) fn load_for_any_name(files: ClientTlsFiles, name: &str) -> Result<ClientTls, TlsFileError> {
        let level = match files.ca {
            Some(_) => VerifyLevel::Origin,
            None => VerifyLevel::OriginAndName,
        };
        ClientTls::load_checking(CertRules::Database, level, files, name)
    }

    fn load_checking(
        rules: CertRules,
        level: VerifyLevel,
        files: ClientTlsFiles,
        name: &str,
    ) -> Result<ClientTls, TlsFileError> {
        let name = server_name(name)?;
        let check = move |contents: &FileContents| CertVerifier::new(contents, rules, level);
        let system = files
            .ca
            .is_none()
            .then(|| check(&FileContents(Vec::new())))
            .transpose()?;
        let alpn = files.alpn.unwrap_or("http/1.1");
        let watched_config = FromFiles::new(files.by_key(), move |contents| {
            client_config(
                contents,
                system.clone().map_or_else(|| check(contents), Ok)?,
                Some(alpn),
            )
        })?;
        Ok(ClientTls {
            name: Some(name),
            watched_config: Arc::new(watched_config),
            settings: Some((rules, level, alpn)),
        })
    }

    /// Builds the settings from file contents that never change. `contents` uses the keys `ca_file`, `cert_file` and
    /// `key_file`. Without a `name`, [`ClientTls::for_host`] chooses the server later.
    pub(crate) fn of_contents(
        contents: FileContents,
        check: CertVerifier,
        name: Option<&str>,
        alpn: Option<&'static str>,
    ) -> Result<ClientTls, TlsFileError> {
        let name = name.map(server_name).transpose()?;
        let watched_config = Arc::new(FromFiles::new([], move |_| {
            client_config(&contents, check.clone(), alpn)
        })?);
        Ok(ClientTls {
            name,
            watched_config,
            settings: None,
        })
    }

    /// The same files for several servers, each with a certificate for its own host.
    pub(crate) fn for_any_host(&self) -> ClientTls {
        self.named(None)
    }

    /// A copy for the server at this host. If a name is set already, that name stays.
    pub(crate) fn for_host(&self, host: &str) -> ClientTls {
        self.named(self.name.clone().or_else(|| server_name(host).ok()))
    }

    fn named(&self, name: Option<ServerName<'static>>) -> ClientTls {
        ClientTls {
            name,
            watched_config: Arc::clone(&self.watched_config),
            settings: self.settings,
        }
    }

    /// Whether both show the same certificate, and accept the same servers.
    pub(crate) fn is_equivalent_to(&self, other: &ClientTls) -> bool {
        let has_same_source = self.settings.is_some()
            && self.settings == other.settings
            && self.watched_config.has_same_paths(&other.watched_config);
        self.name == other.name
            && (has_same_source || Arc::ptr_eq(&self.watched_config, &other.watched_config))
    }

    /// Like [`ClientTls::connect`], on a connection that has begun without TLS.
    ///
    /// # Errors
    /// Those of [`ClientTls::connect`].
    pub(crate) async fn upgrade(&self, stream: NetStream) -> io::Result<NetStream> {
        self.connect(stream.into_tcp().ok_or(io::ErrorKind::Unsupported)?)
            .await
    }

    /// Does the handshake with the backend. The caller has to limit the time.
    ///
    /// # Errors
    /// Those of the socket, and `InvalidData` where the backend's TLS or certificate is not accepted.
    pub(crate) async fn connect(&self, socket: TcpStream) -> io::Result<NetStream> {
        let nameless = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "no certificate can match the host's name",
            )
        };
        let name = self.name.clone().ok_or_else(nameless)?;
        let tls = ClientConnection::new(self.watched_config.get(), name).map_err(io::Error::other)?;
        Ok(NetStream::tls(TlsSession::open(socket, tls.into()).await?))
    }
}

impl WatchedFiles for ClientTls {
    fn refresh(&self) -> RefreshOutcome {
        self.watched_config.refresh()
    }

    fn not_after(&self) -> Option<i64> {
        self.watched_config.not_after()
    }
}

/// A name in DNS, or an address without brackets.
fn server_name(name: &str) -> Result<ServerName<'static>, TlsFileError> {
    if let Ok(ip) = name.parse::<IpAddr>() {
        return Ok(ServerName::IpAddress(ip.into()));
    }
    ServerName::try_from(name.to_owned()).map_err(|_| TlsFileError {
        key: "server_name",
        problem: format!("{name:?} is neither a DNS name nor an IP address, so no certificate can match it"),
    })
}

fn client_config(
    contents: &FileContents,
    check: CertVerifier,
    alpn: Option<&str>,
) -> BuildResult<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_safe_default_protocol_versions()
        .expect("the provider knows the versions that it comes with")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(check));
    let (mut config, not_after) = match contents.get("cert_file") {
        None => (builder.with_no_client_auth(), None),
        Some(_) => {
            let (own, not_after) = contents.certified_key(&PROVIDER)?;
            let config = builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
            (config, Some(not_after))
        }
    };
    config.alpn_protocols = alpn.into_iter().map(Into::into).collect();
    Ok((config, not_after))
}

#[cfg(test)]
mod tests;
