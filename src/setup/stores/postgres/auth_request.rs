//! Finds out for the setup commands which authentication PostgreSQL demands from this host for a user and a database.
//! Only the server can tell, because an ordinary user can't read `pg_hba.conf`.
//!
//! The code sends a startup message and reads the authentication request. It sends no password, so no login fails.

use std::io;

use bytes::BytesMut;
use postgres_protocol::message::frontend::startup_message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::endpoint::Endpoint;
use crate::hold::InternalPort;
use crate::net::dial;
use crate::setup::stores::sql::SqlAccount;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerAuthRequest {
    /// The server asks for no password. The login can still fail, for example because the database doesn't exist.
    Nothing {
        is_logged_in: bool,
    },
    Md5,
    Scram,
    /// Any other method. Several methods ask for a plain password and have options, so the request doesn't show
    /// which method it is.
    Other,
    Refusal,
}

impl ServerAuthRequest {
    /// The combined request of all servers of the account, because a failover can make any of them the primary.
    pub(super) async fn query_all_servers(
        account: &SqlAccount<'_>,
        database: &str,
    ) -> io::Result<ServerAuthRequest> {
        let mut all = Vec::new();
        for server in account.server.for_each_host() {
            all.push(ServerAuthRequest::at(&server, &account.user, database).await?);
        }
        all.dedup();
        let common = if all.len() == 1 {
            all[0]
        } else {
            ServerAuthRequest::Other
        };
        Ok(all
            .into_iter()
            .find(|auth_request| auth_request.needs_no_password())
            .unwrap_or(common))
    }

    pub(super) async fn at(url: &Endpoint, user: &str, database: &str) -> io::Result<ServerAuthRequest> {
        ServerAuthRequest::through(&InternalPort::without_token(url)?, user, database).await
    }

    pub(super) async fn through(
        port: &InternalPort,
        user: &str,
        database: &str,
    ) -> io::Result<ServerAuthRequest> {
        let socket = &mut dial(("127.0.0.1", port.number)).await?;
        let mut startup = BytesMut::new();
        startup_message([("user", user), ("database", database)], &mut startup)?;
        socket.write_all(&startup).await?;
        let mut is_trusted = false;
        loop {
            let (kind, body) = message(socket).await?;
            match (kind, &body[..]) {
                (b'R', [0, 0, 0, 0]) => is_trusted = true,
                (b'R', [0, 0, 0, 5, ..]) => return Ok(ServerAuthRequest::Md5),
                (b'R', [0, 0, 0, 10, ..]) => return Ok(ServerAuthRequest::Scram),
                (b'R', _) => return Ok(ServerAuthRequest::Other),
                (b'Z' | b'E', _) if is_trusted => {
                    return Ok(ServerAuthRequest::Nothing {
                        is_logged_in: kind == b'Z',
                    });
                }
                // These are the server's `invalid_authorization_specification`, and a gate's refusal.
                (b'E', _) if matches!(&*field(&body, b'C'), "28000" | "ZF001") => {
                    return Ok(ServerAuthRequest::Refusal);
                }
                (b'E', _) => return Err(io::Error::other(field(&body, b'M'))),
                _ => {}
            }
        }
    }

    /// The name of the method in `pg_hba.conf`, if the request shows a method that checks a password.
    pub(super) fn method(self) -> Option<&'static str> {
        match self {
            ServerAuthRequest::Md5 => Some("md5"),
            ServerAuthRequest::Scram => Some("scram-sha-256"),
            ServerAuthRequest::Nothing { .. } | ServerAuthRequest::Other | ServerAuthRequest::Refusal => None,
        }
    }

    fn needs_no_password(self) -> bool {
        matches!(self, ServerAuthRequest::Nothing { .. })
    }
}

async fn message(socket: &mut TcpStream) -> io::Result<(u8, Vec<u8>)> {
    let kind = socket.read_u8().await?;
    let len = socket
        .read_u32()
        .await?
        .checked_sub(4)
        .filter(|len| *len <= MESSAGE_BYTES_MAX);
    let mut body = vec![0; len.ok_or(io::ErrorKind::InvalidData)? as usize];
    socket.read_exact(&mut body).await?;
    Ok((kind, body))
}

fn field(error: &[u8], kind: u8) -> String {
    let found = error
        .split(|byte| *byte == 0)
        .find_map(|field| field.strip_prefix(&[kind]));
    String::from_utf8_lossy(found.unwrap_or_default()).into_owned()
}

const MESSAGE_BYTES_MAX: u32 = 1 << 16;
