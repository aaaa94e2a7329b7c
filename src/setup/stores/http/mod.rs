//! WebDAV, S3 and other stores that speak HTTP.

mod account;
mod claims;
mod demands;
mod direct;
mod draft;
mod file;
mod lock_down;
mod login;
mod rights;
mod spellings;
mod uploads;

use std::io;

use async_trait::async_trait;

pub(in crate::setup) use self::claims::WRITES;
use self::file::{File, succeeded};
use super::{Answers, Created, Data, Profile, Reception, Scratch, Store, Stranger, location, s3};
use crate::clients::http::{Head, Login};
use crate::clients::{ClientError, Rejection, connect};
use crate::endpoint::Endpoint;
use crate::hold::{OwnPort, Token};
use crate::setup::draft::existing::Listener;
use crate::setup::draft::{Draft, TrialRead};
use crate::setup::outcome::Outcome;
use crate::setup::place::{Gate, Place};
use crate::setup::probe::{Probe, Verdict};
use crate::setup::stores::request::Request;
use crate::setup::stores::step::Step;

pub(super) struct Http;

#[async_trait(?Send)]
impl Store for Http {
    fn profile(&self) -> Profile {
        Profile {
            data: Data::Files,
            tolerates_bare_connection: true,
        }
    }

    async fn draft(&self, draft: &mut Draft, urls: &[&Endpoint]) -> io::Result<()> {
        let (buckets, folders) = location::look(draft, urls).await?;
        draft.steps.risk(LONG_REQUESTS);
        s3::add(draft, &buckets).await?;
        draft::add(draft, &folders).await
    }

    async fn lock_down(&self, listener: &Listener, url: &Endpoint, request: &Request) -> io::Result<Step> {
        match listener.s3.is_object() {
            true => s3::lock_down::of_listener(listener, url, request).await,
            false => lock_down::of_listener(listener, url, request).await,
        }
    }

    async fn migrate(&self, listener: &Listener, url: &Endpoint, draft: &mut Draft) -> io::Result<()> {
        s3::lock_down::migrate(listener, url, draft).await
    }

    async fn compare_rights(&self, place: &Place, server: &Endpoint) -> Result<Outcome, ClientError> {
        rights::compare(place, server).await
    }

    async fn read_both_ways(&self, way: &TrialRead, port: &OwnPort) -> Result<Answers, ClientError> {
        location::read_both_ways(way, port).await
    }

    async fn write_directly(&self, probe: &Probe<'_>) -> Result<Verdict, ClientError> {
        direct::attempt(probe).await
    }

    fn scratch<'p>(&self, place: &'p Place) -> Box<dyn Scratch + 'p> {
        Box::new(File::new(place))
    }

    async fn receive(&self, stranger: Stranger<'_>, url: &Endpoint) -> Result<Reception, ClientError> {
        let head = Head {
            method: "GET",
            host: stranger.host.unwrap_or(url.host()),
            target: stranger.name,
            fields: &[],
        };
        let answer = Login::Anonymous.ask(connect(url).await?, head, b"").await?;
        match answer.status().as_u16() {
            200..=299 | 404 => Ok(Reception::Admitted),
            401 | 403 => Ok(Reception::Refused),
            _ => Err(ClientError::Rejected {
                kind: Rejection::Other,
                message: format!("a read without a login gets {}", answer.status()),
            }),
        }
    }
}

#[async_trait(?Send)]
impl Scratch for File<'_> {
    async fn create(&mut self, token: &Token) -> Result<Created, ClientError> {
        if self.place.is_exact() {
            return claims::raise(self, token).await.map(|()| Created::Claim(None));
        }
        let answer = self.first_put(token).await?;
        let status = answer.status();
        self.is_claimed = claims::may_stand_in(self, status).await?;
        match self.is_claimed {
            true => claims::raise(self, token)
                .await
                .map(|()| Created::Claim(Some(status))),
            false => succeeded(answer).map(|_| Created::Object),
        }
    }

    async fn change(&mut self, gate: &Gate, token: &Token) -> Result<(), ClientError> {
        match self.is_claimed {
            true => claims::try_late(self, gate, token).await,
            false => succeeded(self.put(gate, token, "late").await?).map(drop),
        }
    }

    async fn is_unchanged(&mut self, _: &Token) -> Result<bool, ClientError> {
        self.is_at(&self.place.subject).await
    }

    async fn remove(&mut self, token: &Token) -> Result<(), ClientError> {
        self.delete(token).await
    }

    async fn check_spellings(&mut self, _: &Token) -> Result<Outcome, ClientError> {
        spellings::check(self).await
    }

    async fn gap_in_spellings(&mut self) -> Option<&'static str> {
        spellings::lacks_s3(self).await
    }

    async fn check_cut_upload(&mut self, token: &Token) -> Result<Outcome, ClientError> {
        uploads::check(self, token).await
    }
}

const LONG_REQUESTS: &str =
    "An HTTP write of over 60 s can land late after a crash or stop. For those, raise upstream.settle_after.";
