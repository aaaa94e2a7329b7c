//! All that `init`, `lock-down`, `verify` and `bypass` must know about a kind of store: one trait, and a folder for each kind.
//!
//! `sql/` is what the databases share. S3 has the URLs of HTTP, so `http/` looks at the server, and leaves buckets to `s3/`.

mod drafting;
mod firewall;
mod http;
mod location;
pub(super) mod lock_down_options;
mod mysql;
mod postgres;
mod redis;
mod s3;
mod spelling;
mod sql;
pub(super) mod step;
mod tcp;

use std::io;

use async_trait::async_trait;

pub(super) use self::http::WRITES;
use self::lock_down_options::LockDownOptions;
use self::step::LockDownStep;
use super::draft::existing::ExistingListener;
use super::draft::{ConfigDraft, TrialRead};
use super::outcome::CheckOutcome;
use super::probe::{BypassProbe, BypassVerdict};
use super::target::{TargetGate, VerifyTarget};
use crate::base::url::UrlParts;
use crate::clients::ClientError;
use crate::endpoint::{Endpoint, UrlDialect, UrlError, UrlLogin, UrlProtocol};
use crate::hold::{HolderTokens, InternalPort};
use crate::report::ProofStatus;

/// The kind of store at this URL, or behind this gate.
pub(super) fn driver_for(url: &Endpoint) -> &'static dyn StoreDriver {
    match url.protocol {
        UrlProtocol::Http => &http::HttpStore,
        UrlProtocol::Redis => &redis::RedisStore,
        UrlProtocol::Postgres => &postgres::PostgresStore,
        UrlProtocol::Mysql => &mysql::MysqlStore,
        UrlProtocol::Tcp => &tcp::TcpStore,
    }
}

/// The store of this URL. Any node of a cluster names the others, and so does a Sentinel.
pub(super) fn endpoint_of(parts: UrlParts<'_>) -> Result<Endpoint, UrlError> {
    match Endpoint::of_store(parts, UrlDialect::Application) {
        Err(UrlError::Sentinels) => redis::of_sentinels(parts),
        nodes => Ok(nodes?.remove(0)),
    }
}

/// A kind of store. No default shows that anything is safe.
#[async_trait(?Send)]
pub(super) trait StoreDriver {
    fn profile(&self) -> StoreProfile;

    /// The URL with the user and the password that the store's own client would find outside of it.
    fn with_account(&self, url: &Endpoint, _warnings: &mut Vec<String>) -> Endpoint {
        url.clone()
    }

    /// Inspects one server, and adds its listener, its rules and its lock-down to the draft. It only reads.
    async fn draft(&self, draft: &mut ConfigDraft, urls: &[&Endpoint]) -> io::Result<()>;

    /// The step that closes this listener's store, or opens it again. It only reads.
    async fn lock_down(
        &self,
        listener: &ExistingListener,
        url: &Endpoint,
        options: &LockDownOptions,
    ) -> io::Result<LockDownStep>;

    /// Adds what a listener of an earlier version lacks for the present lock-down.
    async fn migrate(
        &self,
        _listener: &ExistingListener,
        _url: &Endpoint,
        _draft: &mut ConfigDraft,
    ) -> io::Result<()> {
        Ok(())
    }

    /// Makes the same read directly, and through the port. The answers should tell this store from others.
    async fn read_direct_and_via_gate(
        &self,
        trial_read: &TrialRead,
        port: &InternalPort,
    ) -> Result<TrialResponses, ClientError>;

    /// Tries a harmless write without a gate.
    async fn write_directly(&self, probe: &BypassProbe<'_>) -> Result<BypassVerdict, ClientError>;

    /// The scratch object of a place. Nothing is sent yet.
    fn scratch<'p>(&self, target: &'p VerifyTarget) -> Box<dyn ScratchObject + 'p>;

    /// Whether the gate could end a session of the job. `None` if the protocol has no way to do that.
    async fn proof(
        &self,
        _target: &VerifyTarget,
        _gate: &TargetGate,
    ) -> Result<Option<ProofStatus>, ClientError> {
        Ok(None)
    }

