//! The signals that would end or stop `hold`. None may do that directly: the job would run on, and nobody
//! would renew its lock. So they are blocked, and read from a descriptor.

use std::fs::File;
use std::io::{self, Read};
use std::mem::{offset_of, zeroed};
use std::os::fd::FromRawFd;
use std::ptr::null_mut;
use std::time::{Duration, Instant};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Receives the signals.
pub(super) struct Signals {
    file: AsyncFd<File>,
    /// The last request to end, and when it came.
    last: Option<(i32, Instant)>,
}

/// A signal that has come.
#[derive(Clone, Copy)]
pub(super) struct Signal {
    pub(super) number: i32,
    /// The terminal has sent it to the whole process group of `hold`.
    pub(super) is_from_terminal: bool,
}

impl Signals {
    /// Must be called while the process has one thread. Later threads inherit which signals are blocked.
    pub(super) fn new() -> io::Result<Signals> {
        // `nohup` ignores HUP, also for the command. But a shell without job control ignores INT and QUIT for
        // each process that it starts in the background.
        let all = (1..=libc::SIGSYS).chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
        let wanted = all.filter(|number| !HARMLESS.contains(number));
        let set = set_of(wanted.filter(|&number| ALWAYS.contains(&number) || !is_ignored(number)));
        // SAFETY: the set lives through the calls, and nothing else owns the new descriptor.
        let file = unsafe {
            libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, null_mut());
            match libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK) {
                -1 => return Err(io::Error::last_os_error()),
                descriptor => File::from_raw_fd(descriptor),
            }
        };
        // SAFETY: the file owns its descriptor, and is never replaced.
        let file = unsafe { AsyncFd::register_with_interest(file, Interest::READABLE) }?;
        Ok(Signals { file, last: None })
    }

    /// Waits for a signal.
    pub(super) async fn next(&mut self) -> Signal {
        loop {
            let signal = self.read().await;
            // `timeout` sends its signal twice: to this process, and to its group.
            let is_echo =
                |(number, at): (i32, Instant)| number == signal.number && at.elapsed() < ECHO_WITHIN;
            if !self.last.is_some_and(is_echo) {
                self.last = signal.asks_to_end().then(|| (signal.number, Instant::now()));
                return signal;
            }
        }
    }

    async fn read(&self) -> Signal {
        let mut info = [0; size_of::<libc::signalfd_siginfo>()];
        let reading = self
            .file
            .async_io(Interest::READABLE, |mut file| file.read(&mut info));
        reading
            .await
            .expect("a signalfd can be read into a buffer of this size");
        let field = |at: usize| i32::from_ne_bytes([info[at], info[at + 1], info[at + 2], info[at + 3]]);
        let number = field(offset_of!(libc::signalfd_siginfo, ssi_signo));
        let is_from_kernel = field(offset_of!(libc::signalfd_siginfo, ssi_code)) == libc::SI_KERNEL;
        let has_key = STOPS.contains(&number) || matches!(number, libc::SIGINT | libc::SIGQUIT);
        Signal {
            number,
            is_from_terminal: is_from_kernel && has_key,
        }
    }

    /// While no job runs: waits for a signal that ends a process, and returns its number.
    pub(super) async fn ending(&mut self) -> i32 {
        loop {
            match self.next().await {
                signal if signal.stops() => obey(signal.number, || {}),
                signal => return signal.number,
            }
        }
    }
}

impl Signal {
    /// A signal that `hold` sends of its own accord.
    pub(super) fn own(number: i32) -> Signal {
        Signal {
            number,
            is_from_terminal: false,
        }
    }

    /// Whether it stops a process until that gets CONT.
    pub(super) fn stops(self) -> bool {
        STOPS.contains(&self.number)
    }

    /// Whether it is one of the usual requests to end.
    pub(super) fn asks_to_end(self) -> bool {
        ALWAYS.contains(&self.number) || self.number == libc::SIGHUP
    }
}

/// Calls `prepare`, and then lets the signal have its usual effect on this process. A CONT that comes
/// meanwhile cancels a signal that stops.
pub(super) fn obey(number: i32, prepare: impl FnOnce()) {
    let set = set_of([number]);
    // SAFETY: the set lives through the calls.
    unsafe {
        libc::signal(number, libc::SIG_DFL);
        libc::raise(number);
        prepare();
        libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const set, null_mut());
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, null_mut());
    }
}

/// Gives a new process the usual handling of signals. It may be called between fork and exec.
pub(super) fn reset() {
    // fencegate ignores XFSZ.
    for number in ALWAYS.into_iter().chain([libc::SIGXFSZ]) {
        // SAFETY: no memory is involved.
        unsafe { libc::signal(number, libc::SIG_DFL) };
    }
    crate::locks::unblock_signals();
}

/// The exit code that shells give to a process that a signal has ended.
pub(super) fn exit_code_of(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

fn set_of(numbers: impl IntoIterator<Item = i32>) -> libc::sigset_t {
    // SAFETY: all zeros is the empty set, and the calls only change it.
    unsafe {
        let mut set: libc::sigset_t = zeroed();
        for number in numbers {
            libc::sigaddset(&raw mut set, number);
        }
        set
    }
}

fn is_ignored(signal: i32) -> bool {
    // SAFETY: all zeros is a valid `sigaction`, and the call only fills it.
    unsafe {
        let mut action: libc::sigaction = zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}

const ECHO_WITHIN: Duration = Duration::from_millis(100);
/// These are received even if they were ignored.
const ALWAYS: [i32; 3] = [libc::SIGINT, libc::SIGTERM, libc::SIGQUIT];
const STOPS: [i32; 3] = [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];
/// These neither end nor stop a process.
const HARMLESS: [i32; 4] = [libc::SIGCHLD, libc::SIGCONT, libc::SIGURG, libc::SIGWINCH];
