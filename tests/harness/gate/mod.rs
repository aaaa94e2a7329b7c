//! The black-box tests' view of the gate: the built program as a child process, a store behind it that keeps
//! a journal, and clients for HTTP/1.1 and HTTP/2.
//!
//! This module does not use the gate's own code. It waits for events, not for fixed times: the store reports
//! when a request has arrived or taken effect, and can hold a request back until the test releases it.

mod client;
pub mod dice;
mod embedded;
pub mod frames;
mod front;
pub mod h2;
mod process;
mod raw;
pub mod sessions;
pub mod slow;
mod stub;
mod tls;

use std::time::{Duration, Instant};

pub use self::client::{Ask, Conn, Reply, ask, head, put};
pub use self::front::Front;
pub use self::process::{Gate, RULE, Setup, program, rule_with};
pub use self::raw::{
    OK, RawBackend, Request, close_noticed, ends_by_reset, read_head, read_request, read_rest,
};
pub use self::stub::{Applied, ListenOn, Stub};
pub use self::tls::{Pki, client_config_of};

/// Every wait of a test ends after this time. It is long because other tests may keep the machine busy.
pub const TIMEOUT: Duration = Duration::from_secs(20);
/// How long the stub holds a request that the test doesn't release.
const HOLD_MAX: Duration = Duration::from_secs(180);

/// Starts a store that keeps a journal, and a gate in front of it.
pub fn start_with(setup: Setup) -> (Stub, Gate) {
    let stub = Stub::start();
    let gate = setup.start(stub.port);
    (stub, gate)
}

/// Whether `FENCEGATE_LONG` asks for many rounds of the random tests.
pub fn is_long_run() -> bool {
    std::env::var_os("FENCEGATE_LONG").is_some_and(|value| value != "0")
}

/// Calls `is` again and again until it returns true. `what` is the text for a failure.
#[track_caller]
pub fn wait_until(what: &str, mut is: impl FnMut() -> bool) {
    super::poll::poll(what, TIMEOUT, || is().then_some(()));
}

/// Sleeps until `moment`. Only for tests in which time itself matters.
pub fn sleep_until(moment: Instant) {
    std::thread::sleep(moment.saturating_duration_since(Instant::now()));
}

/// What the admin address answers below `/api/v1/`.
pub fn api(gate: &Gate, path: &str) -> serde_json::Value {
    let request = format!("GET /api/v1/{path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
    Conn::open(gate.admin)
        .send(request)
        .reply()
        .assert_status(200, "")
        .json()
}

/// All fences as the admin address shows them.
pub fn fences(gate: &Gate) -> Vec<serde_json::Value> {
    api(gate, "fences")["fences"].as_array().unwrap().clone()
}

/// The warnings about requests, as the admin address shows them.
pub fn warnings(gate: &Gate) -> Vec<serde_json::Value> {
    let status = api(gate, "status");
    status["warnings"].as_array().cloned().unwrap_or_default()
}

/// The number of requests that wait at all fences together.
pub fn waiting(gate: &Gate) -> u64 {
    let waiting = |fence: &serde_json::Value| fence["waiting"].as_u64().unwrap();
    fences(gate).iter().map(waiting).sum()
}

/// Bytes for a body. No part of them looks like another, so that a lost or repeated part is noticed.
pub fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at ^ at >> 8 ^ at >> 16) as u8).collect()
}

/// Asserts the gate's promise: on each resource, no write takes effect after a write with a higher token.
pub fn assert_never_backwards(journal: &[Applied]) {
    let mut highest = std::collections::HashMap::new();
    for applied in journal {
        let ends = [
            (applied.resource(), applied.token),
            (applied.other_resource(), applied.other_token),
        ];
        for (resource, token) in ends {
            let Some(token) = token else { continue };
            let mark = highest.entry(resource).or_insert(token);
            assert!(
                token >= *mark,
                "{resource}: token {token} took effect after {mark}: {journal:#?}"
            );
            *mark = token;
        }
    }
}
