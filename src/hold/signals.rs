//! Receives the signals that would terminate or suspend `fencegate hold`, which runs a job (the user's command) under a
//! lock.
//!
//! No signal may have its default effect directly, because the job would run on while nothing renews its lock. So the
//! signals are blocked, and read from a signalfd(2). The caller then passes them on to the job.

pub(super) mod inherited;
mod witness;

use std::fs::File;
use std::io::{self, Read};
use std::mem::{offset_of, zeroed};
use std::os::fd::FromRawFd;
use std::ptr::null_mut;
use std::time::{Duration, Instant};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::sleep;

use self::witness::GroupSignalWitness;

/// The stream of signals that `hold` receives.
pub(super) struct SignalStream {
    file: AsyncFd<File>,
    /// The last signal that asked `hold` to end, and when it came. This detects duplicates.
    last: Option<(i32, Instant)>,
    /// A helper process that shows whether a signal went to the whole process group. Set only if the job is in that group.
    witness: Option<GroupSignalWitness>,
    was_group_interrupted: bool,
}

/// A signal that `hold` has received, or that it sends to the job.
#[derive(Clone, Copy)]
pub(super) struct JobSignal {
    pub(super) number: i32,
    /// Whether it was sent to the whole process group of `hold`. Without a terminal this isn't needed, and is false.
    pub(super) has_reached_group: bool,
    /// Whether `hold` was started with this signal ignored. Then it neither terminates nor suspends anything.
    pub(super) is_ignored: bool,
}

/// The bytes of one signal in a signalfd.
type SignalInfo = [u8; size_of::<libc::signalfd_siginfo>()];

impl SignalStream {
    /// Blocks the signals and opens the signalfd. Call this while the process has one thread; later threads
    /// inherit the mask.
    pub(super) fn new() -> io::Result<SignalStream> {
        let set = set_of(all_numbers().filter(|number| !NOT_PASSED_ON.contains(number)));
        // SAFETY: the set lives through the calls, and nothing else owns the new descriptor.
        let file = unsafe {
            // If SIGCHLD stayed ignored, the exit status of child processes would be lost.
            libc::signal(libc::SIGCHLD, libc::SIG_DFL);
            libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, null_mut());
            match libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK) {
                -1 => return Err(io::Error::last_os_error()),
                descriptor => File::from_raw_fd(descriptor),
            }
        };
        // SAFETY: the file owns its descriptor, and is never replaced.
        let file = unsafe { AsyncFd::register_with_interest(file, Interest::READABLE) }?;
        Ok(SignalStream {
            file,
            last: None,
            witness: None,
            was_group_interrupted: false,
        })
    }

    /// From now on, [`JobSignal::has_reached_group`] is also known for signals that don't come from the terminal's
    /// keyboard.
    pub(super) fn watch_group(&mut self) {
        self.witness = Some(GroupSignalWitness::start());
    }

    /// Whether the caller of `hold` has got an INT too, as after Ctrl-C.
    pub(super) fn was_group_interrupted(&self) -> bool {
        self.was_group_interrupted
    }

    /// Waits for a signal.
    pub(super) async fn next(&mut self) -> JobSignal {
        loop {
            if let Some(signal) = self.read().await {
                return signal;
            }
        }
    }

    /// Takes a signal that has already come, even if the runtime hasn't reported it yet.
    pub(super) fn try_next(&mut self) -> Option<JobSignal> {
        let mut info: SignalInfo = [0; _];
        while self.file.get_ref().read(&mut info).is_ok() {
            if let Some(signal) = self.record(&info) {
                return Some(signal);
            }
        }
        None
    }

    /// Reads one signal. `None` if none has come yet.
    async fn read(&mut self) -> Option<JobSignal> {
        let mut info: SignalInfo = [0; _];
        let reading = self
            .file
            .async_io(Interest::READABLE, |mut file| file.read(&mut info));
        tokio::select! {
            biased;
            read = reading => read.expect("a signalfd can be read into a buffer of this size"),
            () = sleep(STRAY_AFTER), if self.witness.is_some() => {
                self.witness.as_mut()?.forget_strays();
                return None;
            }
        };
        self.record(&info)
    }

    /// Notes a signal that was read. `None` for a duplicate, and for the PIPE or XFSZ that a failed write of this process
    /// causes.
    fn record(&mut self, info: &SignalInfo) -> Option<JobSignal> {
        let field = |at: usize| i32::from_ne_bytes([info[at], info[at + 1], info[at + 2], info[at + 3]]);
        let number = field(offset_of!(libc::signalfd_siginfo, ssi_signo));
        let sender = field(offset_of!(libc::signalfd_siginfo, ssi_pid));
        if matches!(number, libc::SIGPIPE | libc::SIGXFSZ) && sender.cast_unsigned() == std::process::id() {
            return None;
        }
        let is_from_kernel = field(offset_of!(libc::signalfd_siginfo, ssi_code)) == libc::SI_KERNEL;
        let is_of_terminal =
            STOP_SIGNALS.contains(&number) || matches!(number, libc::SIGINT | libc::SIGQUIT | libc::SIGWINCH);
        let is_witnessed = self
            .witness
            .as_mut()
            .is_some_and(|witness| witness.was_sent_to_group(number));
        let signal = JobSignal {
            number,
            has_reached_group: is_witnessed || is_from_kernel && is_of_terminal,
            is_ignored: inherited::is_ignored(number),
        };
        self.was_group_interrupted |=
            number == libc::SIGINT && signal.has_reached_group && !signal.is_ignored;
        // `timeout` sends its signal twice: to this process, and to its group.
        let is_duplicate = |(last, at): (i32, Instant)| last == number && at.elapsed() < DUPLICATE_WINDOW;
        if self.last.is_some_and(is_duplicate) {
            return None;
        }
        self.last = signal.asks_to_end().then(|| (number, Instant::now()));
        Some(signal)
    }

    /// Waits for a signal that would terminate a process, and returns its number. Use this only while no job runs.
    pub(super) async fn next_terminating(&mut self) -> i32 {
        loop {
            match self.next().await {
                signal if signal.stops() => raise_with_default_action(signal.number, || {}),
                signal if signal.may_terminate() => return signal.number,
                _ => {}
            }
        }
    }
}

