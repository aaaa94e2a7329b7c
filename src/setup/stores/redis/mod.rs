//! Redis and Valkey: alone, with Sentinel or as a cluster.

mod client;
mod direct;
mod draft;
mod key;
mod layout;
mod lock_down;

use std::io;

use async_trait::async_trait;

use self::client::Client;
use self::key::Key;
use super::{Answers, Data, Profile, Reception, Scratch, Store, Stranger};
use crate::base::url::Parts;
use crate::clients::redis::Connection;
use crate::clients::redis::replies::info_fields;
use crate::clients::{ClientError, Rejection, connect};
use crate::endpoint::{Endpoint, Reading, UrlError};
use crate::hold::OwnPort;
use crate::locks::sentinel_service;
use crate::report::{Proof, Report};
use crate::setup::draft::existing::Listener;
use crate::setup::draft::{Draft, TrialRead};
use crate::setup::place::{Gate, Place};
use crate::setup::probe::{Probe, Verdict};
use crate::setup::stores::request::Request;
use crate::setup::stores::step::Step;
use crate::wire::report::PROOF;

pub(super) struct Redis;

#[async_trait(?Send)]
impl Store for Redis {
    fn profile(&self) -> Profile {
        Profile {
            data: Data::Keys,
            tolerates_bare_connection: true,
        }
    }

    async fn draft(&self, draft: &mut Draft, urls: &[&Endpoint]) -> io::Result<()> {
        draft::add(draft, urls).await
    }

    async fn lock_down(&self, listener: &Listener, url: &Endpoint, request: &Request) -> io::Result<Step> {
        lock_down::of_listener(listener, url, request).await
    }

    async fn read_both_ways(&self, way: &TrialRead, port: &OwnPort) -> Result<Answers, ClientError> {
        let run_at = async |stream| {
            let info = Client::open(stream, &way.store)
                .await
                .ask(&["INFO", "server"])
                .await?;
            let run = info_fields(info.as_str().unwrap_or_default()).find(|(name, _)| *name == "run_id");
            Ok::<_, ClientError>(format!("run_id {}", run.unwrap_or_default().1))
        };
        Ok(Answers {
            direct: vec![run_at(connect(&way.store).await?).await?],
            through: run_at(port.connect().await?).await?,
        })
    }

    async fn write_directly(&self, probe: &Probe<'_>) -> Result<Verdict, ClientError> {
        match direct::attempt(probe).await {
            Err(ClientError::Tls(failure)) => Ok(Verdict::Unknown(format!(
                "TLS fails: {failure}. The options for that are ssl_ca_certs, ssl_certfile and ssl_keyfile"
            ))),
            tried => tried,
        }
    }

    fn scratch<'p>(&self, place: &'p Place) -> Box<dyn Scratch + 'p> {
        Box::new(Key(place))
    }

    async fn proof(&self, place: &Place, gate: &Gate) -> Result<Option<Proof>, ClientError> {
        let reply = Key(place)
            .command(gate, None, &["FENCE", "REPORT", PROOF])
            .await?;
        Ok(reply
            .as_str()
            .and_then(Report::read)
            .and_then(|report| report.proof))
    }

    async fn receive(&self, stranger: Stranger<'_>, url: &Endpoint) -> Result<Reception, ClientError> {
        let mut connection = Connection::new(connect(url).await?, 1 << 20);
        match connection.ask(&[b"GET", stranger.name.as_bytes()]).await?.error() {
            // A node checks the rights before the slot.
            None | Some(("MOVED" | "ASK", _)) => Ok(Reception::Admitted),
            Some(("NOAUTH" | "NOPERM" | "DENIED", _)) => Ok(Reception::Refused),
            Some((code, text)) => Err(ClientError::Rejected {
                kind: Rejection::Other,
                message: format!("a read without a login gets {code} {text}"),
            }),
        }
    }
}

/// The first Sentinel of a URL that is spelled as for a lock.
pub(super) fn of_sentinels(parts: Parts<'_>) -> Result<Endpoint, UrlError> {
    let found = sentinel_service(Parts { login: "", ..parts });
    let (has_tls, hosts, master) = found.ok_or(UrlError::NoMaster)?;
    let first = Parts {
        scheme: if has_tls { "rediss" } else { "redis" },
        login: parts.login,
        hosts: &hosts[0],
        rest: "",
    };
    let mut url = Endpoint::of_store(first, Reading::Application)?.remove(0);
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
