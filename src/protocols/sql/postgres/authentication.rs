//! Relays PostgreSQL's authentication exchange between the client and the server. Only the client's responses to it pass: a
//! statement that the client sends early stays in the inbox until the session is admitted.
//!
//! SCRAM's channel binding can't work if the gate and the server have different certificates. The gate then hides that offer.

use memchr::memmem;
use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};

use super::Postgres;
use crate::base::Reason;
use crate::clients::versions::PostgresParameters;
use crate::clients::warnings::warn_if_peer_is_old;
use crate::gate::Gate;
use crate::gate::upstream::UpstreamConn;
use crate::protocols::sql::{SqlClientConn, SqlProtocol, SqlSessionEnd, read_server, send_server};
use crate::wire::MalformedError;
use crate::wire::postgres::{HEADER, PostgresConversation, header, message};

/// One password check.
pub(crate) struct AuthenticationRelay<'a> {
    gate: &'a Gate<SqlProtocol<Postgres>>,
    client: &'a mut SqlClientConn,
    server: &'a mut UpstreamConn,
}

impl<'a> AuthenticationRelay<'a> {
    pub(crate) fn new(
        gate: &'a Gate<SqlProtocol<Postgres>>,
        client: &'a mut SqlClientConn,
        server: &'a mut UpstreamConn,
    ) -> Self {
        AuthenticationRelay { gate, client, server }
    }

    /// Relays everything before the first ReadyForQuery, and returns the session's key for cancelling.
    pub(crate) async fn run(
        mut self,
        conversation: &mut PostgresConversation,
    ) -> Result<Option<Vec<u8>>, SqlSessionEnd> {
        let mut key = None;
        let mut is_asked = false;
        let mut unsent = Vec::new();
        let mut lacks_password = self.gate.settings.options.upstream.require_password;
        let mut parameters = PostgresParameters::default();
        loop {
            // GSSAPI needs no response to its last request, so the gate listens to both sides. A message stays in
            // its inbox if the other branch wins.
            let (kind, body) = tokio::select! {
                next = from_server(self.server) => next?,
                response = from_client(self.client), if is_asked => {
                    // A client without a password leaves here. Close gracefully, because the server would log a reset.
                    let response = response.inspect_err(|_| self.server.stream().close_on_drop())?;
                    send_server(self.server, &message(b'p', &response)).await?;
                    is_asked = false;
                    continue;
                }
            };
            if kind == b'R' && std::mem::take(&mut lacks_password) && body == [0, 0, 0, SUCCESS] {
                return Err(SqlSessionEnd::new(Reason::NotAllowed, NO_PASSWORD_REQUESTED));
            }
            match (kind, &body[..]) {
                (b'Z', _) => {
                    warn_if_peer_is_old(parameters.version(), self.server.stream());
                    return self.client.send(&unsent).await.map(|()| key);
                }
                (b'R', [0, 0, 0, SASL, offered @ ..]) if self.must_hide_binding(offered) => {
                    self.client.send(&std::mem::take(&mut unsent)).await?;
                    self.without_binding()
                        .await
                        .inspect_err(|_| self.server.stream().close_on_drop())?;
                    continue;
                }
                (b'R', [0, 0, 0, code, ..]) => is_asked = !matches!(*code, SUCCESS | SASL_FINAL),
                (b'S', _) => {
                    conversation.record_status(&body);
                    parameters.record(&body);
                }
                (b'K', _) => key = Some(body.clone()),
                _ => {}
            }
            unsent.extend(message(kind, &body));
            if self.server.inbox.is_empty() || kind == b'E' {
                self.client.send(&std::mem::take(&mut unsent)).await?;
            }
            if kind == b'E' {
                return Err(SqlSessionEnd::Over);
            }
        }
    }

    /// Channel binding compares the certificate that the client has seen with the server's own.
    fn must_hide_binding(&self, offered: &[u8]) -> bool {
        let of_server = self
            .server
            .stream()
            .tls_state()
            .and_then(|tls| tls.peer_certificates()?.first());
        let is_same = self
            .gate
            .listener
            .tls
            .as_ref()
            .zip(of_server)
            .is_some_and(|(own, other)| own.presents(other));
        !is_same && memmem::find(offered, b"-PLUS\0").is_some()
    }

