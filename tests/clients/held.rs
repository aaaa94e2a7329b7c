//! Lets the clients of these tests go through `fencegate hold`: some always, and all that send a token if
//! `FENCEGATE_THROUGH_HOLD` is set.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use crate::harness::gate::{Gate, program};

/// A port that leads to a gate.
pub struct Entrance {
    pub port: u16,
    hold: Option<Child>,
}

/// The gate's own port, or that of a `hold` with this token.
pub fn entrance(gate: &Gate, token: u64) -> Entrance {
    let port = gate.port;
    match std::env::var_os("FENCEGATE_THROUGH_HOLD") {
        Some(_) => held(gate, token),
        None => Entrance { port, hold: None },
    }
}

/// The local port of a `hold` whose job only waits.
pub fn held(gate: &Gate, token: u64) -> Entrance {
    let mut hold = Command::new(program())
        .args(["hold", "--ttl", "10m", "--lock", &format!("exec:echo {token}")])
        .args(["--via", &format!("STORE=http://localhost:{}", gate.port)])
        .args(["--", "sh", "-c", "echo ${STORE##*:}; exec cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let port = BufReader::new(hold.stdout.take().unwrap()).lines().next();
    Entrance {
        port: port.unwrap().unwrap().parse().unwrap(),
        hold: Some(hold),
    }
}

impl Drop for Entrance {
    fn drop(&mut self) {
        // This closes the job's input.
        let _ended = self.hold.as_mut().map(Child::wait);
    }
}
