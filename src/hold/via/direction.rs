//! One direction of a connection that `hold` relays between the job (the user's command) and a gate: the requests,
//! or the responses.
//!
//! It buffers the sender's bytes, so that the code of a protocol can inspect or edit them before it passes them on.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::sync::Notify;

use super::opening::RelaySocket;
use crate::hold::say::say;
use crate::hold::term::HolderTerm;
use crate::net::{AsyncIoAdapter, NetStream};

pub(super) struct RelayDirection {
    /// Bytes that were not passed on yet.
    pub(super) received: Vec<u8>,
    from: ReadHalf<AsyncIoAdapter>,
    to: WriteHalf<AsyncIoAdapter>,
    sender: Arc<SideHealth>,
    receiver: Arc<SideHealth>,
    /// If true and the receiver has left, bytes are discarded without an error. This is set for the responses, so that
    /// `hold` still sees the gate's refusals after the client has gone.
    outlives_receiver: bool,
    /// If set, each read waits until it is known whether the job has a token. See [`RelayDirection::resolve_token_on_receive`].
    term: Option<Arc<HolderTerm>>,
    /// How many bytes were read since this task last yielded.
    since_yield: usize,
}

/// The state of one side's socket. Both directions share it, because the kernel reports an error only once.
#[derive(Default)]
pub(super) struct SideHealth {
    is_broken: AtomicBool,
    is_reset: AtomicBool,
    /// This side gets no more bytes, although the other side is still read.
    is_output_closed: AtomicBool,
    output_closed: Notify,
}

/// The side whose connection broke.
pub(super) enum BrokenSide {
    Sender,
    Receiver,
    /// Neither side broke. `hold` can't give the requests the token that they need, and resets both sides.
    ByHold,
}

impl RelayDirection {
    /// Splits the two connections into the direction of the requests and that of the responses.
    pub(super) fn pair(client: RelaySocket, gate: RelaySocket) -> (RelayDirection, RelayDirection) {
        let (from_client, to_client) = split(client.into_duplex());
        let (from_gate, to_gate) = split(gate.into_duplex());
        let client = Arc::default();
        let gate = Arc::default();
        let new = |from, to, sender: &Arc<SideHealth>, receiver: &Arc<SideHealth>, outlives_receiver| {
            RelayDirection {
                received: Vec::new(),
                from,
                to,
                sender: Arc::clone(sender),
                receiver: Arc::clone(receiver),
                outlives_receiver,
                term: None,
                since_yield: 0,
            }
        };
        (
            new(from_client, to_gate, &client, &gate, false),
            new(from_gate, to_client, &gate, &client, true),
        )
    }

    /// Joins both directions again, and returns the connections to the client and to the gate.
    pub(super) fn unpair(requests: RelayDirection, responses: RelayDirection) -> (NetStream, NetStream) {
        (
            requests.from.unsplit(responses.to).into_stream(),
            responses.from.unsplit(requests.to).into_stream(),
        )
    }

    pub(super) fn sender(&self) -> Arc<SideHealth> {
        Arc::clone(&self.sender)
    }

    /// Makes each later read wait for [`HolderTerm::resolve_token`]. So [`HolderTerm::presented`] is up to date for all received bytes.
    pub(super) fn resolve_token_on_receive(&mut self, term: &Arc<HolderTerm>) {
        self.term = Some(Arc::clone(term));
    }

    /// Waits for more bytes. False if the sender has ended its side.
    pub(super) async fn receive(&mut self) -> Result<bool, BrokenSide> {
        // Yield now and then. A fast sender would never let this task wait, and the lock is renewed on the same thread.
        if self.since_yield >= YIELD_AFTER_BYTES {
            self.since_yield = 0;
            tokio::task::yield_now().await;
        }
        self.received.reserve(BUF_BYTES);
        // No byte is lost if the other branch wins, because a cancelled read has taken none.
        let len = tokio::select! {
            biased;
            len = self.from.read_buf(&mut self.received) => len,
            () = self.receiver.output_closed.notified() => {
                let _has_left = self.to.shutdown().await;
                self.from.read_buf(&mut self.received).await
            }
        };
        let len = len.inspect_err(|error| self.sender.record_error(error));
        let len = len.map_err(|_| BrokenSide::Sender)?;
        self.since_yield += len;
        let has_more = len > 0;
        if let Some(term) = self.term.as_ref().filter(|_| has_more)
            && let Err(error) = term.resolve_token().await
        {
            say!("a connection is reset, because {error}");
            return Err(BrokenSide::ByHold);
        }
        Ok(has_more)
    }

    /// Waits until `len` bytes are there. False if the sender ends its side before.
    pub(super) async fn fill(&mut self, len: usize) -> Result<bool, BrokenSide> {
        while self.received.len() < len && self.receive().await? {}
        Ok(self.received.len() >= len)
    }

    /// Passes on the next `left` bytes as they come, or fewer if the sender ends its side.
    pub(super) async fn pass_next(&mut self, left: usize) -> Result<(), BrokenSide> {
        self.pass_watched(left, 0, |_, _| {}).await
    }

