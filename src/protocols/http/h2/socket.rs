//! Wraps a client's socket for the h2 crate. It coalesces the crate's writes, so that the frames of many streams leave
//! in one system call. It also passes all bytes that the crate reads to [`FrameScanner`], which scans the frames.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frame_scanner::FrameScanner;
use crate::base::ByteBuf;
use crate::net::{AsyncIoAdapter, TcpInfo};

/// At this size the collected bytes are sent without waiting for [`CoalescingSocket::poll_send`].
const COLLECTED_MAX: usize = 64 * 1024;

/// A socket that the h2 crate and the connection's task share.
#[derive(Clone, Debug)]
pub(crate) struct CoalescingSocket(Arc<Mutex<CoalescingState>>);

/// A socket as its streams see it. They may outlive it, and must not keep it open.
#[derive(Debug, Default)]
pub(crate) struct WeakSocket(Weak<Mutex<CoalescingState>>);

#[derive(Debug)]
struct CoalescingState {
    io: AsyncIoAdapter,
    scanner: FrameScanner,
    out: ByteBuf,
}

impl CoalescingSocket {
    pub(crate) fn new(io: AsyncIoAdapter, scanner: FrameScanner) -> CoalescingSocket {
        let out = ByteBuf::default();
        CoalescingSocket(Arc::new(Mutex::new(CoalescingState { io, scanner, out })))
    }

    pub(crate) fn downgrade(&self) -> WeakSocket {
        WeakSocket(Arc::downgrade(&self.0))
    }

    /// Sends the collected bytes. Pending if the client doesn't take all of them now.
    pub(crate) fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().poll_send(cx)
    }

    /// See [`FrameScanner::had_fragment`].
    pub(crate) fn had_fragment(&self, stream: u32) -> bool {
        self.0.lock().scanner.had_fragment(stream)
    }

    /// See [`FrameScanner::since`].
    pub(crate) fn head_since(&self) -> Option<Instant> {
        self.0.lock().scanner.since()
    }
}

impl WeakSocket {
    pub(crate) fn tcp_info(&self) -> Option<TcpInfo> {
        self.0.upgrade()?.lock().io.tcp_info()
    }
}

impl CoalescingState {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.out.is_empty() {
            let taken = ready!(Pin::new(&mut self.io).poll_write(cx, self.out.filled()))?;
            self.out.consume(taken);
        }
        // An idle connection holds no buffer.
        self.out.release();
        Pin::new(&mut self.io).poll_flush(cx)
    }
}

impl AsyncRead for CoalescingSocket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let CoalescingState { io, scanner, .. } = &mut *self.0.lock();
        let before = out.filled().len();
        ready!(Pin::new(io).poll_read(cx, out))?;
        Poll::Ready(scanner.scan(&out.filled()[before..]))
    }
}

impl AsyncWrite for CoalescingSocket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.lock();
        if state.out.len() >= COLLECTED_MAX {
            ready!(state.poll_send(cx))?;
        }
        state.out.take_spare();
        let before = state.out.len();
        let out = state.out.end();
        pieces.iter().for_each(|piece| out.extend_from_slice(piece));
        Poll::Ready(Ok(state.out.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The crate flushes after each large frame. `CoalescingSocket::poll_send` sends several of them together.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.poll_send(cx))?;
        Pin::new(&mut state.io).poll_shutdown(cx)
    }
}
