//! Awaits what a Redis command needs before it can go on. The session's state machine does no I/O, so it stops a command
//! with a [`CommandNeed`], such as a connection to the server or the storing of a higher token. This file awaits that
//! need, and resumes the command. The earlier commands go on meanwhile.

use std::time::{Duration, Instant};

use super::RedisShell;
use super::admission::client_left;
use super::wait::WakeOn;
use crate::base::backoff::Backoff;
use crate::marks::keeper::Flight;
use crate::protocols::redis::session::machine::{
    CommandNeed, InputProgress, NeedResult, NotSent, RedisSessionEnd, ServerPurpose, WaitingCommand,
};

impl<'a> RedisShell<'a> {
    /// Gets all that a command waits for. Returns false if the command is postponed, and stays in the input.
    pub(super) async fn resolve_needs(
        &mut self,
        mut waiting: Box<WaitingCommand<Flight<'a>>>,
    ) -> Result<bool, RedisSessionEnd> {
        loop {
            let result = self.resolve_need(&waiting).await;
            let is_multi = result.is_ok() && waiting.need == CommandNeed::Server(ServerPurpose::Multi);
            self.sync_record_stage();
            match self.machine.resume(*waiting, result, Instant::now())? {
                InputProgress::Waiting(next) => waiting = next,
                InputProgress::Something if is_multi => {
                    return self.finish_setup_after_multi().await.map(|()| true);
                }
                InputProgress::Something => return Ok(true),
                InputProgress::Nothing => return Ok(false),
            }
        }
    }

    async fn resolve_need(
        &mut self,
        waiting: &WaitingCommand<Flight<'a>>,
    ) -> Result<NeedResult<Flight<'a>>, NotSent> {
        match waiting.need {
            CommandNeed::Server(purpose) => self.ensure_connected(purpose).await?,
            CommandNeed::Table => {
                if self.server.conn.is_none() {
                    self.ensure_connected(ServerPurpose::Other).await?;
                }
                self.table().await?;
            }
            CommandNeed::Keys => {
                return self
                    .query_keys(&waiting.received.words())
                    .await
                    .map(NeedResult::Keys);
            }
            CommandNeed::Slot => {
                let has_raised = self.acquire_slot(waiting.request()).await?;
                return Ok(NeedResult::Slot { has_raised });
            }
            CommandNeed::Flight => return self.wait_for_flight(waiting).await,
            CommandNeed::Record => self.write_record(waiting.request()).await?,
            CommandNeed::Report => {
                return self
                    .answer_report(&waiting.received.words()[2..])
                    .await
                    .map(NeedResult::Report);
            }
            CommandNeed::Pause { about, at_most } => {
                self.sleep(Backoff::jittered(about).min(at_most)).await?
            }
        }
        Ok(NeedResult::Ready)
    }

    async fn sleep(&mut self, pause: Duration) -> Result<(), NotSent> {
        let slept = self
            .while_relaying_or_hangup(WakeOn::Hangup, tokio::time::sleep(pause))
            .await?;
        slept.ok_or_else(client_left)
    }
}
