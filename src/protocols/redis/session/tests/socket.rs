//! A model of the gate's socket to the Redis server, for the seeded simulation. It accepts only a limited number of bytes
//! at a time. With TLS it can accept a part of a record, and then has to finish that record unchanged.

use std::io;

use crate::gate::upstream::queued::SendSocket;

#[derive(Default)]
pub(crate) struct ServerSocket {
    pub(crate) has_tls: bool,
    /// How many bytes the next write can take.
    pub(crate) room: usize,
    /// The bytes that were taken, and can't be stopped any more.
    pub(crate) taken: Vec<u8>,
    pub(crate) sent: u64,
    /// The text of the record that is begun, and how many of its bytes are not taken yet.
    record: Vec<u8>,
    left: usize,
}

const RECORD_MAX: usize = 4096;

impl SendSocket for ServerSocket {
    fn sent(&self) -> u64 {
        self.sent
    }

    fn sealed_len(&self) -> usize {
        self.record.len()
    }

    fn exact_len(&self, len: usize) -> usize {
        if self.has_tls { len.min(RECORD_MAX) } else { len }
    }

    fn write(&mut self, bytes: &[u8], _: bool) -> io::Result<usize> {
        if self.room == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if self.record.is_empty() {
            let len = bytes.len().min(if self.has_tls { RECORD_MAX } else { self.room });
            self.record = bytes[..len].to_vec();
            self.left = len;
        }
        self.left = self.left.saturating_sub(self.room);
        if self.left > 0 {
            return Ok(0);
        }
        let len = self.record.len();
        self.taken.append(&mut self.record);
        self.sent += len as u64;
        Ok(len)
    }
}
