//! Limits how long `hold` keeps relaying after the user's command has exited. The relaying goes on so that the
//! command's last writes reach the gate. The limit is extended for as long as a gate still reads that data, which the
//! TCP statistics of the socket show.

use std::convert::Infallible;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};

use crate::net::{SlowReader, TcpInfo};

/// The time until which a gate counts as reading. All connections share it.
#[derive(Default)]
pub(super) struct FinishLimit(Mutex<Option<Instant>>);

impl FinishLimit {
    /// Waits for [`FINISH_MAX`], and then for as long as a gate reads.
    pub(super) async fn reached(&self) {
        sleep(FINISH_MAX).await;
        while let Some(until) = self.extended_deadline() {
            sleep_until(until.into()).await;
        }
    }

    fn extended_deadline(&self) -> Option<Instant> {
        self.0.lock().filter(|until| *until > Instant::now())
    }

    /// After the command has exited, extends the limit while the gate at this socket reads. It never returns.
    pub(super) async fn extend_while_reading(
        &self,
        gate: Option<BorrowedFd<'_>>,
        mut finishing: watch::Receiver<bool>,
    ) -> Infallible {
        let _has_ended = finishing.wait_for(|finishing| *finishing).await.is_ok();
        let mut reader = SlowReader::default();
        loop {
            sleep(POLL_INTERVAL).await;
            let info = gate.and_then(|socket| TcpInfo::of(socket).ok());
            // `SlowReader` is made for clients, but fits here too: a gate has large buffers, as a client has.
            if reader.client_still_reads(info, FINISH_MAX) {
                let mut until = self.0.lock();
                *until = (*until).max(Some(reader.deadline(Instant::now())));
            }
        }
    }
}

/// The basic limit. It is needed because some gates don't end a connection after its client has.
const FINISH_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
