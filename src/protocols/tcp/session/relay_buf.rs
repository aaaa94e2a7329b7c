//! The buffer for one direction of a raw TCP session: bytes that were read from one side, and not yet written to the other.
//! For a long stream between sockets without TLS, a kernel pipe replaces the buffer, so that the bytes are not copied.

use std::io;

use crate::base::ByteBuf;
use crate::gate::upstream::{SendOutcome, UpstreamConn};
use crate::marks::keeper::Flight;
use crate::net::{NetStream, SplicePipe};

/// One direction's bytes.
#[derive(Debug, Default)]
pub(crate) struct RelayBuf {
    buf: ByteBuf,
    /// While there is a pipe, `buf` is empty.
    pipe: Option<SplicePipe>,
    /// The system has refused a pipe.
    is_pipe_refused: bool,
}

/// The largest buffer. A stream that fills it gets a pipe, if possible. So two such buffers, and those of
/// TLS, are all the memory that a session needs.
const BUF_BYTES_MAX: usize = 32 * 1024;

impl From<ByteBuf> for RelayBuf {
    fn from(buf: ByteBuf) -> RelayBuf {
        RelayBuf {
            buf,
            ..RelayBuf::default()
        }
    }
}

impl RelayBuf {
    /// Whether all bytes have been taken.
    pub(crate) fn is_empty(&self) -> bool {
        self.buf.is_empty() && self.pipe.as_ref().is_none_or(SplicePipe::is_empty)
    }

    /// Throws all bytes away.
    pub(crate) fn clear(&mut self) {
        self.buf.clear();
        self.pipe = None;
    }

    /// Gives the buffer back, if it is empty.
    pub(crate) fn release(&mut self) {
        if self.is_empty() {
            self.pipe = None;
            self.is_pipe_refused = false;
            self.buf.release();
        }
    }

    /// One read from a client. All earlier bytes must have been taken.
    pub(crate) fn read_client(&mut self, client: &mut NetStream) -> io::Result<usize> {
        if let Some(pipe) = &mut self.pipe {
            return pipe.fill(client, usize::MAX);
        }
        self.buf.take_spare();
        client.try_read(&mut self.buf, usize::MAX)
    }

    /// One read from the backend. All earlier bytes must have been taken.
    pub(crate) fn read_backend(&mut self, conn: &mut UpstreamConn) -> io::Result<usize> {
        if let Some(pipe) = &mut self.pipe {
            return pipe.fill(conn.stream(), usize::MAX);
        }
        self.buf.take_spare();
        conn.read_into(&mut self.buf, usize::MAX)
    }

    /// One write to the backend.
    pub(crate) fn write_backend(
        &mut self,
        conn: &mut UpstreamConn,
        flight: &mut Flight<'_>,
        client: Option<&NetStream>,
    ) -> SendOutcome {
        if let Some(pipe) = &mut self.pipe {
            return conn.relay_spliced(flight, pipe);
        }
        let full = self.is_full();
        let sent = conn.relay_buffered(flight, &mut self.buf);
        if full
            && matches!(sent, SendOutcome::All)
            && let Some(client) = client
        {
            self.grow(client, conn.stream());
        }
        sent
    }

    /// One write to the client.
    pub(crate) fn write_client(&mut self, client: &mut NetStream, backend: &NetStream) -> io::Result<usize> {
        if let Some(pipe) = &mut self.pipe {
            return pipe.drain_to(client);
        }
        let full = self.is_full();
        let taken = client.try_write(self.buf.filled())?;
        self.buf.consume(taken);
        if full && self.buf.is_empty() {
            self.grow(backend, client);
        }
        Ok(taken)
    }

    fn is_full(&self) -> bool {
        self.buf.len() == self.buf.capacity()
    }

    /// Makes more room. A read has filled the buffer, and all of it was taken, so this is probably a long
    /// stream.
    fn grow(&mut self, from: &NetStream, to: &NetStream) {
        if self.buf.capacity() >= BUF_BYTES_MAX && !self.is_pipe_refused {
            self.pipe = SplicePipe::between(from, to);
            self.is_pipe_refused = self.pipe.is_none();
        }
        match self.pipe {
            Some(_) => drop(self.buf.take_room()),
            None => self.buf.grow_for_a_stream(BUF_BYTES_MAX),
        }
    }
}
