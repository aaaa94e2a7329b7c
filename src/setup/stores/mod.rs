//! All that `init`, `lock-down`, `verify` and `bypass` must know about a kind of store: one trait, and a folder for each kind.
//!
//! `sql/` is what the databases share. S3 has the URLs of HTTP, so `http/` looks at the server, and leaves buckets to `s3/`.

mod drafting;
mod firewall;
mod http;
mod location;
mod mysql;
mod postgres;
mod redis;
pub(super) mod request;
mod s3;
mod spelling;
mod sql;
pub(super) mod step;
mod tcp;

use std::io;

use async_trait::async_trait;

pub(super) use self::http::WRITES;
use self::request::Request;
use self::step::Step;
use super::draft::existing::Listener;
use super::draft::{Draft, TrialRead};
use super::outcome::Outcome;
use super::place::{Gate, Place};
use super::probe::{Probe, Verdict};
use crate::base::url::Parts;
use crate::clients::ClientError;
use crate::endpoint::{Endpoint, Login, Protocol, Reading, UrlError};
use crate::hold::{OwnPort, Token};
use crate::report::Proof;

/// The kind of store at this URL, or behind this gate.
pub(super) fn of(url: &Endpoint) -> &'static dyn Store {
    match url.protocol {
        Protocol::Http => &http::Http,
        Protocol::Redis => &redis::Redis,
        Protocol::Postgres => &postgres::Postgres,
        Protocol::Mysql => &mysql::Mysql,
        Protocol::Tcp => &tcp::Tcp,
    }
}

/// The store of this URL. Any node of a cluster names the others, and so does a Sentinel.
pub(super) fn endpoint_of(parts: Parts<'_>) -> Result<Endpoint, UrlError> {
    match Endpoint::of_store(parts, Reading::Application) {
        Err(UrlError::Sentinels) => redis::of_sentinels(parts),
        nodes => Ok(nodes?.remove(0)),
    }
}

/// A kind of store. No default shows that anything is safe.
#[async_trait(?Send)]
pub(super) trait Store {
    fn profile(&self) -> Profile;

    /// The URL with the user and the password that the store's own client would find outside of it.
    fn with_account(&self, url: &Endpoint, _warnings: &mut Vec<String>) -> Endpoint {
        url.clone()
    }

    /// Inspects one server, and adds its listener, its rules and its lock-down to the draft. It only reads.
    async fn draft(&self, draft: &mut Draft, urls: &[&Endpoint]) -> io::Result<()>;

    /// The step that closes this listener's store, or opens it again. It only reads.
    async fn lock_down(&self, listener: &Listener, url: &Endpoint, request: &Request) -> io::Result<Step>;

    /// Adds what a listener of an earlier version lacks for the present lock-down.
    async fn migrate(&self, _listener: &Listener, _url: &Endpoint, _draft: &mut Draft) -> io::Result<()> {
        Ok(())
    }

    /// Makes the same read directly, and through the port. The answers should tell this store from others.
    async fn read_both_ways(&self, way: &TrialRead, port: &OwnPort) -> Result<Answers, ClientError>;

    /// Tries a harmless write without a gate.
    async fn write_directly(&self, probe: &Probe<'_>) -> Result<Verdict, ClientError>;

    /// The scratch object of a place. Nothing is sent yet.
    fn scratch<'p>(&self, place: &'p Place) -> Box<dyn Scratch + 'p>;

    /// Whether the gate could end a session of the job. `None` if the protocol has no way to do that.
    async fn proof(&self, _place: &Place, _gate: &Gate) -> Result<Option<Proof>, ClientError> {
        Ok(None)
    }

    /// Whether the job has more rights through the gate, which has taken its write, than at this server.
    async fn compare_rights(&self, _place: &Place, _server: &Endpoint) -> Result<Outcome, ClientError> {
        Ok(Outcome::Unknown("only S3 has this check".into()))
    }

    /// The accounts that a stranger tries without a password. `None` if a client needn't name one.
    fn accounts_to_try(&self, _job: &Login) -> Option<Vec<String>> {
        None
    }

    /// What a gate or a store does with a stranger.
    async fn receive(&self, stranger: Stranger<'_>, url: &Endpoint) -> Result<Reception, ClientError>;
}

/// A file, key or table with a random name. It is written through a local port, as a job under `hold` writes.
#[async_trait(?Send)]
pub(super) trait Scratch {
    /// Writes through the first gate.
    async fn create(&mut self, token: &Token) -> Result<Created, ClientError>;

    /// A write that [`Scratch::is_unchanged`] would notice.
    async fn change(&mut self, gate: &Gate, token: &Token) -> Result<(), ClientError>;

    /// Where the protocol allows it, the read has no token: another rule could take it, and raise another mark.
    async fn is_unchanged(&mut self, token: &Token) -> Result<bool, ClientError>;

    async fn remove(&mut self, token: &Token) -> Result<(), ClientError>;

    /// Whether each other name of the object is fenced or refused. It raises no further mark.
    async fn check_spellings(&mut self, _token: &Token) -> Result<Outcome, ClientError> {
        Ok(Outcome::Unknown(spelling::ONLY_ONE.into()))
    }

    /// The cure, if other names are known to get past the rules. This needs neither the object nor a token.
    async fn gap_in_spellings(&mut self) -> Option<&'static str> {
        None
    }

    /// Whether the store itself refuses the writes of a transaction without a token. A doubt is a failure.
    async fn check_guards(&mut self, _token: &Token) -> Outcome {
        Outcome::failure(
            "a write without a token passes, and --guard is only for databases; give the rule missing: deny"
                .into(),
        )
    }

    /// Whether an upload that is cut before its commit point has no effect.
    async fn check_cut_upload(&mut self, _token: &Token) -> Result<Outcome, ClientError> {
        Ok(Outcome::Unknown("only HTTP has uploads".into()))
    }
}

/// What the same read has given on both ways. Each is a short text that shows no secret.
pub(super) struct Answers {
    /// One for each server that may have answered the other read.
    pub direct: Vec<String>,
    pub through: String,
}

pub(super) struct Profile {
    pub data: Data,
    /// MySQL blocks a host that often connects without a login.
    pub tolerates_bare_connection: bool,
}

/// What a store has, and so what the gate's rules name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Data {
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
pub(super) enum Created {
    Object,
    /// The gate has taken the token. The text says why there is no object.
    Nothing(&'static str),
    /// The gate has granted claims in place of a PUT. The store has answered one with this status, unless the path is exact.
    Claim(Option<hyper::StatusCode>),
}

/// A client without a password and without a certificate. It sends no token, and changes nothing.
#[derive(Clone, Copy)]
pub(super) struct Stranger<'s> {
    /// The account that it tries at a database.
    pub user: &'s str,
    /// The encoded path or the key that it reads, or the database.
    pub name: &'s str,
    /// For HTTP, if it is not the host of the URL.
    pub host: Option<&'s str>,
}

/// What has happened to a [`Stranger`]. After an error, that is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reception {
    Admitted,
    Refused,
}
