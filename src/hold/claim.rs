//! `fencegate hold --claim`: presents the lock's new token to a gate before the command starts. The gate raises the
//! resource's mark (its highest token), and so refuses older holders even before the command's first write.
//!
//! The claim is a HEAD request with the field `Fencegate-Claim`, or a first line in plain TCP. The gate doesn't forward
//! it, but answers it itself once the older writes have settled, which means that they can no longer take effect.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use hyper::Response;
use tokio::time::{sleep, timeout};

use super::arguments::HoldArgumentError;
use super::presented::{HOLDER_FIELD, LIST_FIELD, NAME_FIELD, PresentedTokens};
use super::say::say;
use super::term::HolderTerm;
use super::via::{GateOutage, ReportQuery, ReportQueryError, claim_over_tcp, is_retryable};
use super::{FAILED, HoldError, HoldOptions, LOST, RETRY_INTERVAL, WAIT_NOTICE_DELAY};
use crate::base::Reason;
use crate::clients::ClientError;
use crate::clients::http::{OutgoingHead, PASSWORD};
use crate::endpoint::{Endpoint, UrlProtocol};
use crate::report::{GateRefusal, RefusalKind};
use crate::wire::destination::PrefaceResponse;
use crate::wire::report::LOGIN_FIELD;

/// One `--claim`: a URL at a gate, whose resource is claimed.
pub(super) struct ResourceClaim {
    /// The URL as messages show it: without its login and its query, which may be secret.
    shown: String,
    pub(super) gate: Endpoint,
}

enum ClaimOutcome {
    /// The resource is claimed.
    Claimed,
    /// The resource's rule has `mode: observe`, so the gate refuses no older holder.
    Observed,
    /// No rule covers the URL, or the response is not from a gate.
    Unfenced,
    Refused(GateRefusal),
    /// The gate has refused the login, with this detail.
    LoginRefused(String),
}

impl ResourceClaim {
    pub(super) fn read(url: &str) -> Result<ResourceClaim, HoldArgumentError> {
        let gate = Endpoint::read(url).map_err(HoldArgumentError::ClaimUrl)?;
        if gate.protocol != UrlProtocol::Http
            && (gate.protocol != UrlProtocol::Tcp || gate.resource().is_empty())
        {
            return Err(HoldArgumentError::ClaimWithoutResource);
        }
        Ok(ResourceClaim {
            shown: gate.shown().unwrap_or_else(|| "the URL of --claim".into()),
            gate,
        })
    }

