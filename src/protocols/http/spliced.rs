//! Moves a piece of a large body from one socket without TLS to another inside the kernel, with splice(2). That saves
//! two copies of each byte (`cargo bench --bench peers -- 1m`).
//!
//! The piece is sent after the bytes of an ordinary buffer. Nothing may be added to that buffer until the piece has left.

use std::io::{self, Write as _};

use crate::base::ByteBuf;
use crate::net::{NetStream, SplicePipe};
use crate::wire::http1::BodyReader;

/// A shorter piece is cheaper to copy.
pub(crate) const SPLICED_MIN: usize = 32 * 1024;

/// A piece of a body that waits in a kernel pipe, if there is one.
#[derive(Debug, Default)]
pub(crate) struct SplicedPiece {
    /// The pipe with the piece. If there is a pipe, it is not empty.
    pipe: Option<SplicePipe>,
    is_chunk: bool,
}

/// A body whose next bytes are still in the socket.
pub(crate) struct UnreadBody<'a> {
    pub(crate) stream: &'a NetStream,
    pub(crate) body: &'a mut BodyReader,
}

impl SplicedPiece {
    pub(crate) fn is_empty(&self) -> bool {
        self.pipe.is_none()
    }

    pub(crate) fn pipe(&mut self) -> Option<&mut SplicePipe> {
        self.pipe.as_mut()
    }

    /// Reads at most `max` bytes into a pipe. They will be sent to `to` after the bytes in `buffer`, as a chunk if
    /// `is_chunk`. `None` if the next bytes have to be copied instead.
    pub(crate) fn read(
        &mut self,
        from: UnreadBody<'_>,
        to: &NetStream,
        buffer: &mut ByteBuf,
        is_chunk: bool,
        max: usize,
    ) -> Option<io::Result<usize>> {
        debug_assert!(self.is_empty());
        let ahead = Some(from.body.payload_ahead().min(max)).filter(|ahead| *ahead >= SPLICED_MIN)?;
        let mut pipe = SplicePipe::between(from.stream, to)?;
        let read = pipe.fill(from.stream, ahead);
        let Ok(len @ 1..) = read else {
            pipe.recycle();
            return Some(read);
        };
        from.body.pass(len);
        if is_chunk {
            let _memory_never_fails = write!(buffer.end(), "{len:x}\r\n");
        }
        *self = SplicedPiece {
            pipe: Some(pipe),
            is_chunk,
        };
        Some(read)
    }

    /// Ends the piece if all of it has left.
    pub(crate) fn finish(&mut self, buffer: &mut ByteBuf) {
        if let Some(pipe) = self.pipe.take_if(|pipe| pipe.is_empty()) {
            pipe.recycle();
            if self.is_chunk {
                buffer.end().extend_from_slice(b"\r\n");
            }
        }
    }
}
