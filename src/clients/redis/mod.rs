//! A minimal Redis client for fencegate's own requests. It sends commands and reads whole replies. The caller opens the
//! connection and sets the timeouts.

pub(crate) mod replies;

use std::io;

use crate::base::ByteBuf;
use crate::net::NetStream;
use crate::wire::resp::{ReplyParser, RespError, RespValue, write_command};

/// A connection to a server or a Sentinel. After an error or a cancelled call it must be dropped. Otherwise the next
/// command would get the reply to this one.
pub(crate) struct RedisClientConnection {
    stream: NetStream,
    inbox: ByteBuf,
    reply_bytes_max: usize,
}

/// Why a command has no reply. An error that the server sends is a reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoReplyError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("unexpected end of file")]
    Closed,
    #[error("the answer is too large")]
    TooLarge,
    #[error(transparent)]
    Malformed(#[from] RespError),
}

impl RedisClientConnection {
    pub(crate) fn new(stream: NetStream, reply_bytes_max: usize) -> RedisClientConnection {
        RedisClientConnection {
            stream,
            inbox: ByteBuf::default(),
            reply_bytes_max,
        }
    }

    pub(crate) async fn request(&mut self, words: &[&[u8]]) -> Result<RespValue, NoReplyError> {
        self.send(&[words]).await?;
        self.read_reply().await
    }

    /// Sends all commands in one write, as a pipeline.
    pub(crate) async fn send<W: AsRef<[u8]>>(
        &mut self,
        commands: &[impl AsRef<[W]>],
    ) -> Result<(), NoReplyError> {
        let mut bytes = Vec::new();
        for words in commands {
            write_command(&mut bytes, words.as_ref().iter().map(W::as_ref));
        }
        Ok(self.stream.write_all(&bytes).await?)
    }

    pub(crate) async fn read_reply(&mut self) -> Result<RespValue, NoReplyError> {
        let mut decoder = ReplyDecoder::default();
        loop {
            if let Some(reply) = decoder.take(&mut self.inbox, self.reply_bytes_max)? {
                return Ok(reply);
            }
            if self.stream.read(&mut self.inbox).await? == 0 {
                return Err(NoReplyError::Closed);
            }
        }
    }

    /// Frees the buffer, with any bytes that have come behind the last reply.
    pub(crate) fn discard_input(&mut self) {
        self.inbox = ByteBuf::default();
    }
}

/// Decodes one reply as its bytes come.
#[derive(Default)]
pub(crate) struct ReplyDecoder {
    replies: ReplyParser,
    /// How many bytes of the reply have been parsed.
    read: usize,
}

impl ReplyDecoder {
    /// Removes the reply from `inbox` if it is complete. Otherwise it makes room there for more bytes.
    pub(crate) fn take(
        &mut self,
        inbox: &mut ByteBuf,
        bytes_max: usize,
    ) -> Result<Option<RespValue>, NoReplyError> {
        let (taken, ended) = self.replies.read(&inbox.filled()[self.read..])?;
        self.read += taken;
        if ended {
            let reply = RespValue::read(&inbox.filled()[..self.read]);
            inbox.consume(self.read);
            return Ok(Some(reply?));
        }
        if self.read > bytes_max {
            return Err(NoReplyError::TooLarge);
        }
        inbox.end().reserve(self.read);
        Ok(None)
    }
}

/// The variable from which `redis-cli` takes its password.
pub(crate) const PASSWORD: &str = "REDISCLI_AUTH";

/// The start of the push message that a gate sends, after `FENCE REPORT OUTAGES`, before it disconnects the client in an
/// outage. The refusal follows as an error. It applies to all unanswered commands: the server has run none of them.
pub(crate) const OUTAGE_PUSH: &str = ">2\r\n$16\r\nfencegate-outage\r\n";