impl JobSignal {
    /// A signal that `hold` itself sends, and doesn't only pass on.
    pub(super) fn own(number: i32) -> JobSignal {
        JobSignal {
            number,
            has_reached_group: false,
            is_ignored: false,
        }
    }

    /// Whether it suspends a process until CONT.
    pub(super) fn stops(self) -> bool {
        self.is_one_of(&STOP_SIGNALS)
    }

    /// Whether it terminates a process that has no handler.
    pub(super) fn may_terminate(self) -> bool {
        !self.is_ignored && !self.stops() && self.number != libc::SIGWINCH
    }

    /// Whether it is TERM, INT, QUIT or HUP, the usual requests to end.
    pub(super) fn asks_to_end(self) -> bool {
        self.is_term_or_int() || self.is_one_of(&[libc::SIGQUIT, libc::SIGHUP])
    }

    /// Whether it is TERM or INT. Services take these as a request to end, but often survive HUP and QUIT.
    pub(super) fn is_term_or_int(self) -> bool {
        self.is_one_of(&[libc::SIGTERM, libc::SIGINT])
    }

    fn is_one_of(self, numbers: &[i32]) -> bool {
        !self.is_ignored && numbers.contains(&self.number)
    }
}

/// Raises the signal, calls `prepare`, and then lets the signal have its default effect on this process. A CONT that
/// comes during `prepare` cancels a suspending signal.
pub(super) fn raise_with_default_action(number: i32, prepare: impl FnOnce()) {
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

/// The exit code that shells give to a process that a signal has ended.
pub(super) fn exit_code_of(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// All standard and real-time signals. The numbers between the two ranges are reserved by the C library.
fn all_numbers() -> impl Iterator<Item = i32> {
    (1..=libc::SIGSYS).chain(libc::SIGRTMIN()..=libc::SIGRTMAX())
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

const DUPLICATE_WINDOW: Duration = Duration::from_millis(100);
/// After this time without a signal, signals that reached only the [`GroupSignalWitness`] are forgotten.
const STRAY_AFTER: Duration = Duration::from_millis(500);
const STOP_SIGNALS: [i32; 3] = [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];
/// Signals that concern only `hold` itself, and neither terminate nor suspend it.
const NOT_PASSED_ON: [i32; 3] = [libc::SIGCHLD, libc::SIGCONT, libc::SIGURG];
