//! Plain TCP. Its bytes could mean anything, so none are sent: a token is only claimed.

use std::io::{self, ErrorKind};

use async_trait::async_trait;

use super::firewall::Firewall;
use super::{Answers, Created, Data, Profile, Reception, Scratch, Store, Stranger};
use crate::clients::ClientError;
use crate::endpoint::Endpoint;
use crate::hold::{OwnPort, Token};
use crate::report::Refusal;
use crate::setup::draft::existing::Listener;
use crate::setup::draft::{Draft, TrialRead};
use crate::setup::place::{Gate, Place};
use crate::setup::probe::{Probe, Verdict};
use crate::setup::stores::request::Request;
use crate::setup::stores::step::Step;
use crate::wire::destination::Answer;

pub(super) struct Tcp;

struct Claim<'p>(&'p Place);

#[async_trait(?Send)]
impl Store for Tcp {
    fn profile(&self) -> Profile {
        Profile {
            data: Data::Unknown,
            tolerates_bare_connection: true,
        }
    }

    async fn draft(&self, _: &mut Draft, _: &[&Endpoint]) -> io::Result<()> {
        Err(lacks("place to inspect").into())
    }

    async fn lock_down(&self, _: &Listener, url: &Endpoint, request: &Request) -> io::Result<Step> {
        Firewall::of(url).step(url, request).await
    }

    async fn read_both_ways(&self, _: &TrialRead, _: &OwnPort) -> Result<Answers, ClientError> {
        Err(lacks("data to read"))
    }

    async fn write_directly(&self, _: &Probe<'_>) -> Result<Verdict, ClientError> {
        Ok(Verdict::Open(
            "the port accepts connections from this host. Nothing was sent".into(),
        ))
    }

    fn scratch<'p>(&self, place: &'p Place) -> Box<dyn Scratch + 'p> {
        Box::new(Claim(place))
    }

    async fn receive(&self, _: Stranger<'_>, _: &Endpoint) -> Result<Reception, ClientError> {
        Err(lacks("login"))
    }
}

#[async_trait(?Send)]
impl Scratch for Claim<'_> {
    async fn create(&mut self, token: &Token) -> Result<Created, ClientError> {
        self.change(&self.0.gates[0], token).await?;
        Ok(Created::Nothing("No payload was sent"))
    }

    async fn change(&mut self, gate: &Gate, token: &Token) -> Result<(), ClientError> {
        match token.claim_over_tcp(&gate.url).await? {
            Answer::Refused(why) => Err(ClientError::Refused(Refusal::read(&why))),
            Answer::Connected | Answer::Elsewhere | Answer::Observed => Ok(()),
        }
    }

    async fn is_unchanged(&mut self, _: &Token) -> Result<bool, ClientError> {
        Err(lacks("data to read"))
    }

    async fn remove(&mut self, _: &Token) -> Result<(), ClientError> {
        Ok(())
    }
}

fn lacks(what: &str) -> ClientError {
    ClientError::Unreachable(io::Error::new(
        ErrorKind::Unsupported,
        format!("plain TCP has no {what}"),
    ))
}