    /// Offers the client SCRAM without channel binding.
    async fn without_binding(&mut self) -> Result<(), SqlSessionEnd> {
        self.client
            .send(&message(b'R', &[&[0, 0, 0, SASL], SCRAM, &[0]].concat()))
            .await?;
        let response = from_client(self.client).await?;
        // The SCRAM flag `y` says that the client would have used channel binding. The server refuses that flag,
        // because the server did offer channel binding. The client signs the flag, so the gate can't change it.
        if response.get(SCRAM.len() + 4) != Some(&b'y') {
            return send_server(self.server, &message(b'p', &response)).await;
        }
        if !self.gate.settings.options.ask_for_password || self.client.stream.tls_state().is_none() {
            let detail = "channel binding can't work, because fencegate and the server have different certificates; \
                          connect with channel_binding=disable";
            return Err(SqlSessionEnd::new(Reason::NotAllowed, detail));
        }
        self.client.send(&message(b'R', &[0, 0, 0, PASSWORD])).await?;
        let password = from_client(self.client).await?;
        self.prove(password.strip_suffix(&[0]).unwrap_or(&password)).await
    }

    /// Does SCRAM with the server in the client's place.
    async fn prove(&mut self, password: &[u8]) -> Result<(), SqlSessionEnd> {
        let mut scram = ScramSha256::new(password, ChannelBinding::unsupported());
        let first = [
            SCRAM,
            &(scram.message().len() as u32).to_be_bytes(),
            scram.message(),
        ]
        .concat();
        let challenge = self.ask_server(&first).await?;
        // Hashing the password takes milliseconds, which other sessions of this core must not wait for.
        let hashed = tokio::task::spawn_blocking(move || scram.update(&challenge).map(|()| scram)).await;
        let mut scram = hashed
            .map_err(SqlSessionEnd::unreachable)?
            .map_err(SqlSessionEnd::unreachable)?;
        let signature = self.ask_server(scram.message()).await?;
        scram.finish(&signature).map_err(SqlSessionEnd::unreachable)
    }

    async fn ask_server(&mut self, body: &[u8]) -> Result<Vec<u8>, SqlSessionEnd> {
        send_server(self.server, &message(b'p', body)).await?;
        match from_server(self.server).await? {
            (b'R', body) if body.len() > 4 => Ok(body[4..].to_vec()),
            (kind, body) => self
                .client
                .send(&message(kind, &body))
                .await
                .and(Err(SqlSessionEnd::Over)),
        }
    }
}

/// The type and the body of the server's next message.
pub(super) async fn from_server(server: &mut UpstreamConn) -> Result<(u8, Vec<u8>), SqlSessionEnd> {
    let next = header(read_server(server, HEADER).await?).map_err(SqlSessionEnd::unreachable)?;
    let (kind, len) = next.expect("the header has come whole");
    let body = read_server(server, len).await?[HEADER..].to_vec();
    server.inbox.consume(len);
    Ok((kind, body))
}

/// The body of the client's response to a request of the server.
async fn from_client(client: &mut SqlClientConn) -> Result<Vec<u8>, SqlSessionEnd> {
    let len = match header(client.read(HEADER).await?)? {
        Some((b'p', len @ ..=RESPONSE_MAX)) => len,
        Some((b'X', _)) => return Err(SqlSessionEnd::Over),
        _ => {
            return Err(MalformedError(
                "the server asked for a password, and the client sent something else",
            )
            .into());
        }
    };
    let body = client.read(len).await?[HEADER..].to_vec();
    client.inbox.consume(len);
    Ok(body)
}

const NO_PASSWORD_REQUESTED: &str = "the server asks for no password here, and the listener has upstream.require_password; let pg_hba.conf \
    ask the gate's host for one";
const SCRAM: &[u8] = b"SCRAM-SHA-256\0";
const RESPONSE_MAX: usize = 66_000;

// The codes of the server's Authentication messages.
const SUCCESS: u8 = 0;
const PASSWORD: u8 = 3;
const SASL: u8 = 10;
const SASL_FINAL: u8 = 12;
