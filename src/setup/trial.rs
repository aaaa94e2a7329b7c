//! Reads from each store by the way that `init` is about to print, and compares that with a direct read. The gate on that
//! way runs only for this trial, and keeps its marks in memory.

use std::io;

use super::draft::{Draft, TrialRead};
use super::stores::{self, Answers};
use crate::base::url::{Host, Parts};
use crate::clients::{ClientError, in_time};
use crate::endpoint::Endpoint;
use crate::hold::OwnPort;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error(
        "{store}: a direct read gets \"{direct}\", but the same read through the gate gets \"{through}\""
    )]
    Answer {
        store: String,
        direct: String,
        through: String,
    },
    #[error("{store}: a read through the gate fails: {cause}")]
    Failed { store: String, cause: ClientError },
}

impl TrialRead {
    /// In the trial, the listener has this port.
    pub(crate) async fn compare(&self, draft: &Draft, port: u16) -> Result<(), Mismatch> {
        let store = self.store.shown().unwrap_or_default();
        match in_time(self.read(draft, port)).await {
            Ok(Answers { direct, through }) if direct.contains(&through) => Ok(()),
            Ok(Answers { direct, through }) => Err(Mismatch::Answer {
                store,
                direct: direct.join("\" or \""),
                through,
            }),
            Err(cause) => Err(Mismatch::Failed { store, cause }),
        }
    }

    async fn read(&self, draft: &Draft, port: u16) -> Result<Answers, ClientError> {
        let wrong = || io::Error::from(io::ErrorKind::InvalidInput);
        let printed = Parts::split(&self.via).ok_or_else(wrong)?.hosts;
        let own = Host::read(&draft.ip.to_string()).ok_or_else(wrong)?.address(port);
        let gate = Endpoint::read(&self.via.replacen(printed, &own, 1))?.trusting_any_certificate()?;
        let port = match draft.wishes.guards.is_empty() {
            true => OwnPort::with_made_up_token(&gate, draft.wishes.lock_name.as_deref())?,
            false => OwnPort::without_token(&gate)?,
        };
        let answers = stores::of(&self.store).read_both_ways(self, &port).await;
        answers.map_err(|error| port.cause_of(error))
    }
}
