//! Gives the library `mysql_async` our own TLS. The library accepts neither a stream nor a certificate verifier from its
//! caller. So it connects to a Unix socket of this process, and a relay carries its packets to the server.
//!
//! The library trusts a Unix socket as it trusts TLS, and sends the password in clear text. So the relay encrypts the
//! password if the server's connection has no TLS. It also intercepts the auth plugins on which the library would panic.

use std::io;

use futures_util::FutureExt;
use mysql_async::{Conn, DriverError, Error, Opts, OptsBuilder, ServerError, SslOpts};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixListener};

use super::password::{encrypt, xor_with_nonce};
use super::{LOGIN_DENIED, TlsRequirement, UnknownPluginError};
use crate::base::ByteBuf;
use crate::clients::ConnectionEnd;
use crate::net::{AsyncIoAdapter, CertRules, CertVerifier, ClientTls, FileContents, NetStream, VerifyLevel};
use crate::wire::conversation::SqlConversation;
use crate::wire::mysql::{
    ASKS_FOR_KEY, ASKS_FOR_PASSWORD, AUTH_SWITCH, ERR, HEADER, LOGIN_MAX, MORE_DATA, MysqlConversation,
    MysqlGreeting, OK, header, packet, switched_nonce,
};

/// Logs in over a new connection to the server.
pub(super) async fn log_in(
    server: NetStream,
    options: &Opts,
    requirement: TlsRequirement,
) -> Result<(Conn, ConnectionEnd), Error> {
    let path = format!("\0fencegate-{:x}", getrandom::u64().map_err(io::Error::other)?);
    let listener = UnixListener::bind(&path)?;
    let local = OptsBuilder::from_opts(options.clone())
        .ssl_opts(None::<SslOpts>)
        .socket(Some(path));
    let relaying = async {
        let library = RelaySide::of(accept_own(listener).await?);
        relay(library, RelaySide::of(server), options, requirement).await
    };
    // The first error ends both futures. So the relay's error is reported, and not the library's closed socket.
    let (connection, end) = tokio::try_join!(Conn::new(local), relaying)?;
    Ok((connection, end.ok_or(DriverError::ConnectionClosed)?))
}

/// Whether the server presents the certificate that MariaDB 11.4 or newer generates at each start. No login is sent.
pub(crate) async fn has_automatic_certificate(options: &Opts) -> io::Result<bool> {
    let host = options.ip_or_hostname().trim_matches(['[', ']']);
    let mut server = RelaySide::of(NetStream::tcp(
        TcpStream::connect((host, options.tcp_port())).await?,
    ));
    let greeting = MysqlGreeting::parse(&server.read().await?.1).map_err(|_| not_mysql())?;
    if !greeting.offers_tls() || memchr::memmem::find(greeting.version(), b"MariaDB").is_none() {
        return Ok(false);
    }
    let mut request = [0; TLS_REQUEST];
    request[1] = ASKS_FOR_TLS | PROTOCOL_41;
    server.write(1, &request).await?;
    let unchecked = load(&SslOpts::default().with_danger_accept_invalid_certs(true), host).await?;
    let names = unchecked.upgrade(server.stream).await?.peer_names();
    Ok(names.is_some_and(|names| names.common_name.as_deref() == Some("MariaDB Server")))
}

/// Accepts only this process's own connection. Any other process could reach the socket, and log in with our certificate.
async fn accept_own(listener: UnixListener) -> io::Result<NetStream> {
    loop {
        let (socket, _) = listener.accept().await?;
        if socket.peer_cred()?.pid() == Some(std::process::id().cast_signed()) {
            return Ok(NetStream::unix(socket));
        }
    }
}

