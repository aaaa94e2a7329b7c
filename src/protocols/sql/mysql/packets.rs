//! Whole packets during a login. The two sides count them apart, because only one of them may have asked for
//! TLS.

use crate::gate::upstream::Conn;
use crate::protocols::sql::{ClientLink, End, read_server, send_server};
use crate::wire::Malformed;
use crate::wire::mysql::{HEADER, LOGIN_MAX, header, packet};

/// The next sequence number on each side. A read that is given up loses no byte.
#[derive(Default)]
pub struct Packets {
    pub to_client: u8,
    to_server: u8,
}

impl Packets {
    /// The client has sent a command, and the server has not got it yet.
    pub fn after_command() -> Packets {
        Packets {
            to_client: 1,
            to_server: 0,
        }
    }

    /// Sends a command whose answer is one packet, and returns that answer.
    pub async fn ask(server: &mut Conn, command: &[u8]) -> Result<Vec<u8>, End> {
        let mut packets = Packets::default();
        packets.send_server(server, command).await?;
        packets.read_server(server).await
    }

    pub async fn read_client(&mut self, client: &mut ClientLink) -> Result<Vec<u8>, End> {
        let (len, sequence) = header(client.read(HEADER).await?).expect("the header has come whole");
        if len > LOGIN_MAX || sequence != self.to_client {
            return Err(Malformed("the client does not speak MySQL's protocol").into());
        }
        let payload = client.read(HEADER + len).await?[HEADER..].to_vec();
        client.inbox.consume(HEADER + len);
        advance(&mut self.to_client)?;
        Ok(payload)
    }

    pub async fn read_server(&mut self, server: &mut Conn) -> Result<Vec<u8>, End> {
        let (len, _) = header(read_server(server, HEADER).await?).expect("the header has come whole");
        let payload = read_server(server, HEADER + len).await?[HEADER..].to_vec();
        server.inbox.consume(HEADER + len);
        advance(&mut self.to_server)?;
        Ok(payload)
    }

    pub async fn send_client(&mut self, client: &mut ClientLink, payload: &[u8]) -> Result<(), End> {
        client.send(&packet(advance(&mut self.to_client)?, payload)).await
    }

    pub async fn send_server(&mut self, server: &mut Conn, payload: &[u8]) -> Result<(), End> {
        send_server(server, &packet(advance(&mut self.to_server)?, payload)).await
    }
}

/// Returns the present number. It never wraps, because the server takes a packet with number 0 for a command.
fn advance(sequence: &mut u8) -> Result<u8, Malformed> {
    let next = sequence
        .checked_add(1)
        .ok_or(Malformed("the login has too many packets"))?;
    Ok(std::mem::replace(sequence, next))
}
