//! A cheap backend and a cheap client for HTTP/1.1. Each handles all its connections in one thread, and lets
//! the kernel discard large bodies. Both only understand `Content-Length`.
//!
//! Writes block. This can't deadlock, because only one direction of a case has large bodies.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::thread;

pub const KIB: usize = 1 << 10;
pub const MIB: usize = 1 << 20;

/// Starts a backend that answers at once. `GET /large` gets 1 MiB, and each other GET gets 1 KiB.
pub fn serve() -> u16 {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    // A proxy opens more connections at once than the default backlog holds.
    // SAFETY: the call gets no pointer.
    assert_eq!(unsafe { libc::listen(listener.as_raw_fd(), 1024) }, 0);
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || answer_all(&listener));
    port
}

fn answer_all(listener: &TcpListener) {
    let [empty, small, large] =
        [0, KIB, MIB].map(|len| message("HTTP/1.1 200 OK\r\nServer: s\r\nContent-Type: text/plain", len));
    let response = |connection: &mut Connection| match connection.receive()? {
        Some(head) if head.starts_with("GET /large") => connection.socket.write_all(&large),
        Some(head) if head.starts_with("GET") => connection.socket.write_all(&small),
        Some(_) => connection.socket.write_all(&empty),
        None => Ok(()),
    };
    let mut poll = Poll::new();
    poll.watch(listener.as_raw_fd());
    loop {
        for fd in poll.readable() {
            if fd == listener.as_raw_fd() {
                poll.add(listener.accept().unwrap().0);
            } else if let Some(Err(_)) = poll.connections.get_mut(&fd).map(response) {
                poll.connections.remove(&fd);
            }
        }
    }
}

/// Sends all requests, with one in flight on each connection. Each response must have this status.
pub fn send(port: u16, connections: usize, status: &str, requests: impl IntoIterator<Item: AsRef<[u8]>>) {
    let (mut poll, mut requests) = (Poll::new(), requests.into_iter());
    for request in requests.by_ref().take(connections) {
        let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.write_all(request.as_ref()).unwrap();
        poll.add(socket);
    }
    while !poll.connections.is_empty() {
        let readable = poll.readable();
        assert!(!readable.is_empty(), "the proxy doesn't answer");
        for fd in readable {
            let connection = poll.connections.get_mut(&fd).unwrap();
            let Some(head) = connection.receive().unwrap() else {
                continue;
            };
            assert_eq!(head.split(' ').nth(1), Some(status), "{head}");
            match requests.next() {
                Some(request) => connection.socket.write_all(request.as_ref()).unwrap(),
                None => drop(poll.connections.remove(&fd)),
            }
        }
    }
}

pub fn put(name: &str, token: usize, len: usize) -> Vec<u8> {
    message(
        &format!("PUT /{name} HTTP/1.1\r\nHost: h\r\nFencing-Token: {token}"),
        len,
    )
}

pub fn message(head: &str, len: usize) -> Vec<u8> {
    let mut message = format!("{head}\r\nContent-Length: {len}\r\n\r\n").into_bytes();
    message.resize(message.len() + len, b'x');
    message
}

struct Connection {
    socket: TcpStream,
    head: String,
    body_left: usize,
}

impl Connection {
    /// Reads once. Returns the head of the message if the whole message has arrived.
    fn receive(&mut self) -> io::Result<Option<String>> {
        if self.body_left > 0 {
            self.body_left -= not_closed(discard(&self.socket, self.body_left)?)?;
        } else {
            let mut room = [0; 2048];
            let len = not_closed(self.socket.read(&mut room)?)?;
            self.head.push_str(str::from_utf8(&room[..len]).unwrap());
            let Some((head, body)) = self.head.split_once("\r\n\r\n") else {
                return Ok(None);
            };
            let mut fields = head.lines().filter_map(|line| line.split_once(':'));
            let length = fields.find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
            let length: usize = length.map_or(0, |(_, value)| value.trim().parse().unwrap());
            self.body_left = length
                .checked_sub(body.len())
                .expect("each body has a Content-Length");
        }
        Ok((self.body_left == 0).then(|| std::mem::take(&mut self.head)))
    }
}

/// Receives bytes without copying them. Returns their number.
pub fn discard(socket: &TcpStream, len_max: usize) -> io::Result<usize> {
    // SAFETY: with MSG_TRUNC, a TCP socket doesn't use the buffer.
    let len = unsafe { libc::recv(socket.as_raw_fd(), std::ptr::null_mut(), len_max, libc::MSG_TRUNC) };
    usize::try_from(len).map_err(|_| io::Error::last_os_error())
}

fn not_closed(len: usize) -> io::Result<usize> {
    match len {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        len => Ok(len),
    }
}

struct Poll {
    epoll: OwnedFd,
    connections: HashMap<RawFd, Connection>,
}

impl Poll {
    fn new() -> Poll {
        // SAFETY: the descriptor is new and valid, so it has no other owner.
        let epoll = unsafe {
            let fd = libc::epoll_create1(libc::EPOLL_CLOEXEC);
            assert!(fd >= 0);
            OwnedFd::from_raw_fd(fd)
        };
        Poll {
            epoll,
            connections: HashMap::new(),
        }
    }

    fn add(&mut self, socket: TcpStream) {
        socket.set_nodelay(true).unwrap();
        let fd = socket.as_raw_fd();
        self.watch(fd);
        self.connections.insert(
            fd,
            Connection {
                socket,
                head: String::new(),
                body_left: 0,
            },
        );
    }

    fn watch(&self, fd: RawFd) {
        let mut event = libc::epoll_event {
            events: libc::EPOLLIN as u32,
            u64: fd as u64,
        };
        // SAFETY: the call only reads `event`.
        let result = unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), libc::EPOLL_CTL_ADD, fd, &mut event) };
        assert_eq!(result, 0);
    }

    /// Waits for readable sockets. Returns none after 30 seconds.
    fn readable(&self) -> Vec<RawFd> {
        let mut events = [libc::epoll_event { events: 0, u64: 0 }; 256];
        // SAFETY: `events` has room for 256 events.
        let len = unsafe { libc::epoll_wait(self.epoll.as_raw_fd(), events.as_mut_ptr(), 256, 30_000) };
        events[..len.max(0) as usize]
            .iter()
            .map(|event| event.u64 as RawFd)
            .collect()
    }
}
