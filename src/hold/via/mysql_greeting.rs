//! Opens a connection from `hold` to a MySQL gate, up to the server's greeting.
//!
//! It also sends the query by which `hold` asks the gate what it would do with a write. That query is a special login,
//! and the gate answers it in an error packet; see `wire/mysql/report_query.rs`.

use std::io;

use tokio::time::timeout;

use super::opening::{PER_HOST_TIMEOUT, RelaySocket};
use crate::endpoint::{Endpoint, EndpointHost};
use crate::net::NetStream;
use crate::wire::conversation::SqlConversation;
use crate::wire::mysql::{
    ERR, HEADER, LoginPacket, MysqlConversation, MysqlGreeting, OK, REPORT_QUERY_START, header, packet,
    rest_of_report_query,
};
use crate::wire::report::QUESTION_ATTRIBUTE;

/// Connects to the first gate that sends a greeting. The last gate is returned even if it sends an error.
pub(super) async fn connect<'p, F: Future<Output = io::Result<NetStream>>>(
    places: &'p [EndpointHost],
    open: impl Fn(&'p EndpointHost) -> F,
) -> io::Result<(RelaySocket, &'p EndpointHost)> {
    let (last, others) = places.split_last().expect("a URL has a host");
    for place in others {
        let greeted = async {
            let mut gate = RelaySocket::new(open(place).await.ok()?);
            (gate.peek(HEADER + 1).await.ok()?[HEADER] != ERR).then_some(gate)
        };
        if let Ok(Some(gate)) = timeout(PER_HOST_TIMEOUT, greeted).await {
            return Ok((gate, place));
        }
    }
    let mut gate = RelaySocket::new(open(last).await?);
    gate.peek(HEADER + 1).await?;
    Ok((gate, last))
}

/// The payload of the next packet.
pub(super) async fn read(from: &mut RelaySocket) -> io::Result<Vec<u8>> {
    let (len, _) = header(from.peek(HEADER).await?).expect("the header has come whole");
    Ok(from.take(HEADER + len).await?.split_off(HEADER))
}

/// Sends the query, and returns the text of the login's error. The text is empty if a real server has let `user` in.
pub(super) async fn query_gate(
    gate: &Endpoint,
    (user, database): (&str, &str),
    query: &str,
) -> io::Result<String> {
    let (mut socket, place) = connect(&gate.hosts, open).await?;
    let first = read(&mut socket).await?;
    if first.first() == Some(&ERR) {
        return Ok(text_of(&first));
    }
    let greeting = MysqlGreeting::parse(&first).map_err(io::Error::other)?;
    let mut login = LoginPacket::for_report_query(user, &greeting).map_err(io::Error::other)?;
    login.set_default_database(database.as_bytes());
    login.set_attribute(QUESTION_ATTRIBUTE, query);
    if place.uses_tls(greeting.offers_tls())? {
        socket.send(&rest_of_report_query(login.tls_request())).await?;
        socket = RelaySocket::new(place.start_tls(socket.stream).await?);
        socket.send(&packet(2, &login.to_payload(true))).await?;
    } else {
        socket
            .send(&rest_of_report_query(login.to_payload(false)))
            .await?;
    }
    end_login(socket).await
}

/// Connects and sends the first byte of the query at once, before the greeting.
async fn open(place: &EndpointHost) -> io::Result<NetStream> {
    place.connect_with(&[REPORT_QUERY_START]).await
}

/// Reads to the end of the login. Only a real server asks for a password, and it gets an empty one.
async fn end_login(mut socket: RelaySocket) -> io::Result<String> {
    loop {
        let sequence = socket.peek(HEADER).await?[HEADER - 1];
        let response = read(&mut socket).await?;
        match response.first() {
            Some(&ERR) => return Ok(text_of(&response)),
            Some(&OK) => return socket.send(MysqlConversation::QUIT).await.map(|()| String::new()),
            _ => socket.send(&packet(sequence.wrapping_add(1), &[])).await?,
        }
    }
}

/// The message of an error packet. It follows the error number, and after the greeting also `#` and an SQLSTATE.
fn text_of(error: &[u8]) -> String {
    let text = match error {
        [_, _, _, b'#', _, _, _, _, _, text @ ..] | [_, _, _, text @ ..] => text,
        _ => &[],
    };
    String::from_utf8_lossy(text).into_owned()
}
