//! Ports that belong to one test until its thread ends. The benches include this file too.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit, setrlimit};
use socket2::{Domain, SockRef, Socket, Type};

/// A port on which nothing listens. A socket stays bound to it, so the system gives it to no other test, also while
/// its server is slow to start or is down. A server can listen on it with `SO_REUSEADDR`.
pub fn free_port() -> u16 {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket
        .bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())
        .unwrap();
    let port = socket.local_addr().unwrap().as_socket().unwrap().port();
    close_with_thread(socket);
    port
}

/// Like [`free_port`], for a node of a Redis cluster. It also keeps the port of the node's bus, which is 10,000 higher.
pub fn free_cluster_port() -> u16 {
    loop {
        let port = free_port() - 10_000;
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        // With `SO_REUSEADDR`, this would succeed for the port of another test.
        if socket
            .bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())
            .is_ok()
        {
            socket.set_reuse_address(true).unwrap();
            close_with_thread(socket);
            return port;
        }
    }
}

/// The listener's connections, for another thread. They end with the calling thread, so that a stub doesn't keep its
/// thread, its port and its memory while all later tests run.
pub fn incoming(listener: TcpListener) -> impl Iterator<Item = TcpStream> {
    close_with_thread(listener.try_clone().unwrap().into());
    std::iter::repeat_with(move || listener.accept().map(|(stream, _)| stream))
        .take_while(|accepted| !matches!(accepted, Err(error) if error.kind() == ErrorKind::InvalidInput))
        .flatten()
}

/// Stops the listener at once, so that a server can take its port.
///
/// A dropped listener can still listen, because a new child process of any test has a copy of it until its `exec`.
pub fn stop_listening(listener: &TcpListener) {
    SockRef::from(listener).shutdown(Shutdown::Both).unwrap();
}

/// This process's limit of open files. The first use raises it: the tests together need more than the usual 1,024.
pub static FILES_MAX: LazyLock<u64> = LazyLock::new(|| {
    let mut limit = getrlimit(Resource::Nofile);
    // Servers inherit the limit, and some size their tables by it.
    let files = limit.maximum.unwrap_or(u64::MAX).min(1 << 17);
    limit.current = Some(files);
    setrlimit(Resource::Nofile, limit).unwrap();
    files
});

fn close_with_thread(socket: Socket) {
    thread_local!(static SOCKETS: RefCell<Vec<ShutOnDrop>> = const { RefCell::new(Vec::new()) });
    LazyLock::force(&FILES_MAX);
    SOCKETS.with_borrow_mut(|sockets| sockets.push(ShutOnDrop(socket)));
}

struct ShutOnDrop(Socket);

impl Drop for ShutOnDrop {
    fn drop(&mut self) {
        // Unlike a close, this wakes a thread that waits in `accept`.
        let _does_not_listen = self.0.shutdown(Shutdown::Both);
    }
}
