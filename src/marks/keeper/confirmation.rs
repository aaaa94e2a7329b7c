//! The questions that one request asks the lock services before it may raise a mark.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;

use super::claim::{AdmissionError, FenceClaim};
use super::issuers::TokenIssuers;
use crate::decide::fence::Claim;

/// The state of each of the request's asks.
#[derive(Debug, Default)]
pub(super) struct TokenConfirmation {
    issuers: Option<Arc<dyn TokenIssuers>>,
    /// For each ask, whether a question would still be needed. Empty without lock services.
    needs_query: Vec<bool>,
    /// The open questions, each with the index of its ask.
    open: Vec<(usize, oneshot::Receiver<bool>)>,
}

impl TokenConfirmation {
    pub fn new(issuers: Option<Arc<dyn TokenIssuers>>, claims: &[FenceClaim<'_>]) -> TokenConfirmation {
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

    /// Whether a lock service would have to confirm the token of this ask before a raise.
    pub fn needs_query(&self, index: usize) -> bool {
        self.needs_query.get(index) == Some(&true)
    }

    pub fn query(&mut self, claims: &[FenceClaim<'_>], needed: impl Iterator<Item = usize>) {
        for index in needed {
            if let (Some(issuers), Claim::Token(token)) = (&self.issuers, claims[index].claim) {
                self.needs_query[index] = false;
                self.open
                    .push((index, issuers.confirm(claims[index].name, token)));
            }
        }
    }

    /// Ready when all open questions have a yes, or one has not.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), AdmissionError>> {
        while let Some(&mut (index, ref mut response)) = self.open.last_mut() {
            match ready!(Pin::new(response).poll(cx)) {
                Ok(true) => self.open.pop(),
                Ok(false) => return Poll::Ready(Err(AdmissionError::Unknown { index })),
                Err(_dropped) => return Poll::Ready(Err(AdmissionError::Unconfirmed { index })),
            };
        }
        Poll::Ready(Ok(()))
    }

    /// The ask whose question has no answer yet.
    pub fn waits_for(&self) -> Option<usize> {
        self.open.last().map(|(index, _)| *index)
    }
}
