//! The code of `init`, `lock-down`, `verify` and `bypass` for WebDAV, S3 and other stores that speak HTTP. This file
//! implements [`StoreDriver`], and [`ScratchObject`] for the temporary file that `verify` writes. It leaves the work to
//! the other files here, and for buckets to `../s3/`.

mod account;
mod claims;
mod direct;
mod draft;
mod file;
mod lock_down;
mod login;
mod required_headers;
mod rights;
mod spellings;
mod uploads;

use std::io;

use async_trait::async_trait;

pub(in crate::setup) use self::claims::WRITES;
use self::file::{ScratchFile, success_body};
use super::{
    AnonymousAccess, AnonymousClient, DataModel, FirstWrite, ScratchObject, StoreDriver, StoreProfile,
    TrialResponses, location, s3,
};
use crate::clients::http::{HttpStoreLogin, OutgoingHead};
use crate::clients::{ClientError, StoreErrorKind, connect};
use crate::endpoint::Endpoint;
use crate::hold::{HolderTokens, InternalPort};
use crate::setup::draft::existing::ExistingListener;
use crate::setup::draft::{ConfigDraft, TrialRead};
use crate::setup::outcome::CheckOutcome;
use crate::setup::probe::{BypassProbe, BypassVerdict};
use crate::setup::stores::lock_down_options::LockDownOptions;
use crate::setup::stores::step::LockDownStep;
use crate::setup::target::{TargetGate, VerifyTarget};

pub(super) struct HttpStore;

#[async_trait(?Send)]
impl StoreDriver for HttpStore {
    fn profile(&self) -> StoreProfile {
        StoreProfile {
            data: DataModel::Files,
            tolerates_bare_connection: true,
        }
    }

    async fn draft(&self, draft: &mut ConfigDraft, urls: &[&Endpoint]) -> io::Result<()> {
        let (buckets, folders) = location::inspect(draft, urls).await?;
        draft.steps.add_risk(LONG_REQUESTS_RISK);
        s3::add(draft, &buckets).await?;
        draft::add(draft, &folders).await
    }

    async fn lock_down(
        &self,
        listener: &ExistingListener,
        url: &Endpoint,
        options: &LockDownOptions,
    ) -> io::Result<LockDownStep> {
        match listener.s3.is_object() {
            true => s3::lock_down::of_listener(listener, url, options).await,
            false => lock_down::of_listener(listener, url, options).await,
        }
    }

    async fn compare_rights(
        &self,
        target: &VerifyTarget,
        server: &Endpoint,
    ) -> Result<CheckOutcome, ClientError> {
        rights::compare(target, server).await
    }

    async fn read_direct_and_via_gate(
        &self,
        trial_read: &TrialRead,
        port: &InternalPort,
    ) -> Result<TrialResponses, ClientError> {
        location::read_direct_and_via_gate(trial_read, port).await
    }

    async fn write_directly(&self, probe: &BypassProbe<'_>) -> Result<BypassVerdict, ClientError> {
        direct::attempt(probe).await
    }

    fn scratch<'p>(&self, target: &'p VerifyTarget) -> Box<dyn ScratchObject + 'p> {
        Box::new(ScratchFile::new(target))
    }

    async fn try_anonymous(
        &self,
        client: AnonymousClient<'_>,
        url: &Endpoint,
    ) -> Result<AnonymousAccess, ClientError> {
        let head = OutgoingHead {
            method: "GET",
            host: client.host.unwrap_or(url.host()),
            target: client.name,
            fields: &[],
        };
        let response = HttpStoreLogin::Anonymous
            .send(connect(url).await?, head, b"")
            .await?;
        match response.status().as_u16() {
            200..=299 | 404 => Ok(AnonymousAccess::Admitted),
            401 | 403 => Ok(AnonymousAccess::Refused),
            _ => Err(ClientError::Rejected {
                kind: StoreErrorKind::Other,
                message: format!("a read without a login gets {}", response.status()),
            }),
        }
    }
}

#[async_trait(?Send)]
impl ScratchObject for ScratchFile<'_> {
    async fn create(&mut self, token: &HolderTokens) -> Result<FirstWrite, ClientError> {
        if self.target.is_exact() {
            return claims::raise(self, token).await.map(|()| FirstWrite::Claim(None));
        }
        let response = self.first_put(token).await?;
        let status = response.status();
        self.uses_claims = claims::may_replace_put(self, status).await?;
        match self.uses_claims {
            true => claims::raise(self, token)
                .await
                .map(|()| FirstWrite::Claim(Some(status))),
            false => success_body(response).map(|_| FirstWrite::Object),
        }
    }

    async fn change(&mut self, gate: &TargetGate, token: &HolderTokens) -> Result<(), ClientError> {
        match self.uses_claims {
            true => claims::try_stale_claims(self, gate, token).await,
            false => success_body(self.put(gate, token, "late").await?).map(drop),
        }
    }

    async fn is_unchanged(&mut self, _: &HolderTokens) -> Result<bool, ClientError> {
        self.has_first_content_at(&self.target.subject).await
    }

    async fn remove(&mut self, token: &HolderTokens) -> Result<(), ClientError> {
        self.delete(token).await
    }

    async fn check_spellings(&mut self, _: &HolderTokens) -> Result<CheckOutcome, ClientError> {
        spellings::check(self).await
    }

    async fn gap_in_spellings(&mut self) -> Option<&'static str> {
        spellings::missing_s3_key_hint(self).await
    }

    async fn check_cut_upload(&mut self, token: &HolderTokens) -> Result<CheckOutcome, ClientError> {
        uploads::check(self, token).await
    }
}

const LONG_REQUESTS_RISK: &str =
    "An HTTP write of over 60 s can land late after a crash or stop. For those, raise upstream.settle_after.";
