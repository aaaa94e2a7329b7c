//! The non-blocking I/O of a Redis session. It writes the state machine's outbox to the server, feeds the server's replies
//! to the machine, and writes the machine's output to the client. No function here waits.

use std::io;
use std::time::Instant;

use super::RedisShell;
use crate::gate::upstream::SendOutcome;
use crate::protocols::redis::session::machine::{ClientPresence, RedisSessionEnd};

impl RedisShell<'_> {
    #[inline]
    pub(super) fn send_requests(&mut self) -> bool {
        let Some(conn) = self
            .server
            .conn
            .as_mut()
            .filter(|_| self.machine.outbox.is_ready())
        else {
            return false;
        };
        let unsent = self.machine.pending.unsent().map(|(flight, _)| &*flight);
        self.machine.context.watch_ownership(unsent);
        let (requests, outbox) = self.machine.unsent(conn.sent());
        let result = conn.send_in_order(requests, outbox);
        if let SendOutcome::Broken(error) = &result {
            tracing::debug!(%error, "no more commands can be sent to the store");
        }
        let moved = !matches!(result, SendOutcome::Blocked);
        let is_sealed = conn.stream().sealed_len() > 0;
        self.machine
            .on_sent(result, conn.sent(), is_sealed, Instant::now());
        moved
    }

    /// Takes the server's replies, as long as the client takes them.
    pub(super) fn take_replies(&mut self) -> Result<bool, RedisSessionEnd> {
        let mut moved = self.settle_replies()?;
        while self.client.takes_replies() && self.read_replies()? {
            self.settle_replies()?;
            moved = true;
        }
        Ok(moved)
    }

    /// Reads from the server. False if nothing has come.
    #[inline]
    pub(super) fn read_replies(&mut self) -> Result<bool, RedisSessionEnd> {
        let Some(conn) = &mut self.server.conn else {
            return Ok(false);
        };
        conn.inbox.take_spare();
        match conn.read() {
            Ok(1..) => self.machine.on_read(Instant::now()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                conn.inbox.release_unless_grown();
                return Ok(false);
            }
            Ok(0) | Err(_) => {
                self.machine.on_server_closed()?;
                self.server.conn = None;
            }
        }
        Ok(true)
    }

    /// Gives the machine the replies that were read.
    #[inline]
    pub(super) fn settle_replies(&mut self) -> Result<bool, RedisSessionEnd> {
        let is_gone = self.machine.input.presence == ClientPresence::Gone;
        let mut give = self.client.reply_sink(self.env.gate, is_gone);
        let Some(conn) = &mut self.server.conn else {
            return Ok(self.machine.give_own_replies(&mut give));
        };
        let taken = self.machine.take_replies(&mut conn.inbox, &mut give);
        conn.inbox.release_unless_grown();
        taken
    }

    /// Writes replies to the client's socket.
    #[inline]
    pub(super) fn give_replies(&mut self) -> Result<bool, RedisSessionEnd> {
        let was_full = !self.client.takes_replies();
        let is_gone = self.machine.input.presence == ClientPresence::Gone;
        let moved = match (!is_gone).then(|| self.client.write()) {
            Some(Ok(moved)) => moved,
            Some(Err(_)) | None => {
                self.client.drop_replies();
                self.machine.on_client_gone(Instant::now())?;
                was_full
            }
        };
        if was_full && self.client.takes_replies() {
            self.machine.on_client_resumed(Instant::now());
        }
        Ok(moved)
    }
}
