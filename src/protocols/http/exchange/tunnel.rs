//! Relays an upgraded HTTP connection, such as a WebSocket, in both directions until both sides have ended. No token is
//! checked on it. A request comes here only on a listener with `upgrades: pass` or `mode: observe`, and after the
//! backend's own 101.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};
use std::time::Instant;

use super::super::settings::UpgradePolicy;
use super::super::side::{AfterRequest, ClientSide, UpgradedConnection};
use super::{CompletedExchange, ExchangeError, HttpExchange};
use crate::base::ByteBuf;
use crate::gate::upstream::{SendOutcome, UpstreamConn};
use crate::marks::keeper::Flight;
use crate::observe::CutReason;

impl<'k, S: ClientSide> HttpExchange<'_, 'k, S> {
    /// Runs the tunnel to its end. The 101 has answered the request, so new lock holders no longer wait for it.
    pub(super) async fn tunnel(&mut self) -> Result<CompletedExchange, ExchangeError<'k>> {
        self.watch = None;
        if let Some(flight) = self.flight.take() {
            flight.settle();
        }
        let (Some(mut conn), Some(client)) = (self.conn.take(), self.side.upgraded()) else {
            return Err(ExchangeError::Reset);
        };
        // Bytes that came right behind the two heads go first.
        std::mem::swap(client.inbox, self.outbox);
        client.reply.end().extend_from_slice(conn.inbox.filled());
        conn.inbox.clear();
        let mut tunnel = UpgradeTunnel {
            client,
            outbox: self.outbox,
            conn,
            client_ended: false,
            backend_ended: false,
        };
        let idle_timeout = self.gate.settings.keys.limits.idle_timeout;
        let mut deadline = Instant::now() + idle_timeout;
        while !tunnel.client_ended || !tunnel.backend_ended {
            if !self.gate.holds_across_reloads(|settings| {
                settings.keys.upgrades == UpgradePolicy::Pass || settings.only_observes()
            }) {
                return Err(ExchangeError::Reset);
            }
            if tunnel.relay().map_err(|_| ExchangeError::Reset)? {
                deadline = Instant::now() + idle_timeout;
                // A fast tunnel never waits, so nothing else would let other tasks run.
                tokio::task::yield_now().await;
                continue;
            }
            let extended = self
                .client_reader
                .deadline(self.backend_reader.deadline(deadline));
            let ready = poll_fn(|cx| match tunnel.poll_ready(cx) {
                Poll::Ready(()) => Poll::Ready(true),
                Poll::Pending => self.alarm.poll(cx, extended).map(|()| false),
            });
            if !ready.await
                && !self
                    .client_reader
                    .client_still_reads(tunnel.client.stream.tcp_info(), idle_timeout)
                && !self
                    .backend_reader
                    .store_still_reads(tunnel.conn.stream().tcp_info(), idle_timeout)
            {
                self.cut_reason = Some(CutReason::Idle);
                return Err(ExchangeError::Reset);
            }
        }
        tunnel.conn.close();
        let next = AfterRequest::Close;
        Ok(CompletedExchange {
            next,
            dedicated_conn: None,
        })
    }
}

/// Both connections. Each buffer is emptied before more is read into it.
struct UpgradeTunnel<'a> {
    client: UpgradedConnection<'a>,
    outbox: &'a mut ByteBuf,
    conn: UpstreamConn,
    /// The client has ended its side, and the backend knows.
    client_ended: bool,
    /// The backend has ended its side, and the client knows.
    backend_ended: bool,
}

impl UpgradeTunnel<'_> {
    /// Moves bytes in both directions. False if nothing could be moved.
    fn relay(&mut self) -> io::Result<bool> {
        let UpgradedConnection { stream, reply, .. } = &mut self.client;
        let mut moved = false;
        if !self.client_ended
            && self.outbox.is_empty()
            && let Some(read) = unless_blocked(stream.try_read(self.outbox, usize::MAX))?
        {
            moved = true;
            if read == 0 {
                self.client_ended = true;
                self.conn.end_writes()?;
            }
        }
        if !self.outbox.is_empty() {
            match self.conn.send(&mut Flight::unfenced(), self.outbox, false, false) {
                SendOutcome::All | SendOutcome::Part => moved = true,
                SendOutcome::Blocked => {}
                SendOutcome::Broken(error) => return Err(error),
                SendOutcome::Cut(_) => return Err(io::ErrorKind::ConnectionAborted.into()),
            }
        }
        if !self.backend_ended
            && reply.is_empty()
            && let Some(read) = unless_blocked(self.conn.read_into(reply, usize::MAX))?
        {
            moved = true;
            if read == 0 {
                self.backend_ended = true;
                stream.end_writes()?;
            }
        }
        if !reply.is_empty()
            && let Some(taken) = unless_blocked(stream.try_write(reply.filled()))?
        {
            reply.consume(taken);
            moved = true;
        }
        Ok(moved)
    }

    fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        let client = &*self.client.stream;
        let backend = self.conn.stream();
        let mut ready = match self.outbox.is_empty() {
            true => !self.client_ended && client.poll_read_ready(cx).is_ready(),
            false => backend.poll_write_ready(cx).is_ready(),
        };
        ready |= match self.client.reply.is_empty() {
            true => !self.backend_ended && backend.poll_read_ready(cx).is_ready(),
            false => client.poll_write_ready(cx).is_ready(),
        };
        if ready { Poll::Ready(()) } else { Poll::Pending }
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        result => result.map(Some),
    }
}
