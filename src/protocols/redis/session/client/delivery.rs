//! Brings the last replies to a client before its connection ends. If a command arrives at a closed socket, the kernel
//! resets the connection, and drops the replies that it still has.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::Client;
use crate::base::buf::BUF_MAX;
use crate::net::{Alarm, linger};

impl Client {
    /// Waits until the client's host has acknowledged all replies, or has taken no byte for `patience`.
    pub async fn deliver(&mut self, patience: Duration) {
        let mut acknowledged = 0;
        let mut moved_at = Instant::now();
        while !self.is_gone && moved_at.elapsed() < patience {
            self.write();
            let Some(info) = self.stream.tcp_info().filter(|info| info.is_alive) else {
                return;
            };
            if self.replies.is_empty() && info.unsent == 0 && info.unacknowledged == 0 {
                return;
            }
            if info.acknowledged > acknowledged {
                acknowledged = info.acknowledged;
                moved_at = Instant::now();
            }
            // The client may send its whole pipeline before it reads.
            let _discarded = self.stream.try_discard(&mut Vec::with_capacity(BUF_MAX));
            sleep(LOOK_AGAIN).await;
        }
    }

    /// Closes the connection in a stop. A pool doesn't close its side of an idle connection, so this waits only briefly.
    pub async fn dismiss(self, alarm: &mut Alarm) {
        linger::close_within(self.stream, alarm, DISMISSAL_MAX).await;
    }
}

/// The kernel wakes no task for an acknowledgement.
const LOOK_AGAIN: Duration = Duration::from_millis(10);
const DISMISSAL_MAX: Duration = Duration::from_millis(100);
