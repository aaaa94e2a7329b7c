//! Counts the round trips to a server that follow one after the other.
//!
//! A request is one deeper than the deepest answer that the caller had got before, on any connection. Answers are held
//! for a moment, so that requests which don't wait for them have the same depth. A busy machine can only make the count
//! too high, so a test may try again with a longer hold.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Setup, ask, sleep_until, wait_until};
use crate::harness::ports::incoming;

/// For each try, how long responses are held.
const HOLDS_MS: [u64; 10] = [20, 20, 40, 40, 80, 160, 320, 320, 640, 2560];

/// A relay in front of a server.
pub struct RoundTrips {
    pub port: u16,
    hold_max_ms: u64,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// The depth of the deepest answer that was passed on.
    answered: AtomicU64,
    hold_ms: AtomicU64,
}

impl RoundTrips {
    pub fn to(server: u16) -> RoundTrips {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, shared) = (listener.local_addr().unwrap().port(), Arc::<Shared>::default());
        let (callers, of_thread) = (incoming(listener), Arc::clone(&shared));
        thread::spawn(move || {
            for caller in callers {
                let _server_has_stopped = relay(caller, server, Arc::clone(&of_thread));
            }
        });
        RoundTrips {
            port,
            hold_max_ms: u64::MAX,
            shared,
        }
    }

    /// Starts a gate for the server at `port`, whose marks are in `etcd` behind a relay.
    pub fn to_etcd(etcd: &Etcd, active: &str, setup: Setup, port: u16) -> (RoundTrips, Gate) {
        let endpoint = etcd.endpoint(0);
        let (start, etcd_port) = endpoint.rsplit_once(':').unwrap();
        let mut trips = RoundTrips::to(etcd_port.parse().unwrap());
        // With `active: one`, a write waits at most 250 ms for its session's record.
        trips.hold_max_ms = 150;
        let endpoints = [format!("{start}:{}", trips.port)];
        let store =
            format!("{{ kind: etcd, endpoints: {endpoints:?}, prefix: /{active}/, active: {active} }}");
        let gate = Setup { store, ..setup }.start(port);
        wait_until("a gate that is ready", || {
            ask("GET", "/readyz").send(gate.admin).status == 200
        });
        (trips, gate)
    }

    /// Asserts that the work takes so many round trips at best.
    #[track_caller]
    pub fn assert_exactly(&self, expected: u64, what: &str, work: impl FnMut()) {
        assert_eq!(self.assert_at_most(expected, what, work), expected, "{what}");
    }

    /// Asserts that the work takes no more round trips at best, and returns their number.
    #[track_caller]
    pub fn assert_at_most(&self, expected: u64, what: &str, mut work: impl FnMut()) -> u64 {
        let mut counts = Vec::new();
        let Shared { answered, hold_ms } = &*self.shared;
        for hold in HOLDS_MS {
            hold_ms.store(hold.min(self.hold_max_ms), SeqCst);
            let before = answered.load(SeqCst);
            work();
            if *counts.push_mut(answered.load(SeqCst) - before) <= expected {
                break;
            }
        }
        hold_ms.store(0, SeqCst);
        let last = counts[counts.len() - 1];
        assert!(last <= expected, "{what}: {counts:?}, and not {expected}");
        last
    }
}

fn relay(caller: TcpStream, server: u16, shared: Arc<Shared>) -> io::Result<()> {
    let server = TcpStream::connect(("127.0.0.1", server))?;
    caller.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut to_server, mut to_caller) = (server.try_clone()?, caller.try_clone()?);
    // A server may speak first.
    let asked = Arc::new(AtomicU64::new(shared.answered.load(SeqCst) + 1));
    let (depth, for_requests, for_responses) = (Arc::clone(&asked), Arc::clone(&shared), Arc::clone(&shared));
    thread::spawn(move || {
        for bytes in pieces(caller) {
            depth.store(for_requests.answered.load(SeqCst) + 1, SeqCst);
            to_server.write_all(&bytes)?;
        }
        to_server.shutdown(Shutdown::Write)
    });
    let (hold, held) = channel();
    thread::spawn(move || {
        pieces(server).try_for_each(|bytes| {
            let due = Instant::now() + Duration::from_millis(for_responses.hold_ms.load(SeqCst));
            hold.send((due, asked.load(SeqCst), bytes))
        })
    });
    thread::spawn(move || {
        for (due, depth, bytes) in held {
            sleep_until(due);
            shared.answered.fetch_max(depth, SeqCst);
            to_caller.write_all(&bytes)?;
        }
        to_caller.shutdown(Shutdown::Write)
    });
    Ok(())
}

fn pieces(mut from: TcpStream) -> impl Iterator<Item = Vec<u8>> {
    let mut bytes = vec![0; 64 * 1024];
    std::iter::from_fn(move || {
        let len = from.read(&mut bytes).ok().filter(|len| *len > 0)?;
        Some(bytes[..len].to_vec())
    })
}
