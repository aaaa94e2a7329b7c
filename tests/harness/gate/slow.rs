//! Peers that read slowly, for a gate whose timeouts are [`SHORT_TIMEOUT`].

use std::io::Read;
use std::net::TcpStream;
use std::thread::sleep;
use std::time::Duration;

use socket2::SockRef;

use super::Gate;

pub const SHORT_TIMEOUT: &str = "3s";
pub const LIMITS: &str = "limits: { idle_timeout: 3s }";
/// A client that has read [`STEP`] bytes may pause for longer than one timeout.
pub const STEP: usize = 2 << 20;
pub const PAUSE: Duration = Duration::from_millis(4500);
/// More than a step and all buffers on the way hold.
pub const LARGE: usize = 10 << 20;
/// The gate's kernel takes so much at once, and [`read_steadily`] needs longer than one timeout for it.
pub const UPLOAD: usize = 1280 << 10;

/// Keeps the kernel from growing the receive buffer.
pub fn small_buffer(stream: &TcpStream) {
    SockRef::from(stream).set_recv_buffer_size(64 << 10).unwrap();
}

/// Reads `len` bytes at about 270 kB a second.
pub fn read_steadily(reader: &mut impl Read, len: usize) {
    let mut piece = [0; 16 << 10];
    for _ in 0..len / piece.len() {
        reader.read_exact(&mut piece).unwrap();
        sleep(Duration::from_millis(60));
    }
}

/// The lines of the log about cuts, once one of them has this text.
#[track_caller]
pub fn cuts(gate: &Gate, text: &str) -> Vec<String> {
    gate.wait_for_log(text);
    let log = gate.log();
    let lines = log
        .lines()
        .filter(|line| line.contains("the gate has cut a client"));
    lines.map(str::to_owned).collect()
}
