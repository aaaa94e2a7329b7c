//! Divides the memory of a connection between its streams: a few streams get large windows and buffers, many
//! get small ones. So a connection never takes more than 4 MiB (U2), and uploads that wait can't use up the
//! window that other streams need.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use h2::{FlowControl, StreamId};
use parking_lot::Mutex;

use super::socket::WeakSocket;

/// How many requests a client may have in flight on one connection.
pub const STREAMS_MAX: u32 = 128;
/// Up to this number, streams count as few.
const FEW: u32 = 4;
/// How many bytes a client may send on one stream before the gate has read them.
const WINDOW_OF_FEW: u32 = 128 * 1024;
const WINDOW_OF_MANY: u32 = 8 * 1024;
/// The same for all streams together. It also holds for streams that the client opens before it knows of the
/// smaller windows.
const TOTAL_OF_FEW: u32 = FEW * WINDOW_OF_FEW;
/// Some of many streams may already have sent as much as one of few may.
const TOTAL_OF_MANY: u32 = TOTAL_OF_FEW + STREAMS_MAX * WINDOW_OF_MANY;
/// How many bytes of an answer may wait for the client, or of a request for the backend.
const BUFFER_OF_FEW: usize = 64 * 1024;
pub const BUFFER_OF_MANY: usize = 8 * 1024;
/// Each head may have [`BUFFER_OF_MANY`] bytes. The larger heads of a connection share this many more.
/// Compressed heads cost the client almost nothing, and no window limits them.
const HEAD_EXCESS_MAX: usize = 512 * 1024;
/// A connection counts as one with few streams again after this time.
const CALM: Duration = Duration::from_secs(1);

/// What the streams of one connection share.
#[derive(Debug, Default)]
pub struct Share {
    pub socket: WeakSocket,
    /// How many streams are running.
    pub running: AtomicUsize,
    /// How many bytes of requests the client has sent.
    pub received: AtomicU64,
    /// How much of [`HEAD_EXCESS_MAX`] is in use.
    head_excess: AtomicUsize,
    /// The uploads that have used a part of a large window.
    uploads: Mutex<Vec<FlowControl>>,
}

impl Share {
    pub fn new(socket: WeakSocket) -> Share {
        Share {
            socket,
            ..Share::default()
        }
    }

    /// How much of one body may wait in the gate.
    pub fn buffer_max(&self) -> usize {
        match self.has_many_streams() {
            true => BUFFER_OF_MANY,
            false => BUFFER_OF_FEW,
        }
    }

    fn has_many_streams(&self) -> bool {
        self.running.load(Ordering::Relaxed) > FEW as usize
    }

    /// Whether a piece of an upload is larger than a stream's window should be. Its client has not heard of the
    /// small windows yet, or ignores them. Only the connection's window limits such a client.
    pub fn is_exceeded_by(&self, len: usize) -> bool {
        len > WINDOW_OF_MANY as usize && self.has_many_streams()
    }

    /// Takes room for a head of `len` bytes, until the result is dropped. `None` if no room is left.
    /// A single large head always gets room, because `max_header_bytes` may allow more than the limit.
    pub fn reserve_head(&self, len: usize) -> Option<HeadBudget<'_>> {
        let excess = len.saturating_sub(BUFFER_OF_MANY);
        let others = self.head_excess.fetch_add(excess, Ordering::Relaxed);
        let room = HeadBudget { share: self, excess };
        (excess == 0 || others == 0 || others + excess <= HEAD_EXCESS_MAX).then_some(room)
    }

    /// Remembers an unfinished upload for [`Share::reopen_windows`].
    pub fn note_upload(&self, flow: &FlowControl) {
        let mut uploads = self.uploads.lock();
        if has_large_window(flow) && uploads.iter().all(|known| known.stream_id() != flow.stream_id()) {
            uploads.push(flow.clone());
        }
    }

    /// The stream has ended. The h2 crate would keep it open for as long as it is remembered here.
    pub fn forget_upload(&self, stream: StreamId) {
        self.uploads.lock().retain(|flow| flow.stream_id() != stream);
    }

    /// Makes the h2 crate look again at windows that have become small. True if there were any.
    ///
    /// The crate saves up the updates for a large window, and doesn't send them when the window shrinks. The
    /// client would then wait for them for ever.
    pub fn reopen_windows(&self) -> bool {
        let mut uploads = self.uploads.lock();
        let before = uploads.len();
        for mut flow in uploads.extract_if(.., |flow| !has_large_window(flow)) {
            let _zero_is_never_too_much = flow.release_capacity(0);
        }
        uploads.len() < before
    }
}

