//! Shared code of the tests: it starts the gate as a child process, stores and lock services on loopback, and
//! clients.

pub mod admin;
pub mod backends;
pub mod etcd;
pub mod failing_disk;
pub mod failover;
pub mod gate;
pub mod locks;
pub mod pages;
pub mod poll;
pub mod ports;
pub mod processes;
pub mod redis;
pub mod relay;
pub mod released;
pub mod round_trips;
pub mod secrets;

/// Says that the calling test, or a part of it, can't run here. `.ci/test` doesn't count it as passed.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let line = format!("\nskipped test {}: {reason}\n", thread.name().unwrap_or("?"));
    // Not `eprintln!`, whose text is shown only for a test that fails.
    std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes()).unwrap();
}
