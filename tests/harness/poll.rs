//! Waits for a state that announces itself by no event.

use std::time::{Duration, Instant};

/// How long a server may need to start. Some compute for many seconds, and share the cores with all other tests.
pub const START_MAX: Duration = Duration::from_secs(180);

/// Calls `look` until it returns a value. The pauses grow, because a look often costs a request or a process.
#[track_caller]
pub fn poll<T>(what: &str, patience: Duration, mut look: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        // Only a look that began after the end counts as the last one.
        let is_last = began.elapsed() >= patience;
        if let Some(seen) = look() {
            return seen;
        }
        assert!(!is_last, "waited for {what} in vain");
        std::thread::sleep((began.elapsed() / 4).clamp(Duration::from_millis(2), Duration::from_millis(100)));
    }
}

#[track_caller]
pub fn wait_for_start(server: &str, mut is_ready: impl FnMut() -> bool) {
    poll(server, START_MAX, || is_ready().then_some(()));
}
