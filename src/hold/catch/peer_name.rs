//! Emulates `getpeername` for a socket that `fencegate hold --catch` has redirected to a local port. The job (the
//! user's command) gets the address that it passed to `connect`, and not 127.0.0.1. FTP clients need this: they connect
//! to another port of that host for each file.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::FileExt;

use super::notifications::{SuspendedCall, SyscallReply};
use super::sockets;
use crate::hold::processes::with_owner_fallback;
use crate::hold::via::CaughtPorts;

/// Handles one `getpeername`. After an error, the caller lets the kernel execute the call.
pub(super) fn emulate(call: &SuspendedCall, ports: &CaughtPorts) -> io::Result<SyscallReply> {
    let peer = match ports.peer_of(sockets::inode(call)?) {
        None => return Ok(SyscallReply::Continue),
        Some(Err(error)) => return Ok(error.into()),
        Some(Ok(peer)) => peer,
    };
    let bytes = match (peer.ip(), sockets::is_ipv6(call)?) {
        (IpAddr::V4(ip), true) => as_sockaddr((ip.to_ipv6_mapped(), peer.port()).into()),
        _ => as_sockaddr(peer),
    };
    let path = format!("/proc/{}/mem", call.thread());
    let memory = with_owner_fallback(call.thread(), || {
        File::options().read(true).write(true).open(&path)
    })?;
    // Check after the `open` that the thread id was not reused, so the file is this thread's memory. The thread stays
    // suspended until it gets a reply or is killed.
    if !call.is_waiting() {
        return Ok(SyscallReply::Continue);
    }
    let address_at = call.pointer(1);
    let len_at = call.pointer(2);
    let mut room = [0; 4];
    memory.read_exact_at(&mut room, len_at)?;
    let room = usize::try_from(i32::from_ne_bytes(room)).map_err(io::Error::other)?;
    memory.write_all_at(&bytes[..room.min(bytes.len())], address_at)?;
    memory.write_all_at(&(bytes.len() as u32).to_ne_bytes(), len_at)?;
    Ok(SyscallReply::Return(0))
}

/// A `sockaddr_in` or a `sockaddr_in6`.
fn as_sockaddr(address: SocketAddr) -> Vec<u8> {
    let (family, rest) = match address.ip() {
        IpAddr::V4(ip) => (libc::AF_INET, [&ip.octets()[..], &[0; 8]].concat()),
        IpAddr::V6(ip) => (libc::AF_INET6, [&[0; 4], &ip.octets()[..], &[0; 4]].concat()),
    };
    [
        &(family as u16).to_ne_bytes()[..],
        &address.port().to_be_bytes(),
        &rest,
    ]
    .concat()
}