fn has_large_window(flow: &FlowControl) -> bool {
    flow.used_capacity()
        .saturating_add_signed(flow.available_capacity())
        > WINDOW_OF_MANY as usize
}

/// The memory of one stream's head.
#[derive(Debug)]
pub struct HeadBudget<'s> {
    share: &'s Share,
    excess: usize,
}

impl Drop for HeadBudget<'_> {
    fn drop(&mut self) {
        self.share.head_excess.fetch_sub(self.excess, Ordering::Relaxed);
    }
}

/// The windows that the client of a connection has.
#[derive(Debug)]
pub struct Windows {
    load: Load,
    /// When there were last many streams.
    many_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Load {
    Few,
    Many,
    /// There are few streams again, but the client may still use the large total window. It has used it up
    /// once it has sent `until` bytes in all.
    Calming {
        until: u64,
    },
}

/// New windows for each stream, and for all streams together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Change {
    load: Load,
    pub stream: Option<u32>,
    pub total: Option<u32>,
}

impl Windows {
    /// The windows of a new connection.
    pub const FIRST: (u32, u32) = (WINDOW_OF_FEW, TOTAL_OF_FEW);

    pub fn new(now: Instant) -> Windows {
        Windows {
            load: Load::Few,
            many_at: now,
        }
    }

    /// The change that so many streams need. `received` is [`Share::received`].
    pub fn follow(&mut self, running: usize, received: u64) -> Option<Change> {
        let many = running > FEW as usize;
        if self.load == Load::Few && !many {
            return None;
        }
        let now = Instant::now();
        if many {
            self.many_at = now;
        }
        let (load, stream, total) = match (self.load, many) {
            (Load::Few, true) => (Load::Many, Some(WINDOW_OF_MANY), Some(TOTAL_OF_MANY)),
            (Load::Calming { .. }, true) => (Load::Many, None, Some(TOTAL_OF_MANY)),
            (Load::Many, false) if now - self.many_at >= CALM => {
                let until = received + u64::from(TOTAL_OF_MANY);
                (Load::Calming { until }, None, Some(TOTAL_OF_FEW))
            }
            (Load::Calming { until }, false) if received >= until => (Load::Few, Some(WINDOW_OF_FEW), None),
            (Load::Few | Load::Many | Load::Calming { .. }, _) => return None,
        };
        Some(Change { load, stream, total })
    }

    /// Notes that the client was told of the change.
    pub fn set(&mut self, change: Change) {
        self.load = change.load;
    }
}

#[cfg(test)]
mod tests {
    use super::{Load, TOTAL_OF_FEW, TOTAL_OF_MANY, WINDOW_OF_FEW, WINDOW_OF_MANY, Windows};
    use std::time::{Duration, Instant};

    fn follow(windows: &mut Windows, running: usize, received: u64) -> Option<(Option<u32>, Option<u32>)> {
        let change = windows.follow(running, received)?;
        windows.set(change);
        Some((change.stream, change.total))
    }

    #[test]
    fn many_streams_get_small_windows_and_few_get_large_ones_back_once_the_client_has_used_up_its_own() {
        let mut windows = Windows::new(Instant::now());
        assert_eq!(follow(&mut windows, 4, 0), None);
        let many = (Some(WINDOW_OF_MANY), Some(TOTAL_OF_MANY));
        assert_eq!(follow(&mut windows, 5, 0), Some(many));
        assert_eq!(follow(&mut windows, 100, 0), None);
        // A pause between two requests is no change.
        assert_eq!(follow(&mut windows, 0, 9), None);
        windows.many_at -= Duration::from_secs(2);
        assert_eq!(follow(&mut windows, 2, 10), Some((None, Some(TOTAL_OF_FEW))));
        assert_eq!(follow(&mut windows, 2, u64::from(TOTAL_OF_MANY)), None);
        let used_up = 10 + u64::from(TOTAL_OF_MANY);
        assert_eq!(
            follow(&mut windows, 2, used_up),
            Some((Some(WINDOW_OF_FEW), None))
        );
        assert_eq!(windows.load, Load::Few);
    }
}
