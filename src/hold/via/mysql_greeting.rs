//! The start of a connection to a gate of MySQL, and a question that needs no more than that: see `wire/mysql/question.rs`.

use std::io;

use tokio::time::timeout;

use super::opening::{HOST_MAX, Link};
use crate::endpoint::{Endpoint, Place};
use crate::net::Stream;
use crate::wire::conversation::Conversation;
use crate::wire::mysql::{
    ERR, Greeting, HEADER, LoginPacket, MysqlConversation, OK, QUESTION_START, header, packet,
    rest_of_question,
};
use crate::wire::report::QUESTION_ATTRIBUTE;

/// Connects to the first gate that greets. The last one may also send an error.
pub(super) async fn connect<'p, F: Future<Output = io::Result<Stream>>>(
    places: &'p [Place],
    open: impl Fn(&'p Place) -> F,
) -> io::Result<(Link, &'p Place)> {
    let (last, others) = places.split_last().expect("a URL has a host");
    for place in others {
        let greeted = async {
            let mut gate = Link::new(open(place).await.ok()?);
            (gate.peek(HEADER + 1).await.ok()?[HEADER] != ERR).then_some(gate)
        };
        if let Ok(Some(gate)) = timeout(HOST_MAX, greeted).await {
            return Ok((gate, place));
        }
    }
    let mut gate = Link::new(open(last).await?);
    gate.peek(HEADER + 1).await?;
    Ok((gate, last))
}

/// The payload of the next packet.
pub(super) async fn read(from: &mut Link) -> io::Result<Vec<u8>> {
    let (len, _) = header(from.peek(HEADER).await?).expect("the header has come whole");
    Ok(from.take(HEADER + len).await?.split_off(HEADER))
}

/// Returns the text of the login's error. It is empty if a server has let `user` in.
pub(super) async fn ask(
    gate: &Endpoint,
    (user, database): (&str, &str),
    question: &str,
) -> io::Result<String> {
    let (mut link, place) = connect(&gate.places, open).await?;
    let first = read(&mut link).await?;
    if first.first() == Some(&ERR) {
        return Ok(text_of(&first));
    }
    let greeting = Greeting::parse(&first).map_err(io::Error::other)?;
    let mut login = LoginPacket::for_question(user, &greeting).map_err(io::Error::other)?;
    login.set_default_database(database.as_bytes());
    login.set_attribute(QUESTION_ATTRIBUTE, question);
    if place.uses_tls(greeting.offers_tls())? {
        link.send(&rest_of_question(login.tls_request())).await?;
        link = Link::new(place.start_tls(link.stream).await?);
        link.send(&packet(2, &login.to_payload(true))).await?;
    } else {
        link.send(&rest_of_question(login.to_payload(false))).await?;
    }
    end_login(link).await
}

async fn open(place: &Place) -> io::Result<Stream> {
    place.connect_with(&[QUESTION_START]).await
}

/// Only a server asks for a password. It gets an empty one.
async fn end_login(mut link: Link) -> io::Result<String> {
    loop {
        let sequence = link.peek(HEADER).await?[HEADER - 1];
        let answer = read(&mut link).await?;
        match answer.first() {
            Some(&ERR) => return Ok(text_of(&answer)),
            Some(&OK) => return link.send(MysqlConversation::QUIT).await.map(|()| String::new()),
            _ => link.send(&packet(sequence.wrapping_add(1), &[])).await?,
        }
    }
}

/// An error has a number, and after the greeting also `#` and an SQLSTATE.
fn text_of(error: &[u8]) -> String {
    let text = match error {
        [_, _, _, b'#', _, _, _, _, _, text @ ..] | [_, _, _, text @ ..] => text,
        _ => &[],
    };
    String::from_utf8_lossy(text).into_owned()
}
