//! Waits for a state that announces itself by no event. The benches include this file too.

use std::net::TcpStream;
use std::process::Child;
use std::time::{Duration, Instant};

/// How long a server may need to start. Some compute for many seconds, and share the cores with all other tests.
pub const START_MAX: Duration = Duration::from_secs(180);
/// The longest pause between two looks, unless the caller must notice a change sooner.
pub const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Calls `attempt` until it succeeds, or returns its last error. The pauses grow, because an attempt often costs a
/// request or a process.
pub fn retry<T, E>(
    timeout: Duration,
    pause_max: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let began = Instant::now();
    loop {
        // Only an attempt that began after the end counts as the last one.
        let is_last = began.elapsed() >= timeout;
        let result = attempt();
        if result.is_ok() || is_last {
            return result;
        }
        std::thread::sleep((began.elapsed() / 4).max(Duration::from_millis(2)).min(pause_max));
    }
}

#[must_use]
pub fn becomes_true(timeout: Duration, pause_max: Duration, mut is: impl FnMut() -> bool) -> bool {
    retry(timeout, pause_max, || is().then_some(()).ok_or(())).is_ok()
}

/// Calls `look` until it returns a value.
#[track_caller]
pub fn poll<T>(what: &str, timeout: Duration, mut look: impl FnMut() -> Option<T>) -> T {
    match retry(timeout, PAUSE_MAX, || look().ok_or(())) {
        Ok(seen) => seen,
        Err(()) => panic!("waited for {what} in vain"),
    }
}

#[track_caller]
pub fn wait_for_start(server: &str, mut is_ready: impl FnMut() -> bool) {
    poll(server, START_MAX, || is_ready().then_some(()));
}

/// `describe` names the server for a failure, and can add its log.
#[track_caller]
pub fn wait_until_listening(server: &mut Child, port: u16, timeout: Duration, describe: impl Fn() -> String) {
    let listens = becomes_true(timeout, Duration::from_millis(10), || {
        assert_eq!(server.try_wait().unwrap(), None, "ended: {}", describe());
        TcpStream::connect(("127.0.0.1", port)).is_ok()
    });
    assert!(listens, "doesn't listen: {}", describe());
}