/// Relays the login. After that, a task carries the session until the library or the server closes its side.
/// Returns `None` if the server refuses. The library has then received the server's error.
async fn relay(
    mut library: RelaySide,
    mut server: RelaySide,
    options: &Opts,
    requirement: TlsRequirement,
) -> Result<Option<ConnectionEnd>, Error> {
    let (_, payload) = server.read().await?;
    if payload.first() == Some(&ERR) {
        library.write(0, &payload).await?;
        return Ok(None);
    }
    let greeting = MysqlGreeting::parse(&payload).map_err(|_| not_mysql())?;
    let tls = match options.ssl_opts().filter(|_| options.socket().is_none()) {
        Some(wanted) if greeting.offers_tls() => Some(load(wanted, options.ip_or_hostname()).await?),
        Some(_) if requirement == TlsRequirement::Required => {
            return Err(DriverError::NoClientSslFlagFromServer.into());
        }
        Some(_) | None => None,
    };
    library.write(0, &payload).await?;
    let (_, mut login) = library.read().await?;
    let check = PasswordCheck {
        sequence_offset: u8::from(tls.is_some()),
        nonce: greeting.nonce().to_vec(),
        takes_clear_text: tls.is_some() || options.socket().is_some(),
        has_switched: false,
    };
    if let Some(tls) = tls {
        let request = login.get_mut(..TLS_REQUEST).ok_or_else(not_mysql)?;
        request[1] |= ASKS_FOR_TLS;
        server.write(1, request).await?;
        server = RelaySide::of(tls.upgrade(server.stream).await?);
    }
    server.write(1 + check.sequence_offset, &login).await?;
    if !check.run(&mut library, &mut server).await? {
        return Ok(None);
    }
    let (end, carrying) = ConnectionEnd::of(carry(library, server));
    tokio::spawn(carrying);
    Ok(Some(end))
}

/// Relays the authentication packets between the client's login and the server's OK or error.
struct PasswordCheck {
    /// How many sequence numbers the relay has used for its own packets, which the library doesn't see.
    sequence_offset: u8,
    nonce: Vec<u8>,
    /// The connection to the server has TLS or is a Unix socket, so the password needs no encryption.
    takes_clear_text: bool,
    has_switched: bool,
}

impl PasswordCheck {
    /// Returns whether the server has accepted the login.
    async fn run(mut self, library: &mut RelaySide, server: &mut RelaySide) -> Result<bool, Error> {
        loop {
            // The read that loses the race keeps its bytes in its buffer.
            let (sequence, mut payload) = tokio::select! {
                read = library.read() => {
                    let (sequence, payload) = read?;
                    server.write(sequence.wrapping_add(self.sequence_offset), &payload).await?;
                    continue;
                }
                read = server.read() => read?,
            };
            if payload.first() == Some(&AUTH_SWITCH) {
                self.switch(&mut payload)?;
            }
            library
                .write(sequence.wrapping_sub(self.sequence_offset), &payload)
                .await?;
            match payload.first() {
                Some(&kind @ (OK | ERR)) => return Ok(kind == OK),
                _ if payload.starts_with(&ASKS_FOR_PASSWORD) && !self.takes_clear_text => {
                    let (_, password) = library.read().await?;
                    self.send_encrypted(&password, sequence, server).await?;
                }
                _ => {}
            }
        }
    }

    /// Handles the server's request to switch to another auth plugin.
    fn switch(&mut self, payload: &mut Vec<u8>) -> Result<(), Error> {
        // The library follows only one switch. MariaDB makes another one after the first plugin has refused.
        if std::mem::replace(&mut self.has_switched, true) {
            return Err(Error::Server(ServerError {
                code: LOGIN_DENIED,
                message: FIRST_PLUGIN_REFUSES.to_owned(),
                state: "28000".to_owned(),
            }));
        }
        let name = payload[1..].split(|byte| *byte == 0).next().unwrap_or_default();
        match name {
            b"mysql_native_password" | b"caching_sha2_password" => {}
            // The library drops a trailing zero. This nonce has no terminator, but may itself end with a zero.
            b"client_ed25519" => payload.push(0),
            _ => return Err(Error::Other(UnknownPluginError::named(name).into())),
        }
        self.nonce = switched_nonce(payload).unwrap_or_default().to_vec();
        Ok(())
    }

    /// Fetches the server's RSA key, and sends the encrypted password. `sequence` is that of the request for the password.
    async fn send_encrypted(
        &mut self,
        password: &[u8],
        sequence: u8,
        server: &mut RelaySide,
    ) -> io::Result<()> {
        server.write(sequence.wrapping_add(1), &ASKS_FOR_KEY).await?;
        let (sequence, response) = server.read().await?;
        let key = response.strip_prefix(&[MORE_DATA]);
        let encrypted = key.and_then(|key| encrypt(key, &xor_with_nonce(password, &self.nonce)));
        let encrypted = encrypted.ok_or_else(|| io::Error::other(NEEDS_TLS))?;
        self.sequence_offset = self.sequence_offset.wrapping_add(2);
        server.write(sequence.wrapping_add(1), &encrypted).await
    }
}

