//! Shuts older holders out of a resource before the command starts. A claim is a HEAD request with the field
//! `Fencegate-Claim`, or a first line in plain TCP. The gate answers it itself, once the older writes have settled.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use hyper::Response;
use tokio::time::{sleep, timeout};

use super::arguments::ArgumentError;
use super::presented::{HOLDER_FIELD, LIST_FIELD, NAME_FIELD, Presented};
use super::say::say;
use super::term::Term;
use super::via::{Absence, NoReport, Question, claim_over_tcp, is_worth_a_wait};
use super::{FAILED, LOST, Options, RETRY, SILENT_MAX, Stop};
use crate::base::Reason;
use crate::clients::ClientError;
use crate::clients::http::{Head, PASSWORD};
use crate::endpoint::{Endpoint, Protocol};
use crate::report::{Refusal, RefusalKind};
use crate::wire::destination::Answer;
use crate::wire::report::LOGIN_FIELD;

/// A URL whose resource is claimed.
pub(super) struct Claim {
    /// The URL as messages show it: without its login and its query, which may be secret.
    shown: String,
    pub(super) gate: Endpoint,
}

enum Outcome {
    Made,
    Observed,
    Unfenced,
    Refused(Refusal),
    /// The gate has refused the login, with this detail.
    NoLogin(String),
}

impl Claim {
    pub(super) fn read(url: &str) -> Result<Claim, ArgumentError> {
        let gate = Endpoint::read(url).map_err(ArgumentError::ClaimUrl)?;
        if gate.protocol != Protocol::Http && (gate.protocol != Protocol::Tcp || gate.resource().is_empty()) {
            return Err(ArgumentError::ClaimWithoutResource);
        }
        Ok(Claim {
            shown: gate.shown().unwrap_or_else(|| "the URL of --claim".into()),
            gate,
        })
    }

    /// Claims the resource. Returns once the older writes have settled.
    pub(super) async fn make(&self, term: &Term, options: &Options) -> Result<(), Stop> {
        let presented = term.presented().expect("--claim needs a lock");
        let url = &self.shown;
        let mut has_told = false;
        let mut tell_once = |message: String| {
            if !std::mem::replace(&mut has_told, true) {
                say!("{message}");
            }
        };
        let absence = Absence::default();
        loop {
            let mut asking = pin!(self.ask(presented, &options.header));
            let answer = match timeout(SILENT_MAX, &mut asking).await {
                Ok(answer) => answer,
                Err(_late) => {
                    tell_once(format!("waiting until older writes to {url} have settled"));
                    asking.await
                }
            };
            if answer.as_ref().is_err_and(is_worth_a_wait) && absence.wait().await {
                continue;
            }
            let answer = answer.map_err(|error| match error {
                ClientError::Keys(error) => Stop::failed(format!("{url} can't be claimed: {error}")),
                error => Stop::failed(format!("{url} can't be claimed: no gate answers there: {error}")),
            })?;
            let why = match answer {
                Outcome::Made => return Ok(()),
                Outcome::Observed if options.strict => {
                    "its rule has mode: observe, which --strict forbids; remove that key".into()
                }
                Outcome::Observed => {
                    say!("warning: the rule for {url} only observes, and refuses nothing yet");
                    return Ok(());
                }
                Outcome::Unfenced => "no rule fences it, or there is no gate".into(),
                Outcome::NoLogin(detail) => format!(
                    "{detail}; put the job's keys into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or its user into the URL and its password into {PASSWORD}"
                ),
                Outcome::Refused(refusal) if refusal.kind() == RefusalKind::Temporary => {
                    tell_once(format!("{url} can't be claimed yet: {refusal}"));
                    sleep(RETRY).await;
                    continue;
                }
                Outcome::Refused(refusal) => return Err(self.refused(&refusal, term)),
            };
            return Err(Stop::failed(format!("{url} can't be claimed: {why}")));
        }
    }

    fn refused(&self, refusal: &Refusal, term: &Term) -> Stop {
        let is_stale = refusal.reason == Some(Reason::StaleToken);
        let advice = if is_stale && !refusal.is_gone_back() {
            ". Another lock guards this resource too, or its earlier tokens came from another lock service: \
            then `fencegate fences reset` lets the new tokens in. After a restore of the service, use `fences reset-service`"
        } else if refusal.reason == Some(Reason::MissingToken) {
            "; name the header field that the rule reads with --header"
        } else {
            term.cure(refusal)
        };
        let message = format!("{} can't be claimed: {refusal}{advice}", self.shown);
        Stop::new(if is_stale { LOST } else { FAILED }, message)
    }

    async fn ask(&self, presented: &Presented, header: &str) -> Result<Outcome, ClientError> {
        match self.gate.protocol {
            Protocol::Tcp => Ok(Outcome::of_tcp(claim_over_tcp(&self.gate, presented).await?)),
            _ => Ok(Outcome::of_http(&self.ask_over_http(presented, header).await?)),
        }
    }

    async fn ask_over_http(
        &self,
        presented: &Presented,
        header: &str,
    ) -> Result<Response<Bytes>, ClientError> {
        let place = &self.gate.places[0];
        let slash = if self.gate.rest.starts_with('/') { "" } else { "/" };
        let target = &format!("{slash}{}", self.gate.rest);
        let mut fields = vec![
            (header, presented.token()),
            (HOLDER_FIELD, presented.holder()),
            ("Fencegate-Claim", "PUT"),
        ];
        fields.extend(presented.name().map(|name| (NAME_FIELD, name)));
        fields.extend(presented.list().map(|list| (LIST_FIELD, list)));
        // The job's secret goes only to a gate that asks for one.
        let kinds = match Question::about(target).ask(&self.gate).await {
            Ok(report) => report.logins,
            // If the gate came back now, it would get a claim without a login.
            Err(NoReport::Unreachable { cause, .. }) if is_worth_a_wait(&cause) => {
                return Err(Arc::into_inner(cause).expect("the error was not cloned"));
            }
            Err(_) => Vec::new(),
        };
        let head = Head {
            method: "HEAD",
            host: &place.host,
            target,
            fields: &fields,
        };
        let login = self.gate.http_login(&kinds).await?;
        Ok(login.ask(place.connect().await?, head, b"").await?)
    }
}

impl Outcome {
    fn of_http(answer: &Response<Bytes>) -> Outcome {
        let detail = field(answer, "fencegate-detail").unwrap_or_default();
        match field(answer, "fencegate-reason") {
            Some(reason) => Outcome::Refused(Refusal::new(reason.as_ref(), &detail)),
            None if field(answer, LOGIN_FIELD).is_some() => Outcome::NoLogin(detail.into_owned()),
            None if answer.status() != 204 || field(answer, "fencegate-resource").is_none() => {
                Outcome::Unfenced
            }
            None if field(answer, "fencegate-mode").is_some() => Outcome::Observed,
            None => Outcome::Made,
        }
    }

    fn of_tcp(answer: Answer) -> Outcome {
        match answer {
            Answer::Connected => Outcome::Made,
            Answer::Observed => Outcome::Observed,
            Answer::Elsewhere => Outcome::Unfenced,
            Answer::Refused(why) => Outcome::Refused(Refusal::read(&why)),
        }
    }
}

fn field<'a>(answer: &'a Response<Bytes>, name: &str) -> Option<Cow<'a, str>> {
    let value = answer.headers().get(name)?;
    Some(String::from_utf8_lossy(value.as_bytes()))
}
