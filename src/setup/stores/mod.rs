//! All that `init`, `lock-down`, `verify` and `bypass` must know about a kind of store: the trait [`StoreDriver`], and a
//! folder that implements it for each kind.
//!
//! These commands set up a gate for a *job*: a user's program that writes under a lock. `init` builds a *draft* of the
//! configuration. A *lock-down* closes the store to direct writes. `verify` writes a temporary [`ScratchObject`].
//!
//! `sql/` has the code that PostgreSQL and MySQL share. S3 has no scheme of its own, so `http/` inspects the server
//! first, and passes buckets on to `s3/`.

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
use crate::endpoint::{Endpoint, EndpointKind, UrlError, UrlLogin, UrlProtocol};
use crate::hold::{HolderTokens, InternalPort};
use crate::report::ProofStatus;

/// The driver for the kind of store at this URL. The URL may also be that of a gate in front of the store.
pub(super) fn driver_for(url: &Endpoint) -> &'static dyn StoreDriver {
    match url.protocol {
        UrlProtocol::Http => &http::HttpStore,
        UrlProtocol::Redis => &redis::RedisStore,
        UrlProtocol::Postgres => &postgres::PostgresStore,
        UrlProtocol::Mysql => &mysql::MysqlStore,
        UrlProtocol::Tcp => &tcp::TcpStore,
    }
}

/// Parses a store's URL. Of several hosts it keeps the first, because any cluster node or Sentinel names the others.
pub(super) fn endpoint_of(parts: UrlParts<'_>, kind: EndpointKind) -> Result<Endpoint, UrlError> {
    match Endpoint::of_store(parts, kind) {
        Err(UrlError::Sentinels) => redis::parse_sentinel_url(parts),
        nodes => Ok(nodes?.remove(0)),
    }
}

/// The operations of the set-up commands for one kind of store. No default method reports anything as safe.
#[async_trait(?Send)]
pub(super) trait StoreDriver {
    fn profile(&self) -> StoreProfile;

    /// Completes the URL with the user and the password that the store's own client would find elsewhere.
    fn with_account(&self, url: &Endpoint, _warnings: &mut Vec<String>) -> Endpoint {
        url.clone()
    }

    /// For `init`: inspects one server, and adds its listener, its rules and its lock-down to the draft. It only
    /// reads.
    async fn draft(&self, draft: &mut ConfigDraft, urls: &[&Endpoint]) -> io::Result<()>;

    /// The step that closes this listener's store to direct writes, or opens it again. It only reads.
    async fn lock_down(
        &self,
        listener: &ExistingListener,
        url: &Endpoint,
        options: &LockDownOptions,
    ) -> io::Result<LockDownStep>;

    /// The trial read of `init`: makes the same read directly, and through the gate behind `port`. The responses
    /// should tell this store from any other.
    async fn read_direct_and_via_gate(
        &self,
        trial_read: &TrialRead,
        port: &InternalPort,
    ) -> Result<TrialResponses, ClientError>;

    /// For `bypass`: tries a harmless write without a gate.
    async fn write_directly(&self, probe: &BypassProbe<'_>) -> Result<BypassVerdict, ClientError>;

    /// The object that `verify` writes at this target. This call sends nothing.
    fn scratch<'p>(&self, target: &'p VerifyTarget) -> Box<dyn ScratchObject + 'p>;

    /// Asks the gate whether it could end a session of the job at the store. `None` if the protocol can't do that.
    async fn proof(
        &self,
        _target: &VerifyTarget,
        _gate: &TargetGate,
    ) -> Result<Option<ProofStatus>, ClientError> {
        Ok(None)
    }

    /// Checks whether the job has more rights through the gate than at this server. Call it after the gate has accepted
    /// the job's first write.
    async fn compare_rights(
        &self,
        _target: &VerifyTarget,
        _server: &Endpoint,
    ) -> Result<CheckOutcome, ClientError> {
        Ok(CheckOutcome::Unknown("only S3 has this check".into()))
    }

    /// The accounts that an anonymous client tries without a password. `None` if a login needs no account name.
    fn accounts_to_try(&self, _job: &UrlLogin) -> Option<Vec<String>> {
        None
    }

