//! The `say!` macro, which prints the messages of `hold` on standard error, with passwords redacted.
//!
//! A separate thread does the writing. A write can block if the reader has stalled, and `hold` must still renew the
//! lock and terminate the command in time.

use std::io::Write;
use std::sync::mpsc::{Sender, SyncSender, channel, sync_channel};
use std::sync::{LazyLock, OnceLock};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::LockSpec;
use crate::base::url::UrlRedactor;
use crate::clients::warnings;

enum WriterMessage {
    Text(String),
    /// Asks the thread to signal on this channel when it has written all earlier lines.
    End(Sender<()>),
}

static REDACTORS: OnceLock<Vec<UrlRedactor>> = OnceLock::new();
/// The messages that are held back, because the run may yet be skipped (`--if-busy skip`).
static DEFERRED: Mutex<Option<Vec<String>>> = Mutex::new(None);
static LINES: LazyLock<SyncSender<WriterMessage>> = LazyLock::new(|| {
    let (lines, to_write) = sync_channel(LINES_MAX);
    // If the thread can't be started, the messages are lost.
    let _thread = thread::Builder::new().spawn(move || {
        for line in to_write {
            match line {
                WriterMessage::Text(text) => drop(std::io::stderr().write_all(text.as_bytes())),
                WriterMessage::End(written) => drop(written.send(())),
            }
        }
    });
    lines
});

/// Prints a message, with the arguments of `println!`. It never blocks: if the queue is full, the message is dropped.
macro_rules! say {
    ($($text:tt)*) => { $crate::hold::say::write(&format!($($text)*)) };
}
pub(super) use say;

/// Starts to show the warnings of the lock clients, and to redact possible passwords of the locks' URLs in all
/// messages.
pub(super) fn begin(locks: &[LockSpec]) {
    warnings::show_with(|text| say!("warning: {text}"));
    begin_quietly(locks);
}

/// Starts to redact possible passwords of the locks' URLs, but shows no warnings of the lock clients.
pub(super) fn begin_quietly(locks: &[LockSpec]) {
    REDACTORS.get_or_init(|| locks.iter().map(|lock| UrlRedactor::of(&lock.url)).collect());
}

/// Holds the following messages back. A run that is skipped prints nothing, not even a warning.
pub(super) fn defer() {
    *DEFERRED.lock() = Some(Vec::new());
}

pub(super) fn stop_deferring() {
    let deferred = DEFERRED.lock().take();
    deferred.into_iter().flatten().for_each(|text| write(&text));
}

pub(super) fn discard() {
    *DEFERRED.lock() = None;
}

pub(super) fn redacted(text: String) -> String {
    let all = REDACTORS.get().into_iter().flatten();
    all.fold(text, |text, words| words.redact(&text))
}

pub(super) fn write(text: &str) {
    if let Some(deferred) = &mut *DEFERRED.lock() {
        deferred.truncate(LINES_MAX - 1);
        return deferred.push(text.to_owned());
    }
    let text = redacted(text.to_owned());
    let _dropped = LINES.try_send(WriterMessage::Text(format!("fencegate hold: {text}\n")));
}

/// Waits a moment until the last lines are written.
pub(super) fn finish() {
    stop_deferring();
    let (written, all_written) = channel();
    if LINES.try_send(WriterMessage::End(written)).is_ok() {
        let _late = all_written.recv_timeout(FLUSH_TIMEOUT);
    }
}

const LINES_MAX: usize = 64;
/// How long [`finish`] waits.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
