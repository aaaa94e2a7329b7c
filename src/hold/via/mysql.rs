//! MySQL and MariaDB: adds the token as a connection attribute to the login, and to each `COM_CHANGE_USER`.
//! The local side has no TLS.

use std::io;

use super::opening::{Endpoint, NO_TLS, NotOpened, client_left};
use super::{Broken, OneWay, Port};
use crate::base::percent;
use crate::wire::Malformed;
use crate::wire::mysql::{
    COM_CHANGE_USER, ERR, Greeting, HEADER, LOGIN_MAX, LoginPacket, OK, error, header, packet,
};

/// The login of one connection.
#[derive(Default)]
pub(super) struct Handshake {
    /// The next sequence number on the client's side.
    sequence: u8,
    login: Option<LoginPacket>,
}

impl Handshake {
    /// Connects to the gate, and relays the login up to the gate's OK or error.
    pub(super) async fn open(&mut self, client: &mut Endpoint, port: &Port) -> Result<Endpoint, NotOpened> {
        let url = &port.via.gate;
        let mut gate = Endpoint::new(url.connect().await?);
        if gate.peek(HEADER + 1).await?[HEADER] == ERR {
            return Ok(gate);
        }
        let greeting = Greeting::parse(&read(&mut gate).await?).map_err(io::Error::other)?;
        if url.has_tls() && !greeting.offers_tls() {
            return Err(io::Error::other(NO_TLS).into());
        }
        let mut login = self.greet(client, &greeting).await?;
        add_token(&mut login, port);
        if url.has_tls() {
            gate.send(&packet(1, &login.tls_request())).await?;
            gate = Endpoint::new(url.start_tls(gate.stream).await?);
        }
        self.send_gate(&mut gate, &login.to_payload(url.has_tls()))
            .await?;
        self.login = Some(login);
        port.warn_of_refusal(&self.relay_password_check(client, &mut gate).await?);
        Ok(gate)
    }

    /// An error for the client, as the next packet of its login.
    pub(super) fn error(&self, text: &str) -> Vec<u8> {
        error(self.sequence, text)
    }

    /// Forwards the commands that follow the login.
    pub(super) async fn forward(&self, commands: &mut OneWay, port: &Port) -> Result<(), Broken> {
        let mut wraps = false;
        while commands.fill(HEADER).await? {
            let (mut len, sequence) = header(&commands.received).expect("the header has come whole");
            // A command has number 0. But the numbers of a long file for `LOAD DATA LOCAL` come back to 0 too.
            let is_command = sequence == 0 && !wraps;
            wraps = sequence == u8::MAX && len > 0;
            if is_command
                && len <= LOGIN_MAX
                && commands.fill(HEADER + len).await?
                && let Some(payload) = self.change_user(&commands.received[HEADER..][..len], port)
            {
                commands.received.splice(..HEADER + len, packet(0, &payload));
                len = payload.len();
            }
            commands.pass_next(HEADER + len).await?;
        }
        Ok(())
    }

    /// The command with the token, if it is a `COM_CHANGE_USER`. The gate refuses a malformed one.
    fn change_user(&self, command: &[u8], port: &Port) -> Option<Vec<u8>> {
        if command.first() != Some(&COM_CHANGE_USER) {
            return None;
        }
        let mut login = self.login.as_ref()?.parse_change(command).ok()?;
        add_token(&mut login, port);
        Some(login.to_payload(port.via.gate.has_tls()))
    }

    async fn greet(&mut self, client: &mut Endpoint, greeting: &Greeting) -> Result<LoginPacket, NotOpened> {
        self.send_client(client, &greeting.to_payload(false)).await?;
        let payload = self.read_client(client).await?;
        if LoginPacket::asks_for_tls(&payload) {
            return Err(Malformed("the local port has no TLS; turn TLS off in the client").into());
        }
        Ok(LoginPacket::parse(&payload, greeting)?)
    }

    /// Returns the gate's OK or error, which the client has got too.
    async fn relay_password_check(
        &mut self,
        client: &mut Endpoint,
        gate: &mut Endpoint,
    ) -> Result<Vec<u8>, NotOpened> {
        let mut has_early_command = false;
        loop {
            // Not every packet of the gate needs an answer. Neither branch loses a byte if the other one wins.
            tokio::select! {
                payload = read(gate) => {
                    let payload = payload?;
                    self.send_client(client, &payload).await?;
                    if matches!(payload.first(), Some(&(OK | ERR))) {
                        return Ok(payload);
                    }
                }
                header = client.peek(HEADER), if !has_early_command => {
                    has_early_command = header.map_err(client_left)?[HEADER - 1] == 0;
                    if !has_early_command {
                        let payload = self.read_client(client).await?;
                        self.send_gate(gate, &payload).await?;
                    }
                }
            }
        }
    }

    async fn read_client(&mut self, client: &mut Endpoint) -> Result<Vec<u8>, NotOpened> {
        self.sequence = self.sequence.wrapping_add(1);
        read(client).await.map_err(client_left)
    }

    async fn send_client(&mut self, client: &mut Endpoint, payload: &[u8]) -> Result<(), NotOpened> {
        let bytes = packet(self.sequence, payload);
        self.sequence = self.sequence.wrapping_add(1);
        client.send(&bytes).await.map_err(client_left)
    }

    /// Sends the client's last packet. Its number is higher by one if the gate has also got a request for TLS.
    async fn send_gate(&self, gate: &mut Endpoint, payload: &[u8]) -> io::Result<()> {
        let sequence = match gate.stream.secured() {
            Some(_) => self.sequence,
            None => self.sequence.wrapping_sub(1),
        };
        gate.send(&packet(sequence, payload)).await
    }
}

fn add_token(login: &mut LoginPacket, port: &Port) {
    // The login decides which resource the token is for, and `mysqldump` names its database only later.
    let database = port.via.gate.resource().split(['?', '#']).next();
    login.set_default_database(&database.and_then(percent::decoded).unwrap_or_default());
    login.set_attribute(port.token_name("fencing_token"), &port.token.to_string());
}

/// The payload of the next packet.
async fn read(from: &mut Endpoint) -> io::Result<Vec<u8>> {
    let (len, _) = header(from.peek(HEADER).await?).expect("the header has come whole");
    Ok(from.take(HEADER + len).await?.split_off(HEADER))
}
