//! The two connections of a PostgreSQL or MySQL session, one to the client and one to the server, with the simple reads and
//! writes that a login needs. [`SqlSessionEnd`] says why a session ends.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::timeout;

use crate::base::{ByteBuf, Reason};
use crate::gate::admission::Refusal;
use crate::gate::upstream::UpstreamConn;
use crate::marks::keeper::Flight;
use crate::net::{DeadlineTimer, NetStream, linger};
use crate::observe::CutReason;
use crate::wire::MalformedError;
use crate::wire::conversation::SqlConversation;

/// The connections of a session whose login has ended.
#[derive(Debug)]
pub struct ClientServerLink<C> {
    /// To the client.
    pub(crate) client: SqlClientConn,
    /// To the server.
    pub(crate) server: UpstreamConn,
    /// The state of the wire protocol, after the messages that have passed between them.
    pub(crate) conversation: C,
}

/// Why a session ends.
#[derive(Debug)]
pub enum SqlSessionEnd {
    /// The gate ends it, and tells the client why.
    Refused(Box<Refusal>),
    /// The client has left, or the server has told it why the session ends.
    Over,
}

impl SqlSessionEnd {
    /// The gate ends the session for this reason.
    pub(crate) fn new(reason: Reason, detail: impl Into<String>) -> SqlSessionEnd {
        Refusal::new(reason, detail).into()
    }

    /// The connection to the server failed while nothing was in flight.
    pub(crate) fn unreachable(why: impl Display) -> SqlSessionEnd {
        SqlSessionEnd::new(
            Reason::UpstreamUnreachable,
            format!("the connection to the server failed: {why}"),
        )
    }
}

impl From<Refusal> for SqlSessionEnd {
    fn from(refusal: Refusal) -> SqlSessionEnd {
        SqlSessionEnd::Refused(Box::new(refusal))
    }
}

impl From<MalformedError> for SqlSessionEnd {
    fn from(malformed: MalformedError) -> SqlSessionEnd {
        SqlSessionEnd::new(Reason::BadRequest, malformed.0)
    }
}

/// The connection to a client.
#[derive(Debug)]
pub struct SqlClientConn {
    /// The connection.
    pub(crate) stream: NetStream,
    /// Bytes that have come and were not handled yet.
    pub(crate) inbox: ByteBuf,
}

impl SqlClientConn {
    /// The client's next `len` bytes. They stay in the inbox. It reads no further, because the bytes behind
    /// them may belong to TLS. If the caller gives up the wait, no byte is lost.
    ///
    /// # Errors
    /// The client has left.
    pub(crate) async fn read(&mut self, len: usize) -> Result<&[u8], SqlSessionEnd> {
        self.inbox.take_spare();
        self.stream
            .fill(&mut self.inbox, len)
            .await
            .map_err(|_| SqlSessionEnd::Over)
    }

    /// Sends a message of the gate or of the login.
    ///
    /// # Errors
    /// The client has left, or doesn't read.
    pub(crate) async fn send(&mut self, bytes: &[u8]) -> Result<(), SqlSessionEnd> {
        let Ok(sent) = timeout(SEND_MAX, self.stream.write_all(bytes)).await else {
            // Nothing may follow a part of a message, so the refusal only reaches the log.
            let _has_left = self.stream.end_writes();
            return Err(SqlSessionEnd::new(
                Reason::BadRequest,
                CutReason::MessageUnread.to_string(),
            ));
        };
        sent.map_err(|_| SqlSessionEnd::Over)
    }

    /// Ends a login. On success it links the client to the server. Otherwise it closes the client's connection, and
    /// `refuse` encodes the last message for a refusal.
    pub(super) async fn end_login<D, C>(
        self,
        opened: Result<(D, UpstreamConn, C), SqlSessionEnd>,
        refuse: impl FnOnce(&Refusal) -> Vec<u8>,
    ) -> Option<(D, ClientServerLink<C>)> {
        match opened {
            Ok((dialect, server, conversation)) => {
                let link = ClientServerLink {
                    client: self,
                    server,
                    conversation,
                };
                return Some((dialect, link));
            }
            Err(SqlSessionEnd::Refused(refusal)) => self.close(&refuse(&refusal)).await,
            Err(SqlSessionEnd::Over) => self.close(&[]).await,
        }
        None
    }

    /// Sends a last message, and closes the connection so that the client can read it.
    pub(crate) async fn close(mut self, last: &[u8]) {
        if self.send(last).await.is_ok() {
            linger::close(self.stream, &mut DeadlineTimer::default()).await;
        }
    }
}

/// Takes the response to a statement of the gate out of the server's inbox, if one is due and has come.
#[inline]
pub(super) fn drop_own_response(
    server: &mut UpstreamConn,
    conversation: &mut impl SqlConversation,
) -> Result<(), MalformedError> {
    let len = conversation.receive_own(server.inbox.filled())?;
    if len > 0 {
        server.inbox.consume(len);
    }
    Ok(())
}

/// Puts bytes in front of those in a buffer.
pub(crate) fn prepend_bytes(buffer: &mut ByteBuf, bytes: &[u8]) {
    let all = [bytes, buffer.filled()].concat();
    buffer.clear();
    buffer.end().extend_from_slice(&all);
}

/// The server's next `len` bytes. They stay in the inbox. If the caller gives up the wait, no byte is lost.
///
/// # Errors
/// The connection broke.
pub(crate) async fn read_server(server: &mut UpstreamConn, len: usize) -> Result<&[u8], SqlSessionEnd> {
    if len > MESSAGE_MAX {
        return Err(SqlSessionEnd::unreachable("it speaks another protocol"));
    }
    server.inbox.take_spare();
    while server.inbox.len() < len {
        server.read_more().await.map_err(SqlSessionEnd::unreachable)?;
    }
    Ok(&server.inbox.filled()[..len])
}

/// Sends a message to the server without a check of any token. The message must not be able to change data.
///
/// # Errors
/// The connection broke.
pub(crate) async fn send_server(server: &mut UpstreamConn, message: &[u8]) -> Result<(), SqlSessionEnd> {
    let mut outbox = ByteBuf::default();
    outbox.end().extend_from_slice(message);
    server
        .send_whole(&mut Flight::unfenced(), &mut outbox)
        .await
        .map_err(SqlSessionEnd::unreachable)
}

const SEND_MAX: Duration = Duration::from_secs(10);
/// The longest message of the server that the gate reads whole.
const MESSAGE_MAX: usize = 256 * 1024;