    /// Whether the job has more rights through the gate, which has taken its write, than at this server.
    async fn compare_rights(
        &self,
        _target: &VerifyTarget,
        _server: &Endpoint,
    ) -> Result<CheckOutcome, ClientError> {
        Ok(CheckOutcome::Unknown("only S3 has this check".into()))
    }

    /// The accounts that a stranger tries without a password. `None` if a client needn't name one.
    fn accounts_to_try(&self, _job: &UrlLogin) -> Option<Vec<String>> {
        None
    }

    /// What a gate or a store does with a stranger.
    async fn try_anonymous(
        &self,
        client: AnonymousClient<'_>,
        url: &Endpoint,
    ) -> Result<AnonymousAccess, ClientError>;
}

/// A file, key or table with a random name. It is written through a local port, as a job under `hold` writes.
#[async_trait(?Send)]
pub(super) trait ScratchObject {
    /// Writes through the first gate.
    async fn create(&mut self, token: &HolderTokens) -> Result<FirstWrite, ClientError>;

    /// A write that [`ScratchObject::is_unchanged`] would notice.
    async fn change(&mut self, gate: &TargetGate, token: &HolderTokens) -> Result<(), ClientError>;

    /// Where the protocol allows it, the read has no token: another rule could take it, and raise another mark.
    async fn is_unchanged(&mut self, token: &HolderTokens) -> Result<bool, ClientError>;

    async fn remove(&mut self, token: &HolderTokens) -> Result<(), ClientError>;

    /// Whether each other name of the object is fenced or refused. It raises no further mark.
    async fn check_spellings(&mut self, _token: &HolderTokens) -> Result<CheckOutcome, ClientError> {
        Ok(CheckOutcome::Unknown(spelling::ONLY_ONE.into()))
    }

    /// The cure, if other names are known to get past the rules. This needs neither the object nor a token.
    async fn gap_in_spellings(&mut self) -> Option<&'static str> {
        None
    }

    /// Whether the store itself refuses the writes of a transaction without a token. A doubt is a failure.
    async fn check_guards(&mut self, _token: &HolderTokens) -> CheckOutcome {
        CheckOutcome::failure(
            "a write without a token passes, and --guard is only for databases; give the rule missing: deny"
                .into(),
        )
    }

    /// Whether an upload that is cut before its commit point has no effect.
    async fn check_cut_upload(&mut self, _token: &HolderTokens) -> Result<CheckOutcome, ClientError> {
        Ok(CheckOutcome::Unknown("only HTTP has uploads".into()))
    }
}

/// What the same read has given on both ways. Each is a short text that shows no secret.
pub(super) struct TrialResponses {
    /// One for each server that may have answered the other read.
    pub direct: Vec<String>,
    pub through: String,
}

pub(super) struct StoreProfile {
    pub data: DataModel,
    /// MySQL blocks a host that often connects without a login.
    pub tolerates_bare_connection: bool,
}

/// What a store has, and so what the gate's rules name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DataModel {
    /// In folders, on a site that the host's name chooses.
    Files,
    Keys,
    /// The rules name their database.
    Tables,
    /// Any store, of which only the port is known.
    Unknown,
}

/// What the first write has made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FirstWrite {
    Object,
    /// The gate has taken the token. The text says why there is no object.
    Nothing(&'static str),
    /// The gate has granted claims in place of a PUT. The store has answered one with this status, unless the path is exact.
    Claim(Option<hyper::StatusCode>),
}

/// A client without a password and without a certificate. It sends no token, and changes nothing.
#[derive(Clone, Copy)]
pub(super) struct AnonymousClient<'s> {
    /// The account that it tries at a database.
    pub user: &'s str,
    /// The encoded path or the key that it reads, or the database.
    pub name: &'s str,
    /// For HTTP, if it is not the host of the URL.
    pub host: Option<&'s str>,
}

/// What has happened to a [`AnonymousClient`]. After an error, that is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AnonymousAccess {
    Admitted,
    Refused,
}
