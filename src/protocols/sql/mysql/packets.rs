//! Reads and writes whole MySQL packets during a login. Each packet has a sequence number. The client's side and the
//! server's side are counted separately, because a request for TLS adds a packet, and only one side may have sent one.

use crate::gate::upstream::UpstreamConn;
use crate::protocols::sql::{SqlClientConn, SqlSessionEnd, read_server, send_server};
use crate::wire::MalformedError;
use crate::wire::mysql::{HEADER, LOGIN_MAX, header, packet};

/// The next sequence number on each side. A read that is given up loses no byte.
#[derive(Default)]
pub(crate) struct PacketSequence {
    pub(crate) to_client: u8,
    to_server: u8,
}

impl PacketSequence {
    /// The client has sent a command, and the server has not got it yet.
    pub(crate) fn after_command() -> PacketSequence {
        PacketSequence {
            to_client: 1,
            to_server: 0,
        }
    }

    /// Sends a command whose response is one packet, and returns that packet.
    pub(crate) async fn round_trip(
        server: &mut UpstreamConn,
        command: &[u8],
    ) -> Result<Vec<u8>, SqlSessionEnd> {
        let mut packets = PacketSequence::default();
        packets.send_server(server, command).await?;
        packets.read_server(server).await
    }

    pub(crate) async fn read_client(&mut self, client: &mut SqlClientConn) -> Result<Vec<u8>, SqlSessionEnd> {
        let (len, sequence) = header(client.read(HEADER).await?).expect("the header has come whole");
        if len > LOGIN_MAX || sequence != self.to_client {
            return Err(MalformedError("the client does not speak MySQL's protocol").into());
        }
        let payload = client.read(HEADER + len).await?[HEADER..].to_vec();
        client.inbox.consume(HEADER + len);
        advance(&mut self.to_client)?;
        Ok(payload)
    }

    pub(crate) async fn read_server(&mut self, server: &mut UpstreamConn) -> Result<Vec<u8>, SqlSessionEnd> {
        let (len, _) = header(read_server(server, HEADER).await?).expect("the header has come whole");
        let payload = read_server(server, HEADER + len).await?[HEADER..].to_vec();
        server.inbox.consume(HEADER + len);
        advance(&mut self.to_server)?;
        Ok(payload)
    }

    pub(crate) async fn send_client(
        &mut self,
        client: &mut SqlClientConn,
        payload: &[u8],
    ) -> Result<(), SqlSessionEnd> {
        client.send(&packet(advance(&mut self.to_client)?, payload)).await
    }

    pub(crate) async fn send_server(
        &mut self,
        server: &mut UpstreamConn,
        payload: &[u8],
    ) -> Result<(), SqlSessionEnd> {
        send_server(server, &packet(advance(&mut self.to_server)?, payload)).await
    }
}

/// Returns the present number. It never wraps, because the server takes a packet with number 0 for a command.
fn advance(sequence: &mut u8) -> Result<u8, MalformedError> {
    let next = sequence
        .checked_add(1)
        .ok_or(MalformedError("the login has too many packets"))?;
    Ok(std::mem::replace(sequence, next))
}
