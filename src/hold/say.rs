//! Messages of `hold` on standard error. A separate thread writes them: a write can block if the reader has
//! stalled, and `hold` must still renew the lock and end the command in time.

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
    /// The thread answers when it has written all lines before this one.
    End(Sender<()>),
}

static REDACTORS: OnceLock<Vec<UrlRedactor>> = OnceLock::new();
/// The messages of a run that may yet be skipped.
static DEFERRED: Mutex<Option<Vec<String>>> = Mutex::new(None);
static LINES: LazyLock<SyncSender<WriterMessage>> = LazyLock::new(|| {
    let (lines, to_write) = sync_channel(LINES_MAX);
    // If the system gives no thread, the messages are lost.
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

/// Writes a message, which has the form of a `println!`. It never waits: if too many lines wait already, the
/// message is dropped.
macro_rules! say {
    ($($text:tt)*) => { $crate::hold::say::write(&format!($($text)*)) };
}
pub(super) use say;

/// From now on, the warnings of the locks are shown, and no message shows what may be a password in their URLs.
pub(super) fn begin(locks: &[LockSpec]) {
    warnings::show_with(|text| say!("warning: {text}"));
    begin_quietly(locks);
}

/// The same without the warnings.
pub(super) fn begin_quietly(locks: &[LockSpec]) {
    REDACTORS.get_or_init(|| locks.iter().map(|lock| UrlRedactor::of(&lock.url)).collect());
}

/// Keeps the next messages back. A run that is skipped prints nothing, not even a warning.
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
        let _late = all_written.recv_timeout(LAST_LINES_MAX);
    }
}

const LINES_MAX: usize = 64;
const LAST_LINES_MAX: Duration = Duration::from_millis(500);
