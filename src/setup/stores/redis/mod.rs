//! The code of `init`, `lock-down`, `verify` and `bypass` for Redis and Valkey: alone, with Sentinel or as a cluster.
//! This file implements [`StoreDriver`], and leaves most of the work to the other files here.

mod client;
mod direct;
mod draft;
mod key;
mod lock_down;
mod topology;

use std::io;

use async_trait::async_trait;

use self::client::RedisSetupClient;
use self::key::ScratchKey;
use super::{
    AnonymousAccess, AnonymousClient, DataModel, ScratchObject, StoreDriver, StoreProfile, TrialResponses,
};
use crate::base::url::UrlParts;
use crate::clients::redis::RedisClientConnection;
use crate::clients::redis::replies::info_fields;
use crate::clients::{ClientError, StoreErrorKind, connect};
use crate::endpoint::{Endpoint, EndpointKind, UrlError};
use crate::hold::InternalPort;
use crate::locks::sentinel_service;
use crate::report::{GateReport, ProofStatus};
use crate::setup::draft::existing::ExistingListener;
use crate::setup::draft::{ConfigDraft, TrialRead};
use crate::setup::probe::{BypassProbe, BypassVerdict};
use crate::setup::stores::lock_down_options::LockDownOptions;
use crate::setup::stores::step::LockDownStep;
use crate::setup::target::{TargetGate, VerifyTarget};
use crate::wire::report::PROOF;

pub(super) struct RedisStore;

#[async_trait(?Send)]
impl StoreDriver for RedisStore {
    fn profile(&self) -> StoreProfile {
        StoreProfile {
            data: DataModel::Keys,
            tolerates_bare_connection: true,
        }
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
        let run_at = async |stream| {
            let info = RedisSetupClient::open(stream, &trial_read.store)
                .await
                .command(&["INFO", "server"])
                .await?;
            let run = info_fields(info.as_str().unwrap_or_default()).find(|(name, _)| *name == "run_id");
            Ok::<_, ClientError>(format!("run_id {}", run.unwrap_or_default().1))
        };
        Ok(TrialResponses {
            direct: vec![run_at(connect(&trial_read.store).await?).await?],
            through: run_at(port.connect().await?).await?,
        })
    }

    async fn write_directly(&self, probe: &BypassProbe<'_>) -> Result<BypassVerdict, ClientError> {
        match direct::attempt(probe).await {
            Err(ClientError::Tls(failure)) => Ok(BypassVerdict::Unknown(format!(
                "TLS fails: {failure}. The options for that are ssl_ca_certs, ssl_certfile and ssl_keyfile"
            ))),
            tried => tried,
        }
    }

    fn scratch<'p>(&self, target: &'p VerifyTarget) -> Box<dyn ScratchObject + 'p> {
        Box::new(ScratchKey(target))
    }

    async fn proof(
        &self,
        target: &VerifyTarget,
        gate: &TargetGate,
    ) -> Result<Option<ProofStatus>, ClientError> {
        let reply = ScratchKey(target)
            .command(gate, None, &["FENCE", "REPORT", PROOF])
            .await?;
        Ok(reply
            .as_str()
            .and_then(GateReport::read)
            .and_then(|report| report.proof))
    }

    async fn try_anonymous(
        &self,
        client: AnonymousClient<'_>,
        url: &Endpoint,
    ) -> Result<AnonymousAccess, ClientError> {
        let mut connection = RedisClientConnection::new(connect(url).await?, 1 << 20);
        match connection
            .request(&[b"GET", client.name.as_bytes()])
            .await?
            .error()
        {
            // A cluster node checks the rights before the slot, so a redirect shows that the read is allowed.
            None | Some(("MOVED" | "ASK", _)) => Ok(AnonymousAccess::Admitted),
            Some(("NOAUTH" | "NOPERM" | "DENIED", _)) => Ok(AnonymousAccess::Refused),
            Some((code, text)) => Err(ClientError::Rejected {
                kind: StoreErrorKind::Other,
                message: format!("a read without a login gets {code} {text}"),
            }),
        }
    }
}

/// Parses a URL of Sentinels, which is written as for a lock. Returns the first Sentinel.
pub(super) fn parse_sentinel_url(parts: UrlParts<'_>) -> Result<Endpoint, UrlError> {
    let found = sentinel_service(UrlParts { login: "", ..parts });
    let (has_tls, hosts, master) = found.ok_or(UrlError::NoMaster)?;
    let first = UrlParts {
        scheme: if has_tls { "rediss" } else { "redis" },
        login: parts.login,
        hosts: &hosts[0],
        rest: "",
    };
    let mut url = Endpoint::of_store(first, EndpointKind::Store)?.remove(0);
    url.master_name = Some(master);
    Ok(url)
}

fn scheme(url: &Endpoint) -> &'static str {
    if matches!(url.family(), "rediss" | "valkeys") {
        "rediss"
    } else {
        "redis"
    }
}
