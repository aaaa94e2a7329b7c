//! Gets what a command waits for. The earlier commands go on meanwhile.

use std::time::{Duration, Instant};

use super::Shell;
use super::admission::client_left;
use super::wait::WakeOn;
use crate::base::pause::Pause;
use crate::marks::keeper::Flight;
use crate::protocols::redis::session::machine::{Answer, End, Need, NotSent, Purpose, Taken, Waiting};

impl<'a> Shell<'a> {
    /// Gets all that a command waits for. Returns false if the command is postponed, and stays in the input.
    pub(super) async fn attend(&mut self, mut waiting: Box<Waiting<Flight<'a>>>) -> Result<bool, End> {
        loop {
            let answer = self.meet(&waiting).await;
            let is_multi = answer.is_ok() && waiting.need == Need::Server(Purpose::Multi);
            self.show_record();
            match self.machine.resume(*waiting, answer, Instant::now())? {
                Taken::Waiting(next) => waiting = next,
                Taken::Something if is_multi => return self.catch_up().await.map(|()| true),
                Taken::Something => return Ok(true),
                Taken::Nothing => return Ok(false),
            }
        }
    }

    async fn meet(&mut self, waiting: &Waiting<Flight<'a>>) -> Result<Answer<Flight<'a>>, NotSent> {
        match waiting.need {
            Need::Server(purpose) => self.reach(purpose).await?,
            Need::Table => {
                if self.server.conn.is_none() {
                    self.reach(Purpose::Other).await?;
                }
                self.table().await?;
            }
            Need::Keys => {
                return self
                    .ask_for_keys(&waiting.received.words())
                    .await
                    .map(Answer::Keys);
            }
            Need::Place => {
                let has_raised = self.get_place(waiting.request()).await?;
                return Ok(Answer::Place { has_raised });
            }
            Need::Flight => return self.wait_for_flight(waiting).await,
            Need::Record => self.write_record(waiting.request()).await?,
            Need::Report => {
                return self
                    .answer_report(&waiting.received.words()[2..])
                    .await
                    .map(Answer::Report);
            }
            Need::Pause { about, at_most } => self.sleep(Pause::jittered(about).min(at_most)).await?,
        }
        Ok(Answer::Ready)
    }

    async fn sleep(&mut self, pause: Duration) -> Result<(), NotSent> {
        let slept = self.drive(WakeOn::Hangup, tokio::time::sleep(pause)).await?;
        slept.ok_or_else(client_left)
    }
}
