//! Our own TLS for the library of MySQL, which takes neither a stream nor a check of certificates from its caller.
//!
//! The library connects to a Unix socket of this process, and a relay carries its packets over TLS. The library
//! trusts such a socket as it trusts TLS, so the login is the same.

use std::io;

use mysql_async::{Conn, DriverError, Error, Opts, OptsBuilder, SslOpts};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, UnixListener};

use crate::base::Buf;
use crate::net::{Check, Checked, ClientTls, Contents, Duplex, Like, Stream};
use crate::wire::mysql::{ERR, Greeting, HEADER, LOGIN_MAX, OK, header, packet};

/// Logs in over a new connection, with the TLS that `wanted` describes.
pub(super) async fn log_in(socket: TcpStream, options: &Opts, wanted: &SslOpts) -> Result<Conn, Error> {
    socket.set_nodelay(true)?;
    if let Some(time) = options.tcp_keepalive() {
        let _best_effort = SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(time));
    }
    let path = format!(
        "\0fencegate-{:x}",
        getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?
    );
    let listener = UnixListener::bind(&path)?;
    let local = OptsBuilder::from_opts(options.clone())
        .ssl_opts(None::<SslOpts>)
        .socket(Some(path));
    let relaying = async {
        let library = Side::of(accept_own(listener).await?);
        relay(
            library,
            Side::of(Stream::tcp(socket)),
            wanted,
            options.ip_or_hostname(),
        )
        .await
    };
    // The first error ends both. So the relay's error is told, and not that the library's socket has closed.
    let (connection, ()) = tokio::try_join!(Conn::new(local), relaying)?;
    Ok(connection)
}

/// Whether the server shows the certificate that MariaDB 11.4 or newer makes at each start. This sends no login.
pub(crate) async fn has_automatic_certificate(options: &Opts) -> io::Result<bool> {
    let host = options.ip_or_hostname().trim_matches(['[', ']']);
    let mut server = Side::of(Stream::tcp(TcpStream::connect((host, options.tcp_port())).await?));
    let greeting = Greeting::parse(&server.read().await?.1).map_err(|_| not_mysql())?;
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

/// Any process can reach the socket, and would log in with our certificate.
async fn accept_own(listener: UnixListener) -> io::Result<Stream> {
    loop {
        let (socket, _) = listener.accept().await?;
        if socket.peer_cred()?.pid() == Some(std::process::id().cast_signed()) {
            return Ok(Stream::unix(socket));
        }
    }
}

/// Returns after the login. A task then carries the session, until the library or the server closes its side.
async fn relay(mut library: Side, mut server: Side, wanted: &SslOpts, host: &str) -> Result<(), Error> {
    let (_, greeting) = server.read().await?;
    if greeting.first() == Some(&ERR) {
        return Ok(library.write(0, &greeting).await?);
    }
    if !Greeting::parse(&greeting).map_err(|_| not_mysql())?.offers_tls() {
        return Err(DriverError::NoClientSslFlagFromServer.into());
    }
    let tls = load(wanted, host).await?;
    library.write(0, &greeting).await?;
    let (_, mut login) = library.read().await?;
    let request = login.get_mut(..TLS_REQUEST).ok_or_else(not_mysql)?;
    request[1] |= ASKS_FOR_TLS;
    server.write(1, request).await?;
    let mut server = Side::of(tls.upgrade(server.stream).await?);
    server.write(2, &login).await?;
    finish_login(&mut library, &mut server).await?;
    tokio::spawn(carry(library, server));
    Ok(())
}

/// The request for TLS has taken a sequence number that the library doesn't know of.
async fn finish_login(library: &mut Side, server: &mut Side) -> io::Result<()> {
    loop {
        // The read that loses keeps its bytes in its buffer.
        tokio::select! {
            read = library.read() => {
                let (sequence, payload) = read?;
                server.write(sequence.wrapping_add(1), &payload).await?;
            }
            read = server.read() => {
                let (sequence, payload) = read?;
                library.write(sequence.wrapping_sub(1), &payload).await?;
                if matches!(payload.first(), Some(&(OK | ERR))) {
                    return Ok(());
                }
            }
        }
    }
}

async fn carry(library: Side, server: Side) {
    let [(mut questions, mut library), (mut answers, mut server)] =
        [library, server].map(|side| tokio::io::split(Duplex::new(side.stream, side.inbox)));
    // MySQL has no half-closed sessions, so nobody needs the bytes of the other direction.
    tokio::select! {
        _ = tokio::io::copy(&mut questions, &mut server) => {}
        _ = tokio::io::copy(&mut answers, &mut library) => {}
    }
}

/// Reads the files. Each login does that, so that it gets renewed certificates.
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
    let mut contents = Contents(Vec::new());
    for (key, option, file) in files {
        let bytes = file.read().await.map(|bytes| bytes.to_vec());
        contents.0.push((key, option.into(), bytes));
    }
    let checked = match (wanted.accept_invalid_certs(), wanted.skip_domain_validation()) {
        (true, _) => Checked::Nothing,
        (false, true) => Checked::Origin,
        (false, false) => Checked::OriginAndName,
    };
    let check = if wanted.disable_built_in_roots() {
        Check::new
    } else {
        Check::with_built_in
    };
    let name = wanted
        .tls_hostname_override()
        .unwrap_or(host)
        .trim_matches(['[', ']']);
    check(&contents, Like::Database, checked)
        .and_then(|check| ClientTls::of_contents(contents, check, Some(name), None))
        .map_err(|unfit| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                unfit.for_options("ssl-ca", "ssl-cert"),
            )
        })
}

struct Side {
    stream: Stream,
    inbox: Buf,
}

impl Side {
    fn of(stream: Stream) -> Side {
        Side {
            stream,
            inbox: Buf::default(),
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

/// The request for TLS is the start of the login.
const TLS_REQUEST: usize = 32;
/// `CLIENT_SSL`, in the second byte of the capabilities.
const ASKS_FOR_TLS: u8 = 0x08;
/// `CLIENT_PROTOCOL_41`, in the same byte.
const PROTOCOL_41: u8 = 0x02;
