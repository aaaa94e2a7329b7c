//! Divides the memory of an HTTP/2 connection between its streams. A few streams get large flow-control windows and
//! buffers, and many streams get small ones. So a connection never takes more than 4 MiB, and uploads that wait can't
//! use up the window that other streams need.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use h2::{FlowControl, StreamId};
use parking_lot::Mutex;

use super::socket::WeakSocket;

/// How many requests a client may have in flight on one connection.
pub(crate) const STREAMS_MAX: u32 = 128;
/// A connection with up to this many streams has "few" streams. With more, it has "many".
const FEW_STREAMS_MAX: u32 = 4;
/// How many bytes a client may send on one stream before the gate has read them.
const WINDOW_OF_FEW: u32 = 128 * 1024;
const WINDOW_OF_MANY: u32 = 8 * 1024;
/// The connection's window while there are few streams. It also limits the streams that the client opens before it
/// has learned of the smaller windows.
const CONNECTION_WINDOW_OF_FEW: u32 = FEW_STREAMS_MAX * WINDOW_OF_FEW;
/// The connection's window while there are many streams. A few of them may already have filled a large window.
const CONNECTION_WINDOW_OF_MANY: u32 = CONNECTION_WINDOW_OF_FEW + STREAMS_MAX * WINDOW_OF_MANY;
/// How many bytes of a response may wait for the client, or of a request for the backend.
const BUFFER_OF_FEW: usize = 64 * 1024;
pub(crate) const BUFFER_OF_MANY: usize = 8 * 1024;
/// Each request head (its decoded headers) may have [`BUFFER_OF_MANY`] bytes. The larger heads of a connection share
/// this many more. The limit is needed because compressed headers cost the client almost nothing, and no window limits
/// them.
const HEAD_EXCESS_MAX: usize = 512 * 1024;
/// How long a connection must have had few streams before its windows begin to change back.
const COOLDOWN: Duration = Duration::from_secs(1);

/// What the streams of one connection share.
#[derive(Debug, Default)]
pub(crate) struct ConnectionBudget {
    pub(crate) socket: WeakSocket,
    /// How many streams are running.
    pub(crate) running: AtomicUsize,
    /// How many bytes of requests the client has sent.
    pub(crate) received: AtomicU64,
    /// How much of [`HEAD_EXCESS_MAX`] is in use.
    head_excess: AtomicUsize,
    /// The uploads that have used a part of a large window.
    uploads: Mutex<Vec<FlowControl>>,
}

impl ConnectionBudget {
    pub(crate) fn new(socket: WeakSocket) -> ConnectionBudget {
        ConnectionBudget {
            socket,
            ..ConnectionBudget::default()
        }
    }

    /// How much of one body may wait in the gate.
    pub(crate) fn buffer_max(&self) -> usize {
        match self.has_many_streams() {
            true => BUFFER_OF_MANY,
            false => BUFFER_OF_FEW,
        }
    }

    fn has_many_streams(&self) -> bool {
        self.running.load(Ordering::Relaxed) > FEW_STREAMS_MAX as usize
    }

    /// Whether a piece of an upload is larger than a stream's window should be. The client then has not received the
    /// smaller window size yet, or ignores it. Only the connection's window limits such a client.
    pub(crate) fn exceeds_stream_window(&self, len: usize) -> bool {
        len > WINDOW_OF_MANY as usize && self.has_many_streams()
    }

    /// Takes room for a head of `len` bytes, until the result is dropped. `None` if no room is left.
    /// A single large head always gets room, because `max_header_bytes` may allow more than the limit.
    pub(crate) fn reserve_head(&self, len: usize) -> Option<HeadBudget<'_>> {
        let excess = len.saturating_sub(BUFFER_OF_MANY);
        let others = self.head_excess.fetch_add(excess, Ordering::Relaxed);
        let room = HeadBudget { budget: self, excess };
        (excess == 0 || others == 0 || others + excess <= HEAD_EXCESS_MAX).then_some(room)
    }

    /// Remembers an unfinished upload for [`ConnectionBudget::reopen_windows`].
    pub(crate) fn track_upload(&self, flow: &FlowControl) {
        let mut uploads = self.uploads.lock();
        if has_large_window(flow) && uploads.iter().all(|known| known.stream_id() != flow.stream_id()) {
            uploads.push(flow.clone());
        }
    }

    /// Call this when the stream has ended. The h2 crate keeps a stream open while `uploads` has a handle to it.
    pub(crate) fn forget_upload(&self, stream: StreamId) {
        self.uploads.lock().retain(|flow| flow.stream_id() != stream);
    }

    /// Makes the h2 crate send the pending updates of windows that have shrunk. True if there were any.
    ///
    /// The crate batches the updates for a large window, and doesn't send them when the window shrinks. The
    /// client would then wait for these updates for ever.
    pub(crate) fn reopen_windows(&self) -> bool {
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
pub(crate) struct HeadBudget<'s> {
    budget: &'s ConnectionBudget,
    excess: usize,
}

