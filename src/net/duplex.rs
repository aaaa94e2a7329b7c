//! Adapts a [`NetStream`] to tokio's `AsyncRead` and `AsyncWrite`, for libraries such as hyper.
//!
//! It must not carry clients' requests to a backend. Written bytes may wait here for the next flush, so the gate
//! could not tell when the last byte of a write leaves, after which the write may take effect.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{NetStream, StreamTransport, TcpInfo};
use crate::base::ByteBuf;

/// A stream, and bytes that were read from it before.
#[derive(Debug)]
pub(crate) struct AsyncIoAdapter {
    stream: NetStream,
    inbox: ByteBuf,
}

impl AsyncIoAdapter {
    /// The reader gets the bytes in `inbox` first.
    #[must_use]
    pub(crate) fn new(stream: NetStream, inbox: ByteBuf) -> AsyncIoAdapter {
        AsyncIoAdapter { stream, inbox }
    }

    /// See [`NetStream::tcp_info`].
    pub(crate) fn tcp_info(&self) -> Option<TcpInfo> {
        self.stream.tcp_info()
    }

    /// Returns the stream. Buffered bytes that the reader has not taken are discarded.
    #[must_use]
    pub(crate) fn into_stream(self) -> NetStream {
        self.stream
    }
}

impl AsyncRead for AsyncIoAdapter {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let AsyncIoAdapter { stream, inbox } = self.get_mut();
        loop {
            if !inbox.is_empty() {
                let taken = inbox.len().min(out.remaining());
                out.put_slice(&inbox.filled()[..taken]);
                inbox.consume(taken);
                return Poll::Ready(Ok(()));
            }
            if let StreamTransport::Tcp(socket) = &mut stream.io {
                // Plain TCP reads straight into the caller's buffer, without a copy.
                return Pin::new(socket).poll_read(cx, out);
            }
            inbox.take_spare();
            match stream.try_read(inbox, usize::MAX) {
                Ok(0) => return Poll::Ready(Ok(())),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // An idle connection needs no buffer.
                    inbox.release();
                    ready!(stream.poll_read_ready(cx));
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

impl AsyncWrite for AsyncIoAdapter {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let stream = &mut self.get_mut().stream;
        loop {
            let wrote = match &mut stream.io {
                StreamTransport::Tls(session) => session.try_buffer(bytes),
                StreamTransport::Tcp(_) | StreamTransport::Unix(_) => stream.try_write(bytes),
            };
            match wrote {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(stream.poll_write_ready(cx));
                }
                wrote => return Poll::Ready(wrote.map_err(|error| stream.cause_of(error))),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().stream.io {
            StreamTransport::Tls(session) => session.poll_flush(cx).map_err(|error| session.cause_of(error)),
            StreamTransport::Tcp(_) | StreamTransport::Unix(_) => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Poll::Ready(match self.get_mut().stream.end_writes() {
            // The peer has closed the connection first.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
            ended => ended,
        })
    }
}
