//! The *trial*: the test that `fencegate init` makes before it writes the configuration. It reads from each store through
//! a gate, by the URL that `init` is about to print, and compares the result with that of a direct read.
//!
//! That gate runs only for the trial, and stores no token on disk.

use std::io;

use super::draft::{ConfigDraft, TrialRead};
use super::stores::{self, TrialResponses};
use crate::base::url::{UrlHost, UrlParts};
use crate::clients::{ClientError, with_step_timeout};
use crate::endpoint::Endpoint;
use crate::hold::InternalPort;

#[derive(Debug, thiserror::Error)]
pub(crate) enum TrialError {
    #[error(
        "{store}: a direct read gets \"{direct}\", but the same read through the gate gets \"{through}\""
    )]
    Mismatch {
        store: String,
        direct: String,
        through: String,
    },
    #[error("{store}: a read through the gate fails: {cause}")]
    Failed { store: String, cause: ClientError },
}

impl TrialRead {
    /// Makes both reads and compares them. `port` is the port of this read's listener in the trial's gate.
    pub(crate) async fn compare(&self, draft: &ConfigDraft, port: u16) -> Result<(), TrialError> {
        let store = self.store.shown().unwrap_or_default();
        match with_step_timeout(self.read(draft, port)).await {
            Ok(TrialResponses { direct, through }) if direct.contains(&through) => Ok(()),
            Ok(TrialResponses { direct, through }) => Err(TrialError::Mismatch {
                store,
                direct: direct.join("\" or \""),
                through,
            }),
            Err(cause) => Err(TrialError::Failed { store, cause }),
        }
    }

    async fn read(&self, draft: &ConfigDraft, port: u16) -> Result<TrialResponses, ClientError> {
        let wrong = || io::Error::from(io::ErrorKind::InvalidInput);
        let printed = UrlParts::split(&self.via).ok_or_else(wrong)?.hosts;
        let own = UrlHost::read(&draft.ip.to_string())
            .ok_or_else(wrong)?
            .address(port);
        let gate = Endpoint::read(&self.via.replacen(printed, &own, 1))?.trusting_any_certificate()?;
        let port = match draft.options.guards.is_empty() {
            true => InternalPort::with_made_up_token(&gate, draft.options.lock_name.as_deref())?,
            false => InternalPort::without_token(&gate)?,
        };
        let responses = stores::driver_for(&self.store)
            .read_direct_and_via_gate(self, &port)
            .await;
        responses.map_err(|error| port.cause_of(error))
    }
}
