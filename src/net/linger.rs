//! The lingering close of a client connection. A plain close with unread input would reset the connection, and the
//! client could lose its last response. So this shuts down our side, discards the client's input for a while, and
//! then closes.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::{Duration, Instant};

use super::{DeadlineTimer, NetStream};
use crate::base::buf::BUF_MAX;

/// How long a client may go on sending.
const LINGER_MAX: Duration = Duration::from_secs(30);
/// How long the client may pause between its bytes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Closes the connection once the client has ended its side too, or after 30 s.
pub(crate) async fn close(stream: NetStream, alarm: &mut DeadlineTimer) {
    close_within(stream, alarm, LINGER_MAX).await;
}

/// Like [`close`], but waits no longer than `total`.
pub(crate) async fn close_within(mut stream: NetStream, alarm: &mut DeadlineTimer, total: Duration) {
    if stream.end_writes().is_err() {
        return;
    }
    let end = Instant::now() + total;
    let mut waste = Vec::with_capacity(BUF_MAX / 8);
    loop {
        let deadline = end.min(Instant::now() + IDLE_TIMEOUT);
        let ready = poll_fn(|cx| match stream.poll_discard_ready(cx) {
            Poll::Ready(()) => Poll::Ready(true),
            Poll::Pending => alarm.poll(cx, deadline).map(|()| false),
        });
        if !ready.await {
            return;
        }
        match stream.try_discard(&mut waste) {
            Ok(1..) if Instant::now() < end => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(_) | Err(_) => return,
        }
    }
}
