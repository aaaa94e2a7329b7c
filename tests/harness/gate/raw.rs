//! A backend for which the test decides every byte, and functions that read requests.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};

use super::wait_until;
use crate::harness::ports::incoming;

/// A request's head as the backend received it.
#[derive(Clone, Debug, Default)]
pub struct Request {
    pub method: String,
    pub target: String,
    pub token: Option<u64>,
    /// All lines as received, the request line first.
    pub lines: Vec<String>,
}

impl Request {
    pub fn field(&self, name: &str) -> Option<&str> {
        self.lines.iter().skip(1).find_map(|line| {
            let (found, value) = line.split_once(':')?;
            found.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }
}

/// Reads a head. `None`: the connection ended before a new request.
pub fn read_head(reader: &mut impl BufRead) -> io::Result<Option<Request>> {
    let mut lines = Vec::new();
    loop {
        let mut line = Vec::new();
        if reader.read_until(b'\n', &mut line)? == 0 {
            return match lines.is_empty() {
                true => Ok(None),
                false => Err(io::ErrorKind::UnexpectedEof.into()),
            };
        }
        let Some(line) = line.strip_suffix(b"\r\n") else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "a line does not end with CRLF",
            ));
        };
        if line.is_empty() {
            break;
        }
        lines.push(line.iter().map(|byte| char::from(*byte)).collect::<String>());
    }
    let mut words = lines[0].split(' ').map(str::to_owned);
    let mut request = Request {
        method: words.next().unwrap_or_default(),
        target: words.next().unwrap_or_default(),
        token: None,
        lines,
    };
    request.token = request
        .field("fencing-token")
        .and_then(|value| value.parse().ok());
    Ok(Some(request))
}

/// Reads the body that follows this head.
pub fn read_rest(reader: &mut impl BufRead, request: &Request) -> io::Result<Vec<u8>> {
    if request.field("transfer-encoding").is_none() {
        let length = request
            .field("content-length")
            .map_or(0, |value| value.parse().unwrap());
        let mut body = vec![0; length];
        reader.read_exact(&mut body)?;
        return Ok(body);
    }
    let mut body = Vec::new();
    loop {
        let line = read_line(reader)?;
        let size = usize::from_str_radix(&line, 16).map_err(io::Error::other)?;
        if size == 0 {
            while !read_line(reader)?.is_empty() {}
            return Ok(body);
        }
        let start = body.len();
        body.resize(start + size, 0);
        reader.read_exact(&mut body[start..])?;
        if !read_line(reader)?.is_empty() {
            return Err(io::Error::other("a chunk does not end with CRLF"));
        }
    }
}

/// Reads a complete request.
pub fn read_request(reader: &mut impl BufRead) -> io::Result<Option<(Request, Vec<u8>)>> {
    let Some(request) = read_head(reader)? else {
        return Ok(None);
    };
    let body = read_rest(reader, &request)?;
    Ok(Some((request, body)))
}

fn read_line(reader: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    match line.strip_suffix("\r\n") {
        Some(line) => Ok(line.to_owned()),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// A response without a body.
pub const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

/// A backend that runs a function of the test for each connection. The function gets the connection's number,
/// which counts from 0.
#[derive(Debug)]
pub struct RawBackend {
    pub port: u16,
    connections: Arc<AtomicUsize>,
}

impl RawBackend {
    pub fn start(
        serve: impl Fn(usize, BufReader<TcpStream>, TcpStream) + Send + Sync + 'static,
    ) -> RawBackend {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let connections = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&connections);
        let serve = Arc::new(serve);
        let callers = incoming(listener);
        std::thread::spawn(move || {
            for stream in callers {
                let number = counted.fetch_add(1, Ordering::SeqCst);
                let serve = Arc::clone(&serve);
                stream.set_nodelay(true).unwrap();
                let reader = BufReader::new(stream.try_clone().unwrap());
                std::thread::spawn(move || serve(number, reader, stream));
            }
        });
        RawBackend { port, connections }
    }

    /// A backend that sends this response to every request. The receiver gets all requests with their bodies.
    pub fn answering(response: impl Into<Vec<u8>>) -> (RawBackend, Receiver<(Request, Vec<u8>)>) {
        let (sender, received) = channel();
        let response = response.into();
        let backend = RawBackend::start(move |_, mut reader, mut writer| {
            while let Ok(Some(request)) = read_request(&mut reader) {
                let _test_may_not_listen = sender.send(request);
                if writer.write_all(&response).is_err() {
                    return;
                }
            }
        });
        (backend, received)
    }

    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }
}

/// Closes a connection, and returns when the peer's kernel knows it. On a busy machine that takes a while, and
/// another connection can be faster.
pub fn close_noticed(stream: TcpStream) {
    const FIN_WAIT_2: u8 = 5;
    stream.shutdown(Shutdown::Write).unwrap();
    let state = || {
        // SAFETY: all bytes may be zero, and the kernel writes no more than `len` bytes.
        unsafe {
            let mut info: libc::tcp_info = std::mem::zeroed();
            let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
            let (fd, info_at) = (stream.as_raw_fd(), (&raw mut info).cast());
            assert_eq!(
                libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, info_at, &raw mut len),
                0
            );
            info.tcpi_state
        }
    };
    wait_until("the peer has got the end", || state() >= FIN_WAIT_2);
}

/// Reads until the connection ends. True if it was reset.
pub fn ends_by_reset(reader: &mut impl Read) -> bool {
    let mut waste = [0; 4096];
    loop {
        match read_some(reader, &mut waste) {
            Ok(0) => return false,
            Ok(_) => {}
            Err(error) => return error.kind() == io::ErrorKind::ConnectionReset,
        }
    }
}

/// One read. With a timeout, the system doesn't repeat it after a signal, such as the SIGCHLD of another test.
pub fn read_some(reader: &mut impl Read, bytes: &mut [u8]) -> io::Result<usize> {
    loop {
        match reader.read(bytes) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}
