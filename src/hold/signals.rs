//! The signals that `hold` passes on to its command.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives INT, TERM, QUIT and HUP.
pub(super) struct Signals(Vec<(i32, Signal)>);

impl Signals {
    pub(super) fn new() -> io::Result<Signals> {
        let mut numbers = vec![libc::SIGINT, libc::SIGTERM, libc::SIGQUIT];
        // `nohup` ignores HUP, also for the command. The others are received even if they were ignored: a
        // shell without job control ignores INT and QUIT for each process that it starts in the background.
        if !is_ignored(libc::SIGHUP) {
            numbers.push(libc::SIGHUP);
        }
        let signals = numbers
            .into_iter()
            .map(|number| Ok((number, signal(SignalKind::from_raw(number))?)));
        Ok(Signals(signals.collect::<io::Result<_>>()?))
    }

    /// Waits for a signal, and returns its number.
    pub(super) async fn next(&mut self) -> i32 {
        poll_fn(|cx| {
            let mut signals = self.0.iter_mut();
            match signals.find_map(|(number, signal)| signal.poll_recv(cx).is_ready().then_some(*number)) {
                Some(number) => Poll::Ready(number),
                None => Poll::Pending,
            }
        })
        .await
    }
}

/// The exit code that shells give to a process that a signal has ended.
pub(super) fn exit_code_of(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

fn is_ignored(signal: i32) -> bool {
    // SAFETY: all zeros is a valid `sigaction`, and the call only fills it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}
