//! The log's writing thread. It takes formatted lines from the queue, and writes them in batches to the file or to
//! standard error. It reopens the file after a rotation, and counts the lines that could not be written.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tracing_appender::non_blocking::ErrorCounter;

use super::line::LogStyle;

/// The state that the writing thread shares with the rest of the process.
#[derive(Debug, Default)]
pub(crate) struct LogWriterState {
    /// Lines that reached the thread and could not be written.
    unwritten: AtomicU64,
    /// Lines that found the queue full.
    queue: OnceLock<ErrorCounter>,
    reopen: AtomicBool,
}

impl LogWriterState {
    /// Makes [`LogWriterState::dropped`] include the lines that the queue drops.
    pub(crate) fn watch_queue(&self, counter: ErrorCounter) {
        let _only_once = self.queue.set(counter);
    }

    pub(crate) fn dropped(&self) -> u64 {
        let queue = self.queue.get().map_or(0, ErrorCounter::dropped_lines);
        self.unwritten.load(Ordering::Relaxed) + queue as u64
    }

    pub(crate) fn request_reopen(&self) {
        self.reopen.store(true, Ordering::Relaxed);
    }
}

/// Where lines go.
#[derive(Debug)]
pub(crate) enum LogTarget {
    Stderr,
    File {
        path: PathBuf,
        /// `None` while it can't be opened.
        file: Option<File>,
    },
}

impl LogTarget {
    /// Opens the file, or creates it. A full disk is no error: each later line tries again to open the file.
    pub(crate) fn file(path: PathBuf) -> io::Result<LogTarget> {
        let file = match open(&path) {
            Ok(file) => Some(file),
            Err(error) if is_temporary(&error) => None,
            Err(error) => return Err(error),
        };
        Ok(LogTarget::File { path, file })
    }

    /// Opens the file again if the path leads to another file now. If that fails, the log goes on in the old
    /// file, unless that file was deleted.
    fn reopen_if_moved(&mut self, reopen: bool) -> io::Result<()> {
        let LogTarget::File { path, file } = self else {
            return Ok(());
        };
        if !reopen && file.as_ref().is_some_and(|file| is_at_path(file, path)) {
            return Ok(());
        }
        match open(path) {
            Ok(new) => *file = Some(new),
            Err(error) => {
                file.take_if(|file| file.metadata().is_ok_and(|found| found.nlink() == 0));
                return Err(error);
            }
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            LogTarget::Stderr => io::stderr().write(bytes),
            LogTarget::File { file: Some(file), .. } => file.write(bytes),
            LogTarget::File { file: None, .. } => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    // Without O_NONBLOCK the call would wait for a pipe that has no reader.
    OpenOptions::new()
        .create(true)
        .append(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(path)
}

/// Whether the error may pass by itself: a full disk, or a pipe that has no reader yet.
fn is_temporary(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ENXIO)
        || matches!(
            error.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        )
}

fn is_at_path(file: &File, path: &Path) -> bool {
    match (file.metadata(), path.metadata()) {
        (Ok(open), Ok(found)) => (open.dev(), open.ino()) == (found.dev(), found.ino()),
        (_, _) => false,
    }
}

/// Writes the lines of the queue. It reports no errors to the queue, since the queue can't handle them.
#[derive(Debug)]
pub(crate) struct LogWriter {
    target: LogTarget,
    style: LogStyle,
    state: Arc<LogWriterState>,
    /// Lines that are written together.
    batch: Vec<u8>,
    /// How many dropped lines the log has reported.
    reported: u64,
    /// The last write ended in the middle of a line.
    ends_mid_line: bool,
    /// The log has reported that the file can't be opened again.
    has_reported_reopen_error: bool,
}

/// The size of a write when many lines wait.
const BATCH_BYTES: usize = 32 * 1024;

impl LogWriter {
    pub(crate) fn new(target: LogTarget, style: LogStyle, state: Arc<LogWriterState>) -> LogWriter {
        LogWriter {
            target,
            style,
            state,
            batch: Vec::new(),
            reported: 0,
            ends_mid_line: false,
            has_reported_reopen_error: false,
        }
    }

    fn write_batch(&mut self) {
        if self.batch.is_empty() {
            return;
        }
        let followed = self
            .target
            .reopen_if_moved(self.state.reopen.swap(false, Ordering::Relaxed));
        if let Err(error) = &followed
            && !self.has_reported_reopen_error
        {
            let line = self.style.not_opened(&error.to_string());
            self.put(line.as_bytes());
        }
        self.has_reported_reopen_error = followed.is_err();
        let batch = std::mem::take(&mut self.batch);
        if self.put(&batch) {
            self.report_dropped();
        }
        self.batch = batch;
        self.batch.clear();
    }

    /// Reports how many lines are missing, once writing works again.
    fn report_dropped(&mut self) {
        let dropped = self.state.dropped();
        if dropped > self.reported {
            let line = self.style.dropped_lines(dropped - self.reported);
            if self.put(line.as_bytes()) {
                self.reported = dropped;
            }
        }
    }

    /// Writes whole lines. Returns false if some of them are lost.
    fn put(&mut self, lines: &[u8]) -> bool {
        if self.ends_mid_line && self.target.write(b"\n").is_ok() {
            self.ends_mid_line = false;
        }
        let mut left = lines;
        while !left.is_empty() {
            match self.target.write(left) {
                Ok(taken @ 1..) => left = &left[taken..],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(_) | Err(_) => {
                    self.ends_mid_line |=
                        left.len() < lines.len() && lines[lines.len() - left.len() - 1] != b'\n';
                    let lost = memchr::memchr_iter(b'\n', left).count() as u64;
                    self.state.unwritten.fetch_add(lost, Ordering::Relaxed);
                    return false;
                }
            }
        }
        true
    }
}

impl Write for LogWriter {
    /// Adds one line to the batch.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.batch.len() + line.len() > BATCH_BYTES {
            self.write_batch();
        }
        self.batch.extend_from_slice(line);
        Ok(line.len())
    }

    /// Called when no more lines wait.
    fn flush(&mut self) -> io::Result<()> {
        self.write_batch();
        Ok(())
    }
}
