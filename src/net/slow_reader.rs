//! Tells a peer that reads slowly from one that has stopped reading, so that a write timeout ends only the latter.
//! It is consulted only after such a timeout has passed, so it costs other connections nothing.
//!
//! A socket that takes no bytes proves little, for two reasons:
//!
//! - Our kernel takes more only when a third of its buffer is free, which can be a megabyte. So the timeout counts
//!   from the last bytes that the peer has acknowledged.
//! - The peer's progress shows only in steps. Linux opens a full window when a sixteenth of its buffer is free, which
//!   can be 2 MiB. `curl --limit-rate` reads 1.6 MB and then sleeps, and many HTTP/2 clients ask for more when half
//!   of their window is read. Between two steps, such a client looks as if it had stopped. A step can't be larger than
//!   the total that the client has acknowledged so far, so the timeout grows with that total.

use std::time::{Duration, Instant};

use super::TcpInfo;

/// A client that reads so many bytes in each timeout is never too slow.
const BYTES_PER_TIMEOUT: f64 = 512.0 * 1024.0;
/// A client that has stopped is found after at most so many timeouts.
const TIMEOUTS_MAX: f64 = 10.0;

/// Extends one timeout while the peer still reads. Wait until [`SlowReader::deadline`], then call a `_reads` method,
/// which moves the deadline if the peer reads. Without a [`TcpInfo`], as for a Unix socket, the deadline never moves.
#[derive(Debug, Default)]
pub(crate) struct SlowReader(Option<Box<ReadProgress>>);

#[derive(Debug)]
struct ReadProgress {
    /// How many bytes the peer had acknowledged at the last check.
    acknowledged: u64,
    /// When the peer took the last of these bytes.
    taken_at: Instant,
    deadline: Instant,
}

impl SlowReader {
    /// The later of the caller's deadline `own` and the extended deadline.
    #[inline]
    pub(crate) fn deadline(&self, own: Instant) -> Instant {
        self.0.as_ref().map_or(own, |seen| own.max(seen.deadline))
    }

    /// Whether a store has taken bytes within `timeout`. Unlike a client, a store gets no extra time to empty its
    /// buffers, because a new lock holder may be waiting for the write to end.
    pub(crate) fn store_still_reads(&mut self, info: Option<TcpInfo>, timeout: Duration) -> bool {
        info.is_some_and(|info| self.extend(&info, None, timeout))
    }

    /// Whether a client has taken bytes within `timeout`, or may still be reading earlier ones while more wait for it.
    pub(crate) fn client_still_reads(&mut self, info: Option<TcpInfo>, timeout: Duration) -> bool {
        info.is_some_and(|info| match info.has_queue() {
            true => self.extend(&info, None, extended_timeout(&info, timeout)),
            false => self.extend(&info, None, timeout),
        })
    }

    /// Like [`SlowReader::client_still_reads`], for an HTTP/2 stream that has waited for flow control since `moved_at`. The
    /// progress of other streams counts only while the connection itself is full.
    pub(crate) fn stream_still_reads(
        &mut self,
        info: Option<TcpInfo>,
        moved_at: Instant,
        timeout: Duration,
    ) -> bool {
        info.is_some_and(|info| {
            let since = (info.unsent == 0).then_some(moved_at);
            self.extend(&info, since, extended_timeout(&info, timeout))
        })
    }

    /// Sets the deadline, and returns whether it is still ahead. It counts from `since`, or else from the peer's
    /// last progress.
    #[cold]
    fn extend(&mut self, info: &TcpInfo, since: Option<Instant>, limit: Duration) -> bool {
        let now = Instant::now();
        let taken_at = match &self.0 {
            // No new bytes were acknowledged. The kernel's times would also count retransmissions and probes as
            // progress.
            Some(seen) if seen.acknowledged == info.acknowledged => Some(seen.taken_at),
            _ => now.checked_sub(info.since_sent.max(info.since_acknowledged)),
        };
        let Some(taken_at) = taken_at.filter(|_| info.is_alive) else {
            return false;
        };
        let deadline = since.unwrap_or(taken_at) + limit;
        self.0 = Some(Box::new(ReadProgress {
            acknowledged: info.acknowledged,
            taken_at,
            deadline,
        }));
        deadline > now
    }
}

fn extended_timeout(info: &TcpInfo, timeout: Duration) -> Duration {
    timeout.mul_f64((info.acknowledged as f64 / BYTES_PER_TIMEOUT).clamp(1.0, TIMEOUTS_MAX))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{SlowReader, TcpInfo};

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A peer that has taken `kib`, the last of them `seconds` ago, and has no room for more.
    fn full(kib: u64, seconds: u64) -> TcpInfo {
        TcpInfo {
            is_alive: true,
            unsent: 1,
            acknowledged: kib << 10,
            since_sent: Duration::from_secs(seconds),
            ..TcpInfo::default()
        }
    }

    #[test]
    fn a_client_gets_time_for_what_it_has_taken_up_to_ten_timeouts() {
        let reads =
            |(kib, seconds)| SlowReader::default().client_still_reads(Some(full(kib, seconds)), TIMEOUT);
        let within = [(128, 59), (2048, 239), (1 << 30, 599)];
        assert_eq!(within.map(reads), [true; 3]);
        assert_eq!(within.map(|(kib, seconds)| reads((kib, seconds + 2))), [false; 3]);
    }

    #[test]
    fn a_store_and_a_client_that_has_got_everything_get_one_timeout() {
        let full = full(1 << 30, 61);
        let mut reader = SlowReader::default();
        assert!(!reader.store_still_reads(Some(full), TIMEOUT));
        assert!(!reader.client_still_reads(Some(TcpInfo { unsent: 0, ..full }), TIMEOUT));
        assert!(reader.client_still_reads(Some(full), TIMEOUT));
    }

    #[test]
    fn a_repetition_is_no_progress() {
        let mut reader = SlowReader::default();
        assert!(!reader.store_still_reads(Some(full(128, 61)), TIMEOUT));
        assert!(!reader.store_still_reads(Some(full(128, 0)), TIMEOUT));
        assert!(reader.store_still_reads(Some(full(129, 0)), TIMEOUT));
    }

    #[test]
    fn other_streams_excuse_a_stream_only_while_they_fill_the_connection() {
        let full = full(128, 0);
        let moved_at = Instant::now() - 2 * TIMEOUT;
        let reads = |info| SlowReader::default().stream_still_reads(Some(info), moved_at, TIMEOUT);
        assert!(reads(full) && !reads(TcpInfo { unsent: 0, ..full }));
    }
}
