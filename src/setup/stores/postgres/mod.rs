//! The code of `init`, `lock-down`, `verify` and `bypass` for PostgreSQL. This file implements [`StoreDriver`], and leaves
//! most of the work to the other files here and to `../sql/`.

mod auth_request;
mod client;
mod direct;
mod draft;
mod lock_down;
mod logins;
mod server_info;

use std::io;

use async_trait::async_trait;

use self::auth_request::ServerAuthRequest;
use super::sql::{self, ScratchTable};
use super::{
    AnonymousAccess, AnonymousClient, DataModel, ScratchObject, StoreDriver, StoreProfile, TrialResponses,
};
use crate::clients::ClientError;
use crate::endpoint::{Endpoint, UrlLogin};
use crate::hold::InternalPort;
use crate::report::ProofStatus;
use crate::setup::draft::existing::ExistingListener;
use crate::setup::draft::{ConfigDraft, TrialRead};
use crate::setup::probe::{BypassProbe, BypassVerdict};
use crate::setup::stores::lock_down_options::LockDownOptions;
use crate::setup::stores::step::LockDownStep;
use crate::setup::target::{TargetGate, VerifyTarget};

pub(super) struct PostgresStore;

#[async_trait(?Send)]
impl StoreDriver for PostgresStore {
    fn profile(&self) -> StoreProfile {
        StoreProfile {
            data: DataModel::Tables,
            tolerates_bare_connection: true,
        }
    }

    fn with_account(&self, url: &Endpoint, warnings: &mut Vec<String>) -> Endpoint {
        client::with_account(url, warnings)
    }

    async fn draft(&self, draft: &mut ConfigDraft, urls: &[&Endpoint]) -> io::Result<()> {
        draft::add(draft, urls).await
    }

    async fn lock_down(
        &self,
        listener: &ExistingListener,
        url: &Endpoint,
        options: &LockDownOptions,
    ) -> io::Result<LockDownStep> {
        lock_down::of_listener(listener, url, options).await
    }

    async fn read_direct_and_via_gate(
        &self,
        trial_read: &TrialRead,
        port: &InternalPort,
    ) -> Result<TrialResponses, ClientError> {
        const IDENTITY_QUERY: &str = "SELECT format('%s in %s, number %s', current_user, datname, oid) FROM pg_database WHERE datname = current_database()";
        sql::read_direct_and_via_gate(self, trial_read, port, IDENTITY_QUERY).await
    }

    async fn write_directly(&self, probe: &BypassProbe<'_>) -> Result<BypassVerdict, ClientError> {
        direct::attempt(probe).await
    }

    fn scratch<'p>(&self, target: &'p VerifyTarget) -> Box<dyn ScratchObject + 'p> {
        Box::new(ScratchTable::new(&PostgresStore, target))
    }

    async fn proof(&self, _: &VerifyTarget, gate: &TargetGate) -> Result<Option<ProofStatus>, ClientError> {
        sql::proof(self, gate).await
    }

    fn accounts_to_try(&self, job: &UrlLogin) -> Option<Vec<String>> {
        Some(job.user.iter().cloned().chain(["postgres".into()]).collect())
    }

    async fn try_anonymous(
        &self,
        client: AnonymousClient<'_>,
        url: &Endpoint,
    ) -> Result<AnonymousAccess, ClientError> {
        Ok(
            match ServerAuthRequest::at(url, client.user, client.name).await? {
                ServerAuthRequest::Nothing { is_logged_in: true } => AnonymousAccess::Admitted,
                _ => AnonymousAccess::Refused,
            },
        )
    }
}
