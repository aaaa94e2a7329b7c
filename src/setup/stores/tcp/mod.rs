//! The code of `lock-down`, `verify` and `bypass` for a store behind plain TCP. `init` doesn't support such a store.
//!
//! Any bytes could change the store's data, so no payload is sent. `verify` only presents its tokens to the gate, and
//! `bypass` only connects.

use std::io::{self, ErrorKind};

use async_trait::async_trait;

use super::firewall::Firewall;
use super::{
    AnonymousAccess, AnonymousClient, DataModel, FirstWrite, ScratchObject, StoreDriver, StoreProfile,
    TrialResponses,
};
use crate::clients::ClientError;
use crate::endpoint::Endpoint;
use crate::hold::{HolderTokens, InternalPort};
use crate::report::GateRefusal;
use crate::setup::draft::existing::ExistingListener;
use crate::setup::draft::{ConfigDraft, TrialRead};
use crate::setup::probe::{BypassProbe, BypassVerdict};
use crate::setup::stores::lock_down_options::LockDownOptions;
use crate::setup::stores::step::LockDownStep;
use crate::setup::target::{TargetGate, VerifyTarget};
use crate::wire::destination::PrefaceResponse;

pub(super) struct TcpStore;

struct TcpScratch<'p>(&'p VerifyTarget);

#[async_trait(?Send)]
impl StoreDriver for TcpStore {
    fn profile(&self) -> StoreProfile {
        StoreProfile {
            data: DataModel::Unknown,
            tolerates_bare_connection: true,
        }
    }

    async fn draft(&self, _: &mut ConfigDraft, _: &[&Endpoint]) -> io::Result<()> {
        Err(unsupported("place to inspect").into())
    }

    async fn lock_down(
        &self,
        _: &ExistingListener,
        url: &Endpoint,
        options: &LockDownOptions,
    ) -> io::Result<LockDownStep> {
        Firewall::of(url).step(url, options).await
    }

    async fn read_direct_and_via_gate(
        &self,
        _: &TrialRead,
        _: &InternalPort,
    ) -> Result<TrialResponses, ClientError> {
        Err(unsupported("data to read"))
    }

    async fn write_directly(&self, _: &BypassProbe<'_>) -> Result<BypassVerdict, ClientError> {
        Ok(BypassVerdict::Open(
            "the port accepts connections from this host. Nothing was sent".into(),
        ))
    }

    fn scratch<'p>(&self, target: &'p VerifyTarget) -> Box<dyn ScratchObject + 'p> {
        Box::new(TcpScratch(target))
    }

    async fn try_anonymous(
        &self,
        _: AnonymousClient<'_>,
        _: &Endpoint,
    ) -> Result<AnonymousAccess, ClientError> {
        Err(unsupported("login"))
    }
}

#[async_trait(?Send)]
impl ScratchObject for TcpScratch<'_> {
    async fn create(&mut self, token: &HolderTokens) -> Result<FirstWrite, ClientError> {
        self.change(&self.0.gates[0], token).await?;
        Ok(FirstWrite::Nothing("No payload was sent"))
    }

    async fn change(&mut self, gate: &TargetGate, token: &HolderTokens) -> Result<(), ClientError> {
        match token.claim_over_tcp(&gate.url).await? {
            PrefaceResponse::Refused(why) => Err(ClientError::Refused(GateRefusal::read(&why))),
            PrefaceResponse::Connected | PrefaceResponse::Elsewhere | PrefaceResponse::Observed => Ok(()),
        }
    }

    async fn is_unchanged(&mut self, _: &HolderTokens) -> Result<bool, ClientError> {
        Err(unsupported("data to read"))
    }

    async fn remove(&mut self, _: &HolderTokens) -> Result<(), ClientError> {
        Ok(())
    }
}

fn unsupported(what: &str) -> ClientError {
    ClientError::Unreachable(io::Error::new(
        ErrorKind::Unsupported,
        format!("plain TCP has no {what}"),
    ))
}
