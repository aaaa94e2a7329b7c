//! The cases for plain TCP. The number in the name of a case is the number of sessions.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use crate::http1::{MIB, discard};
use crate::options::is_selected;
use crate::proxy::{Proxy, Setup};
use crate::table::Table;

const LISTENER: &str = r#"    protocol: tcp
    rules:
      - { name: r, resource: { preface: true }, token: { preface: true } }
"#;
/// The bytes that all sessions of one turn transfer together.
const TOTAL: u64 = 512 << 20;

const CASES: [(&str, Direction, u64); 3] = [
    ("tcp-up-1", Direction::Up, 1),
    ("tcp-down-1", Direction::Down, 1),
    ("tcp-both-8", Direction::Both, 8),
];

pub fn measure(table: &mut Table) {
    for (name, direction, sessions) in CASES.into_iter().filter(|case| is_selected(case.0)) {
        let proxies = Setup::tcp(serve(), LISTENER).start_all(&["haproxy", "haproxy-splice"]);
        for proxy in &proxies {
            // The first token of each session is a raise, which must not be measured.
            (0..sessions).for_each(|at| session(proxy, at, (1, 1)));
            assert!(!proxy.candidate.refuses_stale_tokens() || refuses_stale_token(proxy));
        }
        table.compare(name, "MiB", &proxies, |proxy| {
            run(proxy, direction, sessions);
            TOTAL as usize / MIB
        });
    }
}

/// Asks the backend for one byte, which must not arrive.
fn refuses_stale_token(proxy: &Proxy) -> bool {
    let mut socket = TcpStream::connect(("127.0.0.1", proxy.port)).unwrap();
    let request = [b"FENCE session/0 33\n".as_slice(), &1_u64.to_le_bytes()].concat();
    socket.write_all(&request).unwrap();
    socket.read_exact(&mut [0]).is_err()
}

/// The direction of the bytes.
#[derive(Clone, Copy)]
enum Direction {
    Up,
    Down,
    /// Half of them in each direction, at the same time.
    Both,
}

impl Direction {
    /// The bytes up and down in a session with `len` bytes.
    fn lens(self, len: u64) -> (u64, u64) {
        match self {
            Direction::Up => (len, 0),
            Direction::Down => (0, len),
            Direction::Both => (len / 2, len / 2),
        }
    }
}

fn run(proxy: &Proxy, direction: Direction, sessions: u64) {
    thread::scope(|scope| {
        for at in 0..sessions {
            scope.spawn(move || session(proxy, at, direction.lens(TOTAL / sessions)));
        }
    });
}

/// Tells the backend how many bytes to send, sends its own bytes, and reads to the end.
fn session(proxy: &Proxy, at: u64, (up, down): (u64, u64)) {
    let mut socket = TcpStream::connect(("127.0.0.1", proxy.port)).unwrap();
    if proxy.candidate.fences() {
        writeln!(socket, "FENCE session/{at} 34").unwrap();
    }
    socket.write_all(&down.to_le_bytes()).unwrap();
    let mut other = socket.try_clone().unwrap();
    let sending = thread::spawn(move || {
        send(&mut other, up);
        other.shutdown(Shutdown::Write).unwrap();
    });
    assert_eq!(read_to_end(&mut socket), down);
    sending.join().unwrap();
}

/// A backend that sends the number of bytes that its client wants, and closes when both directions are done.
fn serve() -> u16 {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for socket in listener.incoming() {
            thread::spawn(move || answer(socket.unwrap()));
        }
    });
    port
}

fn answer(mut socket: TcpStream) {
    let mut down = [0; 8];
    // A health check connects and sends nothing.
    if socket.read_exact(&mut down).is_err() {
        return;
    }
    let mut other = socket.try_clone().unwrap();
    let reading = thread::spawn(move || read_to_end(&mut other));
    send(&mut socket, u64::from_le_bytes(down));
    reading.join().unwrap();
}

fn send(socket: &mut TcpStream, mut left: u64) {
    let piece = vec![7; 128 * 1024];
    while left > 0 {
        let len = piece.len().min(usize::try_from(left).unwrap());
        socket.write_all(&piece[..len]).unwrap();
        left -= len as u64;
    }
}

fn read_to_end(socket: &mut TcpStream) -> u64 {
    let mut received = 0;
    loop {
        match discard(socket, MIB).unwrap() {
            0 => return received,
            len => received += len as u64,
        }
    }
}
