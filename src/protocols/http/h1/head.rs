//! Waits for the head (request line and headers) of the next request on an HTTP/1.1 client connection. `idle_timeout`
//! and `header_timeout` bound the wait, and an idle connection holds no buffers.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::Instant;

use super::super::gate_response::HttpRefusal;
use super::Http1Connection;
use crate::net::SlowReader;
use crate::protocols::http::HttpLimits;
use crate::wire::http1::find_head_end;

/// The result of the wait.
pub(super) enum NextHead {
    /// The inbox begins with a head of this length.
    Complete(usize),
    /// The connection ends without another request.
    Ended,
    Refused(Box<HttpRefusal>),
    SpeaksHttp2,
}

/// An HTTP/2 client begins with these bytes, which look like a head on purpose (RFC 9113, 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\n";

/// The most bytes of one read. A longer read would copy the start of a large body, which splice(2) can move instead.
const READ_MAX: usize = 16 * 1024;

impl Http1Connection<'_> {
    /// Waits for a whole head in the inbox. `is_first` says that nothing has come on this connection before.
    pub(super) async fn next_head(&mut self, mut is_first: bool) -> NextHead {
        let HttpLimits {
            header_timeout,
            idle_timeout,
            max_header_bytes,
            ..
        } = self.serving.gate.settings.keys.limits;
        // The clock is read only if the connection has to wait.
        let mut since = None;
        let mut begun = None;
        let mut searched = 0;
        loop {
            if self.side.inbox.filled() == b"\r\n" {
                // Some old clients send an empty line after a body. That line is not the start of a head.
                self.side.inbox.clear();
                begun = None;
                searched = 0;
                is_first = false;
            }
            let inbox = self.side.inbox.filled();
            match find_head_end(inbox, searched) {
                Some(end) if is_first && inbox[..end] == *HTTP2_PREFACE => return NextHead::SpeaksHttp2,
                end if end.unwrap_or(inbox.len()) > max_header_bytes => {
                    return NextHead::Refused(Box::new(HttpRefusal::too_large()));
                }
                Some(end) => return NextHead::Complete(end),
                None => searched = inbox.len(),
            }
            let now = Instant::now();
            let idle_until = *since.get_or_insert(now) + idle_timeout;
            if inbox.is_empty() {
                if !self.wait_while_idle(idle_until).await {
                    return NextHead::Ended;
                }
            } else if !self.readable(*begun.get_or_insert(now) + header_timeout).await {
                let detail = "the head did not come within header_timeout";
                return NextHead::Refused(Box::new(HttpRefusal::bad_request(408, detail)));
            }
            self.side.inbox.take_spare();
            match self.side.stream.try_read(&mut self.side.inbox, READ_MAX) {
                Ok(1..) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) | Err(_) => return NextHead::Ended,
            }
        }
    }

    /// Waits for the first byte of a request, without buffers. A shutdown may end the task meanwhile. False if
    /// the connection has to end.
    async fn wait_while_idle(&mut self, deadline: Instant) -> bool {
        for buf in [&mut self.side.inbox, &mut self.space.outbox, &mut self.side.reply] {
            buf.release();
        }
        self.side.stream.set_idle(true);
        self.idle.set_idle();
        // Check for a shutdown after `set_idle`. A shutdown that began earlier has not seen this connection as idle.
        if self.serving.gate.phase.is_closed() {
            return false;
        }
        // The end of the last response may still be on its way.
        let mut reader = SlowReader::default();
        let ready = loop {
            let ready = self.readable(reader.deadline(deadline)).await;
            let timeout = self.serving.gate.settings.keys.limits.idle_timeout;
            if ready || !reader.client_still_reads(self.side.stream.tcp_info(), timeout) {
                break ready;
            }
        };
        if !self.idle.begin_request() {
            return false;
        }
        self.side.stream.set_idle(false);
        ready
    }

    async fn readable(&mut self, deadline: Instant) -> bool {
        let stream = &self.side.stream;
        let alarm = &mut self.space.alarm;
        poll_fn(|cx| match stream.poll_read_ready(cx) {
            Poll::Ready(()) => Poll::Ready(true),
            Poll::Pending => alarm.poll(cx, deadline).map(|()| false),
        })
        .await
    }
}
