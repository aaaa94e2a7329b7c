//! Shuts older holders out of a resource before the command starts. A claim is a HEAD request with the field
//! `Fencegate-Claim`. The gate answers it itself, once the older writes have settled.

use std::borrow::Cow;
use std::io;
use std::pin::pin;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::HOST;
use hyper::{Request, Response};
use tokio::time::{sleep, timeout};

use super::gate::{GateUrl, Protocol};
use super::presented::{HOLDER_FIELD, LIST_FIELD, NAME_FIELD, Presented};
use super::say::say;
use super::term::Term;
use super::{FAILED, LOST, RETRY, SILENT_MAX, Stop};
use crate::net::ask;

/// A URL whose resource is claimed.
pub(super) struct Claim {
    /// The URL as messages show it: without its login and its query, which may be secret.
    shown: String,
    gate: GateUrl,
}

impl Claim {
    pub(super) fn read(url: &str) -> Result<Claim, String> {
        let gate = GateUrl::read(url).map_err(|error| format!("--claim: {error}"))?;
        if gate.protocol != Protocol::Http {
            return Err(
                "--claim needs the URL of an HTTP resource, as http://gate:8080/reports/today".into(),
            );
        }
        Ok(Claim {
            shown: gate.shown().unwrap_or_else(|| "the URL of --claim".into()),
            gate,
        })
    }

    /// Claims the resource. Returns once the older writes have settled.
    pub(super) async fn make(&self, term: &Term, header: &str) -> Result<(), Stop> {
        let presented = term.presented().expect("--claim needs a lock");
        let url = &self.shown;
        let mut has_told = false;
        let mut tell_once = |message: String| {
            if !std::mem::replace(&mut has_told, true) {
                say!("{message}");
            }
        };
        loop {
            let mut asking = pin!(self.ask(presented, header));
            let answer = match timeout(SILENT_MAX, &mut asking).await {
                Ok(answer) => answer,
                Err(_late) => {
                    tell_once(format!("waiting until older writes to {url} have settled"));
                    asking.await
                }
            };
            let answer = answer.map_err(|error| {
                Stop::failed(format!("{url} can't be claimed: no gate answers there: {error}"))
            })?;
            let Some(reason) = field(&answer, "fencegate-reason") else {
                return self.check_fenced(&answer);
            };
            let detail = field(&answer, "fencegate-detail").unwrap_or_default();
            if answer.status() == 503 {
                tell_once(format!("{url} can't be claimed yet: {reason}: {detail}"));
                sleep(RETRY).await;
                continue;
            }
            let (exit_code, advice) = match &*reason {
                "stale-token" => (
                    LOST,
                    ". Another lock guards this resource too, or its earlier numbers came from another lock service: \
                    then `fencegate fences reset` lets the new numbers in",
                ),
                "missing-token" => (
                    FAILED,
                    "; name the header field that the rule reads with --header",
                ),
                other => (FAILED, term.cure(other)),
            };
            let message = format!("{url} can't be claimed: {reason}: {detail}{advice}");
            return Err(Stop::new(exit_code, message));
        }
    }

    /// Checks that an answer without a reason is from a gate, and that a rule fences the resource.
    fn check_fenced(&self, answer: &Response<Bytes>) -> Result<(), Stop> {
        let url = &self.shown;
        if answer.status() != 204 || field(answer, "fencegate-resource").is_none() {
            return Err(Stop::failed(format!(
                "{url} can't be claimed: no rule fences it, or there is no gate"
            )));
        }
        // The gate sends this field if the rule is in the mode `observe`.
        if field(answer, "fencegate-mode").is_some() {
            say!("warning: the rule for {url} only observes, and refuses nothing yet");
        }
        Ok(())
    }

    async fn ask(&self, presented: &Presented, header: &str) -> io::Result<Response<Bytes>> {
        let place = &self.gate.places[0];
        let slash = if self.gate.rest.starts_with('/') { "" } else { "/" };
        let mut request = Request::head(format!("{slash}{}", self.gate.rest))
            .header(HOST, &place.host)
            .header(header, presented.token())
            .header(HOLDER_FIELD, presented.holder())
            .header("Fencegate-Claim", "PUT");
        for (name, value) in [(NAME_FIELD, presented.name()), (LIST_FIELD, presented.list())] {
            if let Some(value) = value {
                request = request.header(name, value);
            }
        }
        let request = request.body(Full::default()).map_err(io::Error::other)?;
        ask(place.connect().await?, request, 0).await
    }
}

fn field<'a>(answer: &'a Response<Bytes>, name: &str) -> Option<Cow<'a, str>> {
    let value = answer.headers().get(name)?;
    Some(String::from_utf8_lossy(value.as_bytes()))
}