impl Drop for HeadBudget<'_> {
    fn drop(&mut self) {
        self.budget.head_excess.fetch_sub(self.excess, Ordering::Relaxed);
    }
}

/// The windows that the client of a connection has.
#[derive(Debug)]
pub(crate) struct FlowWindows {
    load: StreamLoad,
    /// When there were last many streams.
    many_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StreamLoad {
    Few,
    Many,
    /// There are few streams again, but the client may still use the large connection window. That window is used up
    /// when the connection has received `until` bytes in total.
    CoolingDown {
        until: u64,
    },
}

/// New windows for each stream, and for all streams together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WindowChange {
    load: StreamLoad,
    pub(crate) stream: Option<u32>,
    pub(crate) total: Option<u32>,
}

impl FlowWindows {
    /// The stream window and the connection window of a new connection.
    pub(crate) const FIRST: (u32, u32) = (WINDOW_OF_FEW, CONNECTION_WINDOW_OF_FEW);

    pub(crate) fn new(now: Instant) -> FlowWindows {
        FlowWindows {
            load: StreamLoad::Few,
            many_at: now,
        }
    }

    /// The change of windows that `running` streams need, if any. `received` is [`ConnectionBudget::received`].
    pub(crate) fn follow(&mut self, running: usize, received: u64) -> Option<WindowChange> {
        let many = running > FEW_STREAMS_MAX as usize;
        if self.load == StreamLoad::Few && !many {
            return None;
        }
        let now = Instant::now();
        if many {
            self.many_at = now;
        }
        let (load, stream, total) = match (self.load, many) {
            (StreamLoad::Few, true) => (
                StreamLoad::Many,
                Some(WINDOW_OF_MANY),
                Some(CONNECTION_WINDOW_OF_MANY),
            ),
            (StreamLoad::CoolingDown { .. }, true) => {
                (StreamLoad::Many, None, Some(CONNECTION_WINDOW_OF_MANY))
            }
            (StreamLoad::Many, false) if now - self.many_at >= COOLDOWN => {
                let until = received + u64::from(CONNECTION_WINDOW_OF_MANY);
                (
                    StreamLoad::CoolingDown { until },
                    None,
                    Some(CONNECTION_WINDOW_OF_FEW),
                )
            }
            (StreamLoad::CoolingDown { until }, false) if received >= until => {
                (StreamLoad::Few, Some(WINDOW_OF_FEW), None)
            }
            (StreamLoad::Few | StreamLoad::Many | StreamLoad::CoolingDown { .. }, _) => return None,
        };
        Some(WindowChange { load, stream, total })
    }

    /// Notes that the client was told of the change.
    pub(crate) fn set(&mut self, change: WindowChange) {
        self.load = change.load;
    }
}

#[cfg(test)]
mod tests {
    use super::{
        CONNECTION_WINDOW_OF_FEW, CONNECTION_WINDOW_OF_MANY, FlowWindows, StreamLoad, WINDOW_OF_FEW,
        WINDOW_OF_MANY,
    };
    use std::time::{Duration, Instant};

    fn follow(
        windows: &mut FlowWindows,
        running: usize,
        received: u64,
    ) -> Option<(Option<u32>, Option<u32>)> {
        let change = windows.follow(running, received)?;
        windows.set(change);
        Some((change.stream, change.total))
    }

    #[test]
    fn many_streams_get_small_windows_and_few_get_large_ones_back_once_the_client_has_used_up_its_own() {
        let mut windows = FlowWindows::new(Instant::now());
        assert_eq!(follow(&mut windows, 4, 0), None);
        let many = (Some(WINDOW_OF_MANY), Some(CONNECTION_WINDOW_OF_MANY));
        assert_eq!(follow(&mut windows, 5, 0), Some(many));
        assert_eq!(follow(&mut windows, 100, 0), None);
        // A pause between two requests is no change.
        assert_eq!(follow(&mut windows, 0, 9), None);
        windows.many_at -= Duration::from_secs(2);
        assert_eq!(
            follow(&mut windows, 2, 10),
            Some((None, Some(CONNECTION_WINDOW_OF_FEW)))
        );
        assert_eq!(
            follow(&mut windows, 2, u64::from(CONNECTION_WINDOW_OF_MANY)),
            None
        );
        let used_up = 10 + u64::from(CONNECTION_WINDOW_OF_MANY);
        assert_eq!(
            follow(&mut windows, 2, used_up),
            Some((Some(WINDOW_OF_FEW), None))
        );
        assert_eq!(windows.load, StreamLoad::Few);
    }
}
