//! The log: one line for each event, written by a thread of its own.
//!
//! Code that logs never waits. Lines go through a bounded queue. If the queue or the disk is full, or the
//! reader has gone, lines are dropped and counted, and the log reports their number once writing works again.

mod line;
mod writer;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{LevelFilter, filter_fn};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Registry, reload};

pub use self::line::LogStyle;
pub(crate) use self::line::{LINE_BYTES_MAX, VALUE_BYTES_MAX};
use self::writer::{LogTarget, LogWriter, LogWriterState};
use super::record;

/// How the log is written.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The format of a line.
    pub style: LogStyle,
    /// The least severe level that is written.
    pub level: LevelFilter,
    /// The file; `None` means standard error.
    pub file: Option<PathBuf>,
}

/// The running log.
#[derive(Debug)]
pub struct RunningLog {
    handle: LogHandle,
    guard: WorkerGuard,
}

/// A handle to control the log from any part of the program.
#[derive(Clone, Debug)]
pub struct LogHandle {
    state: Arc<LogWriterState>,
    set_level: reload::Handle<LevelFilter, Registry>,
}

/// How many lines may wait for the writing thread. Each has at most [`LINE_BYTES_MAX`] bytes, so they take 16
/// MiB at most.
const QUEUE_LINES_MAX: usize = 2048;
/// How long the process waits at its end for lines that are not written yet.
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_millis(1500);

/// Starts the log for the whole process. From here on panics are logged too.
///
/// # Errors
/// The file can't be opened for another reason than a full disk.
pub fn start(options: LogOptions) -> io::Result<RunningLog> {
    let target = options.file.map_or(Ok(LogTarget::Stderr), LogTarget::file)?;
    let state = Arc::new(LogWriterState::default());
    let out = LogWriter::new(target, options.style, Arc::clone(&state));
    let (queue, guard) = NonBlockingBuilder::default()
        .buffered_lines_limit(QUEUE_LINES_MAX)
        .lossy(true)
        .thread_name("fencegate-log")
        .finish(out);
    state.watch_queue(queue.error_counter());
    let (level, set_level) = reload::Layer::new(LevelFilter::INFO);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(queue)
        // The library would write its errors to standard error, which may be closed or full.
        .log_internal_errors(false)
        .event_format(options.style);
    // These libraries log each attempt to connect, without the service's name. The watcher reports the outcome.
    let useful = filter_fn(|source| {
        !["zookeeper_client", "kube_client"]
            .iter()
            .any(|name| source.target().starts_with(name))
    });
    tracing_subscriber::registry()
        .with(level)
        .with(useful)
        .with(lines)
        .init();
    // The standard hook writes to standard error, and would wait for a reader that has stalled.
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(tracing::field::display);
        let why = panic.payload_as_str().unwrap_or("no text");
        tracing::error!(place, why, "a part of fencegate has panicked; this is a bug");
    }));
    let lines = LogHandle { state, set_level };
    lines.set_level(options.level);
    Ok(RunningLog { handle: lines, guard })
}

impl RunningLog {
    /// The handle to control the log.
    #[must_use]
    pub fn lines(&self) -> LogHandle {
        self.handle.clone()
    }

    /// Waits until all lines are written, but only for a short time, since a reader that has stalled must not
    /// keep the process alive.
    pub fn finish(self) {
        let (done, ended) = mpsc::channel();
        let guard = self.guard;
        // Drop the guard on another thread. If the queue is full, the guard prints to standard output, and that may
        // block too.
        let flush = std::thread::Builder::new().spawn(move || {
            drop(guard);
            let _gave_up = done.send(());
        });
        if flush.is_ok() {
            let _late = ended.recv_timeout(FINAL_FLUSH_TIMEOUT);
        }
    }
}

impl LogHandle {
    /// How many lines could not be written since the start.
    #[must_use]
    pub(crate) fn dropped(&self) -> u64 {
        self.state.dropped()
    }

    /// The next line opens the log file again, as after a rotation.
    pub(crate) fn reopen(&self) {
        self.state.request_reopen();
    }

    /// From now on lines of this level and the more severe ones are written.
    pub(crate) fn set_level(&self, level: LevelFilter) {
        // Log this warning before the change, because the new level may hide it too.
        if level < LevelFilter::INFO && self.set_level.clone_current() >= Some(LevelFilter::INFO) {
            tracing::warn!("{}", record::QUIET);
        }
        // It only fails if the log has ended.
        let _nobody_reads = self.set_level.modify(|present| *present = level);
    }
}
