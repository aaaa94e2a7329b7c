//! The code of `init`, `lock-down`, `verify` and `bypass` for MySQL and MariaDB. This file implements [`StoreDriver`], and
//! leaves most of the work to the other files here and to `../sql/`.

mod client;
mod direct;
mod draft;
mod lock_down;
mod server_info;

use std::io;

use async_trait::async_trait;

use super::sql::{self, ScratchTable};
use super::{
    AnonymousAccess, AnonymousClient, DataModel, ScratchObject, StoreDriver, StoreProfile, TrialResponses,
};
use crate::clients::ClientError;
use crate::clients::mysql::{LOGIN_DENIED, at_local_port, log_in};
use crate::endpoint::{Endpoint, UrlLogin};
use crate::hold::InternalPort;
use crate::report::{GateReport, ProofStatus};
use crate::setup::draft::existing::ExistingListener;
use crate::setup::draft::{ConfigDraft, TrialRead};
use crate::setup::probe::{BypassProbe, BypassVerdict};
use crate::setup::stores::lock_down_options::LockDownOptions;
use crate::setup::stores::step::LockDownStep;
use crate::setup::target::{TargetGate, VerifyTarget};
use crate::wire::report::{PROOF, QUESTION_ATTRIBUTE};

pub(super) struct MysqlStore;

#[async_trait(?Send)]
impl StoreDriver for MysqlStore {
    fn profile(&self) -> StoreProfile {
        StoreProfile {
            data: DataModel::Tables,
            tolerates_bare_connection: false,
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
        const IDENTITY_QUERY: &str = "SELECT CONCAT(CURRENT_USER(), ' in ', DATABASE())";
        sql::read_direct_and_via_gate(self, trial_read, port, IDENTITY_QUERY).await
    }

    async fn write_directly(&self, probe: &BypassProbe<'_>) -> Result<BypassVerdict, ClientError> {
        direct::attempt(probe).await
    }

    fn scratch<'p>(&self, target: &'p VerifyTarget) -> Box<dyn ScratchObject + 'p> {
        Box::new(ScratchTable::new(&MysqlStore, target))
    }

    async fn proof(&self, _: &VerifyTarget, gate: &TargetGate) -> Result<Option<ProofStatus>, ClientError> {
        sql::proof(self, gate).await
    }

    /// Leaves out the job's user if it has a password, because a failed login could lock its account.
    fn accounts_to_try(&self, job: &UrlLogin) -> Option<Vec<String>> {
        let mut users: Vec<_> = job.user.iter().cloned().chain(["root".into()]).collect();
        users.retain(|user| job.password.is_none() || job.user.as_ref() != Some(user));
        Some(users)
    }

    /// The login carries a question to the gate: whether it can end sessions at the server. This question makes a gate
    /// pass the login on to the server for checking, although the login has no token.
    async fn try_anonymous(
        &self,
        client: AnonymousClient<'_>,
        url: &Endpoint,
    ) -> Result<AnonymousAccess, ClientError> {
        let port = InternalPort::without_token(url)?;
        let options = at_local_port(port.number)
            .user(Some(client.user))
            .db_name(Some(client.name))
            .connect_attribute(QUESTION_ATTRIBUTE, PROOF);
        match log_in(options.into(), None).await {
            Ok(_) => Ok(AnonymousAccess::Admitted),
            Err(mysql_async::Error::Server(error)) if GateReport::read(&error.message).is_some() => {
                Ok(AnonymousAccess::Admitted)
            }
            Err(mysql_async::Error::Server(error)) if REFUSALS.contains(&error.code) => {
                Ok(AnonymousAccess::Refused)
            }
            Err(error) => Err(port.cause_of(error.into())),
        }
    }
}

/// The error codes of a refused client: for the login, the database, the host, a login by socket, and a locked
/// account in MySQL and in MariaDB.
const REFUSALS: [u16; 6] = [LOGIN_DENIED, 1044, 1130, 1698, 3118, 4151];