    /// Like [`RelayDirection::pass_next`], but `watch` sees each piece before it is sent, and whether it is the last one.
    /// `watch` doesn't get the first `seen` bytes, which must be in the buffer already.
    pub(super) async fn pass_watched(
        &mut self,
        mut left: usize,
        mut seen: usize,
        mut watch: impl FnMut(&[u8], bool),
    ) -> Result<(), BrokenSide> {
        while left > 0 && self.fill(1).await? {
            let len = left.min(self.received.len());
            watch(&self.received[std::mem::take(&mut seen)..len], len == left);
            self.pass(len).await?;
            left -= len;
        }
        Ok(())
    }

    /// Passes on the first `len` received bytes.
    pub(super) async fn pass(&mut self, len: usize) -> Result<(), BrokenSide> {
        let mut received = std::mem::take(&mut self.received);
        let sent = self.send(&received[..len]).await;
        received.drain(..len);
        self.received = received;
        sent
    }

    /// Passes on everything, until the sender ends its side.
    pub(super) async fn pass_all(&mut self) -> Result<(), BrokenSide> {
        loop {
            self.pass(self.received.len()).await?;
            if !self.receive().await? {
                return Ok(());
            }
        }
    }

    /// Passes on messages until `is_wanted` is true for one. That message stays at the front of the buffer, and
    /// its length is returned. `None` if the sender ends its side first.
    ///
    /// `len_of` reads a message's length from its first bytes. `is_wanted` sees up to `start_max` bytes of each
    /// message.
    pub(super) async fn pass_until(
        &mut self,
        len_of: impl Fn(&[u8]) -> Option<usize>,
        start_max: usize,
        mut is_wanted: impl FnMut(&[u8]) -> bool,
    ) -> Result<Option<usize>, BrokenSide> {
        loop {
            let mut end: usize = 0;
            while let Some(bytes) = self.received.get(end..)
                && let Some(len) = len_of(bytes)
                && let Some(start) = bytes.get(..len.min(start_max))
            {
                if is_wanted(start) {
                    return self.pass(end).await.map(|()| Some(len));
                }
                end = end.saturating_add(len);
            }
            if end > 0 {
                self.pass_next(end).await?;
            } else if !self.receive().await? {
                return self.pass(self.received.len()).await.map(|()| None);
            }
        }
    }

    /// Sends bytes of `hold` itself.
    pub(super) async fn send(&mut self, bytes: &[u8]) -> Result<(), BrokenSide> {
        if bytes.is_empty() || self.outlives_receiver && self.receiver.is_broken() {
            return Ok(());
        }
        if self.receiver.is_output_closed.load(Relaxed) {
            return Err(BrokenSide::Receiver);
        }
        let sent = async {
            self.to.write_all(bytes).await?;
            self.to.flush().await
        };
        match sent.await.inspect_err(|error| self.receiver.record_error(error)) {
            Err(_) if !self.outlives_receiver => Err(BrokenSide::Receiver),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Tells the receiver that nothing more comes.
    pub(super) async fn end(&mut self) {
        let _has_left = self.to.shutdown().await;
    }
}

impl SideHealth {
    /// Shuts down the direction towards this side. Sending more bytes to it fails.
    pub(super) fn close_output(&self) {
        self.is_output_closed.store(true, Relaxed);
        self.output_closed.notify_one();
    }

    pub(super) fn is_broken(&self) -> bool {
        self.is_broken.load(Relaxed)
    }

    /// Whether this side has reset the connection without closing it first.
    pub(super) fn is_reset(&self) -> bool {
        self.is_reset.load(Relaxed)
    }

    fn record_error(&self, error: &io::Error) {
        self.is_broken.store(true, Relaxed);
        self.is_reset
            .fetch_or(error.kind() == io::ErrorKind::ConnectionReset, Relaxed);
    }
}

pub(super) const BUF_BYTES: usize = 64 * 1024;
const YIELD_AFTER_BYTES: usize = 4 * BUF_BYTES;
/// The number of bytes at the start of a message that are enough to classify it.
pub(super) const START_BYTES: usize = 1024;

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::time::Duration;

    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn a_fast_sender_lets_other_tasks_run() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let socket = async || RelaySocket::new(NetStream::tcp(TcpStream::connect(address).await.unwrap()));
        let (mut requests, _responses) = RelayDirection::pair(socket().await, socket().await);
        std::thread::spawn(move || listener.accept()?.0.write_all(&vec![0; 8 * YIELD_AFTER_BYTES]));
        assert!(matches!(requests.receive().await, Ok(true)));
        let renewal = tokio::spawn(async {});
        let mut passed = 0;
        while passed < 2 * YIELD_AFTER_BYTES {
            passed += requests.received.drain(..).len();
            // Stands for the work on these bytes.
            std::thread::sleep(Duration::from_millis(5));
            assert!(matches!(requests.receive().await, Ok(true)));
        }
        assert!(renewal.is_finished());
    }
}
