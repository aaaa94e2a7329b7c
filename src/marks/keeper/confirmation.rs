//! Asks the lock services to confirm a request's tokens before the request may raise a mark (a resource's highest
//! token).
//!
//! Where the configuration has `confirm`, only the token of the lock's present holder may raise the mark. A request
//! sends one query for each higher token that needs this, and waits for the responses here.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;

use super::claim::{AdmissionError, FenceClaim};
use super::issuers::TokenIssuers;
use crate::decide::fence::Claim;

/// The state of the confirmation for each claim (a resource with its token) of one request.
#[derive(Debug, Default)]
pub(super) struct TokenConfirmation {
    /// The lock services, if the configuration has any.
    issuers: Option<Arc<dyn TokenIssuers>>,
    /// For each claim, whether it would still need a query before a raise. Empty without lock services.
    needs_query: Vec<bool>,
    /// The queries without a response, each with the position of its claim.
    open: Vec<(usize, oneshot::Receiver<bool>)>,
}

impl TokenConfirmation {
    pub(crate) fn new(
        issuers: Option<Arc<dyn TokenIssuers>>,
        claims: &[FenceClaim<'_>],
    ) -> TokenConfirmation {
        let needs_query = issuers.iter().flat_map(|issuers| {
            claims
                .iter()
                .map(|fence_claim| issuers.must_confirm(fence_claim.name))
        });
        TokenConfirmation {
            needs_query: needs_query.collect(),
            issuers,
            open: Vec::new(),
        }
    }

    /// Whether a lock service would have to confirm the token of this claim before a raise.
    pub(crate) fn needs_query(&self, index: usize) -> bool {
        self.needs_query.get(index) == Some(&true)
    }

    pub(crate) fn query(&mut self, claims: &[FenceClaim<'_>], needed: impl Iterator<Item = usize>) {
        for index in needed {
            if let (Some(issuers), Claim::Token(token)) = (&self.issuers, claims[index].claim) {
                self.needs_query[index] = false;
                self.open
                    .push((index, issuers.confirm(claims[index].name, token)));
            }
        }
    }

    /// Ready when all queries are confirmed, or when one is denied or has failed.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), AdmissionError>> {
        while let Some(&mut (index, ref mut response)) = self.open.last_mut() {
            match ready!(Pin::new(response).poll(cx)) {
                Ok(true) => self.open.pop(),
                Ok(false) => return Poll::Ready(Err(AdmissionError::Unknown { index })),
                Err(_dropped) => return Poll::Ready(Err(AdmissionError::Unconfirmed { index })),
            };
        }
        Poll::Ready(Ok(()))
    }

    /// The position of the claim whose query is being awaited.
    pub(crate) fn waits_for(&self) -> Option<usize> {
        self.open.last().map(|(index, _)| *index)
    }
}
