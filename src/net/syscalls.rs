//! Reads and writes a TCP socket by direct system calls. The C library's functions would add two atomic
//! operations to each call, so that a thread can be cancelled (`cargo bench --bench peers -- redis-p1-`).

use std::io;

use rustix::net::{RecvFlags, SendFlags};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// Appends at most `max` bytes to `bytes`, which must have room for them.
pub(crate) fn recv(socket: &TcpStream, bytes: &mut Vec<u8>, max: usize) -> io::Result<usize> {
    let len = socket.try_io(Interest::READABLE, || {
        let room = &mut bytes.spare_capacity_mut()[..max];
        let ((filled, _), _) = rustix::net::recv(socket, room, RecvFlags::empty())?;
        Ok(filled.len())
    })?;
    // SAFETY: the kernel has filled so many bytes at the start of the spare capacity.
    unsafe { bytes.set_len(bytes.len() + len) };
    if len < max {
        // A short read means that the kernel has no more bytes. Clear the runtime's readiness flag, so that the next
        // read makes no useless system call. No input is missed: later bytes cause a new event, and the runtime never
        // forgets that the peer has closed its side.
        let _cleared = socket.try_io(Interest::READABLE, super::would_block);
    }
    Ok(len)
}

/// Sends from the front of `bytes`.
pub(crate) fn send(socket: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    socket.try_io(Interest::WRITABLE, || {
        Ok(rustix::net::send(socket, bytes, SendFlags::NOSIGNAL)?)
    })
}