    /// Claims the resource. Returns once the older writes have settled.
    pub(super) async fn make(&self, term: &HolderTerm, options: &HoldOptions) -> Result<(), HoldError> {
        let presented = term.presented().expect("--claim needs a lock");
        let url = &self.shown;
        let mut has_reported = false;
        let mut say_once = |message: String| {
            if !std::mem::replace(&mut has_reported, true) {
                say!("{message}");
            }
        };
        let outage = GateOutage::default();
        loop {
            let mut asking = pin!(self.send(presented, &options.header));
            let response = match timeout(WAIT_NOTICE_DELAY, &mut asking).await {
                Ok(response) => response,
                Err(_late) => {
                    say_once(format!("waiting until older writes to {url} have settled"));
                    asking.await
                }
            };
            if response.as_ref().is_err_and(is_retryable) && outage.wait().await {
                continue;
            }
            let response = response.map_err(|error| match error {
                ClientError::Keys(error) => HoldError::failed(format!("{url} can't be claimed: {error}")),
                error => HoldError::failed(format!("{url} can't be claimed: no gate answers there: {error}")),
            })?;
            let why = match response {
                ClaimOutcome::Claimed => return Ok(()),
                ClaimOutcome::Observed if options.strict => {
                    "its rule has mode: observe, which --strict forbids; remove that key".into()
                }
                ClaimOutcome::Observed => {
                    say!("warning: the rule for {url} only observes, and refuses nothing yet");
                    return Ok(());
                }
                ClaimOutcome::Unfenced => "no rule fences it, or there is no gate".into(),
                ClaimOutcome::LoginRefused(detail) => format!(
                    "{detail}; put the job's keys into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or its user into the URL and its password into {PASSWORD}"
                ),
                ClaimOutcome::Refused(refusal) if refusal.kind() == RefusalKind::Temporary => {
                    say_once(format!("{url} can't be claimed yet: {refusal}"));
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
                ClaimOutcome::Refused(refusal) => return Err(self.refused(&refusal, term)),
            };
            return Err(HoldError::failed(format!("{url} can't be claimed: {why}")));
        }
    }

    fn refused(&self, refusal: &GateRefusal, term: &HolderTerm) -> HoldError {
        let is_stale = refusal.reason == Some(Reason::StaleToken);
        let advice = if is_stale && !refusal.is_token_regression() {
            ". Another lock guards this resource too, or its earlier tokens came from another lock service: \
            then `fencegate fences reset` lets the new tokens in. After a restore of the service, use `fences reset-service`"
        } else if refusal.reason == Some(Reason::MissingToken) {
            "; name the header field that the rule reads with --header"
        } else {
            term.hint(refusal)
        };
        let message = format!("{} can't be claimed: {refusal}{advice}", self.shown);
        HoldError::new(if is_stale { LOST } else { FAILED }, message)
    }

    async fn send(&self, presented: &PresentedTokens, header: &str) -> Result<ClaimOutcome, ClientError> {
        match self.gate.protocol {
            UrlProtocol::Tcp => Ok(ClaimOutcome::of_tcp(claim_over_tcp(&self.gate, presented).await?)),
            _ => Ok(ClaimOutcome::of_http(
                &self.send_over_http(presented, header).await?,
            )),
        }
    }

    async fn send_over_http(
        &self,
        presented: &PresentedTokens,
        header: &str,
    ) -> Result<Response<Bytes>, ClientError> {
        let place = &self.gate.hosts[0];
        let slash = if self.gate.rest.starts_with('/') { "" } else { "/" };
        let target = &format!("{slash}{}", self.gate.rest);
        let mut fields = vec![
            (header, presented.token()),
            (HOLDER_FIELD, presented.holder()),
            ("Fencegate-Claim", "PUT"),
        ];
        fields.extend(presented.name().map(|name| (NAME_FIELD, name)));
        fields.extend(presented.list().map(|list| (LIST_FIELD, list)));
        // Query the gate first, so that the job's secret goes only to a gate that asks for a login.
        let kinds = match ReportQuery::about(target).send(&self.gate).await {
            Ok(report) => report.logins,
            // Retry from the start. If the gate came back right now, it would get a claim without a login.
            Err(ReportQueryError::Unreachable { cause, .. }) if is_retryable(&cause) => {
                return Err(Arc::into_inner(cause).expect("the error was not cloned"));
            }
            Err(_) => Vec::new(),
        };
        let head = OutgoingHead {
            method: "HEAD",
            host: &place.display_name,
            target,
            fields: &fields,
        };
        let login = self.gate.http_login(&kinds).await?;
        Ok(login.send(place.connect().await?, head, b"").await?)
    }
}

impl ClaimOutcome {
    fn of_http(response: &Response<Bytes>) -> ClaimOutcome {
        let detail = field(response, "fencegate-detail").unwrap_or_default();
        match field(response, "fencegate-reason") {
            Some(reason) => ClaimOutcome::Refused(GateRefusal::new(reason.as_ref(), &detail)),
            None if field(response, LOGIN_FIELD).is_some() => ClaimOutcome::LoginRefused(detail.into_owned()),
            None if response.status() != 204 || field(response, "fencegate-resource").is_none() => {
                ClaimOutcome::Unfenced
            }
            None if field(response, "fencegate-mode").is_some() => ClaimOutcome::Observed,
            None => ClaimOutcome::Claimed,
        }
    }

    fn of_tcp(response: PrefaceResponse) -> ClaimOutcome {
        match response {
            PrefaceResponse::Connected => ClaimOutcome::Claimed,
            PrefaceResponse::Observed => ClaimOutcome::Observed,
            PrefaceResponse::Elsewhere => ClaimOutcome::Unfenced,
            PrefaceResponse::Refused(why) => ClaimOutcome::Refused(GateRefusal::read(&why)),
        }
    }
}

fn field<'a>(response: &'a Response<Bytes>, name: &str) -> Option<Cow<'a, str>> {
    let value = response.headers().get(name)?;
    Some(String::from_utf8_lossy(value.as_bytes()))
}
