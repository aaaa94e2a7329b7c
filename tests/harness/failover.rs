//! What the tests of failovers share: holders that overtake each other, and the gate's view of its upstream.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::etcd::wait_for;
use crate::harness::gate::{Conn, Gate, ask, wait_until};

/// Three threads. Each takes the next token, and writes it to one resource until that fails.
pub struct Holders {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    tokens: AtomicU64,
    is_over: AtomicBool,
    acknowledged: Mutex<Vec<u64>>,
}

impl Holders {
    /// `open` makes a holder's connection, which tells whether a write of its token was acknowledged.
    pub fn start<W: FnMut() -> bool>(open: impl Fn(u64) -> Option<W> + Clone + Send + 'static) -> Holders {
        let shared = Arc::new(Shared::default());
        let spawn = |_| {
            let (shared, open) = (Arc::clone(&shared), open.clone());
            std::thread::spawn(move || {
                while !shared.is_over.load(Ordering::Relaxed) {
                    // Token 1 is left to the tests, as one that is always stale.
                    let token = shared.tokens.fetch_add(1, Ordering::Relaxed) + 2;
                    let began = Instant::now();
                    let mut write = open(token);
                    // While raises are slow, holders that came as often would all be overtaken before they write.
                    let pause =
                        (2 * began.elapsed()).clamp(Duration::from_millis(300), Duration::from_secs(5));
                    while !shared.is_over.load(Ordering::Relaxed)
                        && write.as_mut().is_some_and(|write| write())
                    {
                        shared.acknowledged.lock().unwrap().push(token);
                        std::thread::sleep(Duration::from_millis(2));
                    }
                    std::thread::sleep(pause);
                }
            })
        };
        let threads = (0..3).map(spawn).collect();
        Holders { shared, threads }
    }

    /// Waits until holders that begin after this moment have written.
    #[track_caller]
    pub fn wait_for_writes(&self) {
        let before = self.shared.tokens.load(Ordering::Relaxed) + 1;
        wait_for("writes of new holders", || {
            let acknowledged = self.shared.acknowledged.lock().unwrap();
            (acknowledged.iter().filter(|token| **token > before).count() >= 10).then_some(())
        });
    }

    /// Gives the token of each acknowledged write.
    pub fn stop(mut self) -> Vec<u64> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
        self.shared.acknowledged.lock().unwrap().clone()
    }
}

impl Drop for Holders {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
    }
}

/// Asserts that no write has come after one with a higher token. Gives the number of acknowledged writes that
/// the store lacks.
#[track_caller]
pub fn assert_in_order(stored: &[u64], acknowledged: &[u64]) -> usize {
    assert!(stored.is_sorted(), "a stale write has taken effect: {stored:?}");
    assert!(
        stored.last() >= acknowledged.iter().max(),
        "the last holder's writes are elsewhere"
    );
    let mut left = stored.to_vec();
    let is_lost = |token: &&u64| left.binary_search(token).map(|at| left.remove(at)).is_err();
    acknowledged.iter().filter(is_lost).count()
}

/// Waits until the gate's listener has this state and the server at this port, and its `trouble` has these words.
#[track_caller]
pub fn wait_for_upstream(gate: &Gate, state: &str, port: Option<u16>, words: &str) {
    let server = Value::from(port.map(|port| format!("tcp://127.0.0.1:{port}")));
    wait_until(&format!("{state} at {server} with {words:?}"), || {
        let found = Conn::open(gate.admin).send(STATUS).reply().json()["listeners"][0].clone();
        let error = found["trouble"].as_str().unwrap_or_default();
        found["state"] == state && found["server"] == server && error.contains(words)
    });
}

/// Asserts what readiness and the metrics say about the primary.
#[track_caller]
pub fn assert_has_primary(gate: &Gate, has: bool) {
    let (ready, strict) = (
        ask("GET", "/readyz").send(gate.admin),
        ask("GET", "/readyz?upstreams").send(gate.admin),
    );
    assert_eq!((ready.status, strict.status), (200, if has { 200 } else { 503 }));
    assert_eq!(ready.json()["upstreams"], if has { "ok" } else { "failing" });
    assert_eq!(
        gate.metric("fencegate_upstream_primary", &[]),
        f64::from(u8::from(has))
    );
}

const STATUS: &str = "GET /api/v1/status HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n";
