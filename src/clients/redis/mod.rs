//! The client for Redis: sends commands, and reads whole replies. The caller connects, and limits the time.

pub(crate) mod replies;

use std::io;

use crate::base::Buf;
use crate::net::Stream;
use crate::wire::resp::{ProtocolError, Replies, Value, write_command};

/// A connection to a server or a Sentinel. After an error or a cancelled call it must be dropped. Otherwise the next
/// command would get the reply to this one.
pub(crate) struct Connection {
    stream: Stream,
    inbox: Buf,
    reply_bytes_max: usize,
}

/// Why a command has no reply. An error that the server sends is a reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoReply {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("unexpected end of file")]
    Closed,
    #[error("the answer is too large")]
    TooLarge,
    #[error(transparent)]
    Malformed(#[from] ProtocolError),
}

impl Connection {
    pub(crate) fn new(stream: Stream, reply_bytes_max: usize) -> Connection {
        Connection {
            stream,
            inbox: Buf::default(),
            reply_bytes_max,
        }
    }

    pub(crate) async fn ask(&mut self, words: &[&[u8]]) -> Result<Value, NoReply> {
        self.send(&[words]).await?;
        self.reply().await
    }

    /// Sends all commands in one piece.
    pub(crate) async fn send<W: AsRef<[u8]>>(&mut self, commands: &[impl AsRef<[W]>]) -> Result<(), NoReply> {
        let mut bytes = Vec::new();
        for words in commands {
            write_command(&mut bytes, words.as_ref().iter().map(W::as_ref));
        }
        Ok(self.stream.write_all(&bytes).await?)
    }

    pub(crate) async fn reply(&mut self) -> Result<Value, NoReply> {
        let mut decoder = Decoder::default();
        loop {
            if let Some(reply) = decoder.take(&mut self.inbox, self.reply_bytes_max)? {
                return Ok(reply);
            }
            if self.stream.read(&mut self.inbox).await? == 0 {
                return Err(NoReply::Closed);
            }
        }
    }

    /// Frees the buffer, with any bytes that have come behind the last reply.
    pub(crate) fn discard_input(&mut self) {
        self.inbox = Buf::default();
    }
}

/// Decodes one reply as its bytes come.
#[derive(Default)]
pub(crate) struct Decoder {
    replies: Replies,
    read: usize,
}

impl Decoder {
    /// Takes the reply out of `inbox` if it is whole. Otherwise it makes room there for more.
    pub(crate) fn take(&mut self, inbox: &mut Buf, bytes_max: usize) -> Result<Option<Value>, NoReply> {
        let (taken, ended) = self.replies.read(&inbox.filled()[self.read..])?;
        self.read += taken;
        if ended {
            let reply = Value::read(&inbox.filled()[..self.read]);
            inbox.consume(self.read);
            return Ok(Some(reply?));
        }
        if self.read > bytes_max {
            return Err(NoReply::TooLarge);
        }
        inbox.end().reserve(self.read);
        Ok(None)
    }
}

/// The variable from which `redis-cli` takes its password.
pub(crate) const PASSWORD: &str = "REDISCLI_AUTH";

/// After `FENCE REPORT OUTAGES`, a gate sends this push before it disconnects the client in an outage. The refusal follows
/// as an error. It stands for all commands that have no reply: the server has run none of them.
pub(crate) const OUTAGE_PUSH: &str = ">2\r\n$16\r\nfencegate-outage\r\n";