    /// Finds out whether the gate or the store at `url` lets an anonymous client in.
    async fn try_anonymous(
        &self,
        client: AnonymousClient<'_>,
        url: &Endpoint,
    ) -> Result<AnonymousAccess, ClientError>;
}

/// The file, key or table with a random name that `verify` writes. The writes go through a local port, like those
/// of a job under `hold`.
#[async_trait(?Send)]
pub(super) trait ScratchObject {
    /// Creates the object through the first gate.
    async fn create(&mut self, token: &HolderTokens) -> Result<FirstWrite, ClientError>;

    /// Makes a write that [`ScratchObject::is_unchanged`] would notice.
    async fn change(&mut self, gate: &TargetGate, token: &HolderTokens) -> Result<(), ClientError>;

    /// Whether the object still has its first content. If the protocol allows it, the read has no token. A read with a
    /// token could match another rule, and so raise the highest token of another resource.
    async fn is_unchanged(&mut self, token: &HolderTokens) -> Result<bool, ClientError>;

    async fn remove(&mut self, token: &HolderTokens) -> Result<(), ClientError>;

    /// Checks that each other way to write the object's name (such as another letter case) is fenced or refused. The
    /// check doesn't change the highest token of any other resource.
    async fn check_spellings(&mut self, _token: &HolderTokens) -> Result<CheckOutcome, ClientError> {
        Ok(CheckOutcome::Unknown(spelling::SINGLE_SPELLING_NOTE.into()))
    }

    /// A hint if other spellings are known to get past the rules. This needs neither the object nor a token.
    async fn gap_in_spellings(&mut self) -> Option<&'static str> {
        None
    }

    /// Checks that the store itself refuses the writes of a transaction without a token. An unclear result is a
    /// failure.
    async fn check_guards(&mut self, _token: &HolderTokens) -> CheckOutcome {
        CheckOutcome::failure(
            "a write without a token passes, and --guard is only for databases; give the rule missing: deny"
                .into(),
        )
    }

    /// Checks that an upload has no effect if it is aborted before its last byte.
    async fn check_cut_upload(&mut self, _token: &HolderTokens) -> Result<CheckOutcome, ClientError> {
        Ok(CheckOutcome::Unknown("only HTTP has uploads".into()))
    }
}

/// The results of the same read, made directly and through the gate. Each is a short text without secrets.
pub(super) struct TrialResponses {
    /// One result for each server that may have answered the read through the gate.
    pub(crate) direct: Vec<String>,
    pub(crate) through: String,
}

pub(super) struct StoreProfile {
    pub(crate) data: DataModel,
    /// Whether a probe may connect without logging in. MySQL blocks a host that does so too often.
    pub(crate) tolerates_bare_connection: bool,
}

/// The kind of data in a store, which decides what the gate's rules match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DataModel {
    /// Files in folders, on a site that the host name selects.
    Files,
    Keys,
    /// Tables. The rules match their database.
    Tables,
    /// Any store of which only the port is known.
    Unknown,
}

/// The result of the first write of `verify`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FirstWrite {
    Object,
    /// The gate has accepted the token, but there is no object. The text says why.
    Nothing(&'static str),
    /// No file was written. Instead, the gate has accepted HEAD requests that it checks like writes (`http/claims.rs`).
    /// The status is the store's response to a PUT. It is `None` for an exact path, where no PUT is tried.
    Claim(Option<hyper::StatusCode>),
}

/// A client without a password and without a certificate. It sends no token, and changes nothing.
#[derive(Clone, Copy)]
pub(super) struct AnonymousClient<'s> {
    /// The account that the client tries at a database.
    pub(crate) user: &'s str,
    /// The encoded path or the key that the client reads, or the database that it logs in to.
    pub(crate) name: &'s str,
    /// The `Host` field for HTTP. `None` means the host of the URL.
    pub(crate) host: Option<&'s str>,
}

/// Whether an [`AnonymousClient`] was let in. An error means that this is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AnonymousAccess {
    Admitted,
    Refused,
}