/// Copies bytes both ways until one side closes. MySQL has no half-closed sessions, and only one side sends at a time.
async fn carry(library: RelaySide, server: RelaySide) -> io::Result<()> {
    let mut library = AsyncIoAdapter::new(library.stream, library.inbox);
    let mut server = RelayedSession {
        stream: AsyncIoAdapter::new(server.stream, server.inbox),
        has_answered: true,
    };
    let mut request = vec![0; PIECE_MAX];
    let mut response = vec![0; PIECE_MAX];
    loop {
        // The read that loses the race has consumed no byte.
        let (to, bytes) = tokio::select! {
            read = library.read(&mut request) => {
                let len = read?;
                server.has_answered &= len == 0;
                (&mut server.stream, &request[..len])
            }
            read = server.stream.read(&mut response) => {
                let len = read?;
                server.has_answered = len > 0;
                (&mut library, &response[..len])
            }
        };
        if bytes.is_empty() {
            return Ok(());
        }
        to.write_all(bytes).await?;
        to.flush().await?;
    }
}

/// The connection to the server after the login. A dropped connection of the library sends no `COM_QUIT`, and the server
/// would log it as aborted. So this type sends one when it is dropped, also at the end of the process.
struct RelayedSession {
    stream: AsyncIoAdapter,
    /// The server has answered the last request. If not, the server may be waiting for a lock. No `COM_QUIT` is sent
    /// then, so that the server sees the end of the connection first.
    has_answered: bool,
}

impl Drop for RelayedSession {
    fn drop(&mut self) {
        if self.has_answered {
            let quitting = async {
                self.stream.write_all(MysqlConversation::QUIT).await?;
                self.stream.flush().await
            };
            let _best_effort = quitting.now_or_never();
        }
    }
}

/// Reads the TLS files. Each login does that, so that it gets renewed certificates.
async fn load(wanted: &SslOpts, host: &str) -> io::Result<ClientTls> {
    let mut files = Vec::new();
    files.extend(
        wanted
            .root_certs()
            .first()
            .map(|file| ("ca_file", "ssl-ca", file.borrow())),
    );
    if let Some(own) = wanted.client_identity() {
        files.extend([
            ("cert_file", "ssl-cert", own.cert_chain()),
            ("key_file", "ssl-key", own.priv_key()),
        ]);
    }
    let mut contents = FileContents(Vec::new());
    for (key, option, file) in files {
        let bytes = file.read().await.map(|bytes| bytes.to_vec());
        contents.0.push((key, option.into(), bytes));
    }
    let checked = match (wanted.accept_invalid_certs(), wanted.skip_domain_validation()) {
        (true, _) => VerifyLevel::Nothing,
        (false, true) => VerifyLevel::Origin,
        (false, false) => VerifyLevel::OriginAndName,
    };
    let check = if wanted.disable_built_in_roots() {
        CertVerifier::new
    } else {
        CertVerifier::with_built_in
    };
    let name = wanted
        .tls_hostname_override()
        .unwrap_or(host)
        .trim_matches(['[', ']']);
    check(&contents, CertRules::Database, checked)
        .and_then(|check| ClientTls::of_contents(contents, check, Some(name), None))
        .map_err(|invalid| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                invalid.for_options("ssl-ca", "ssl-cert"),
            )
        })
}

struct RelaySide {
    stream: NetStream,
    inbox: ByteBuf,
}

impl RelaySide {
    fn of(stream: NetStream) -> RelaySide {
        RelaySide {
            stream,
            inbox: ByteBuf::default(),
        }
    }

    /// The sequence number and the payload of the next packet.
    async fn read(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let head = header(self.stream.fill(&mut self.inbox, HEADER).await?);
        let (len, sequence) = head.filter(|(len, _)| *len <= LOGIN_MAX).ok_or_else(not_mysql)?;
        let payload = self.stream.fill(&mut self.inbox, HEADER + len).await?[HEADER..].to_vec();
        self.inbox.consume(HEADER + len);
        Ok((sequence, payload))
    }

    async fn write(&mut self, sequence: u8, payload: &[u8]) -> io::Result<()> {
        self.stream.write_all(&packet(sequence, payload)).await
    }
}

fn not_mysql() -> io::Error {
    io::Error::other("the server does not speak MySQL's protocol")
}

const PIECE_MAX: usize = 8 * 1024;
const NEEDS_TLS: &str = "the password can't be encrypted with the server's RSA key; use TLS";
/// The length of the request for TLS, which is the first part of the login packet.
const TLS_REQUEST: usize = 32;
/// `CLIENT_SSL`, in the second byte of the capabilities.
const ASKS_FOR_TLS: u8 = 0x08;
/// `CLIENT_PROTOCOL_41`, in the same byte.
const PROTOCOL_41: u8 = 0x02;
const FIRST_PLUGIN_REFUSES: &str =
    "the account's first plugin refuses the password, and fencegate tries no second one";
