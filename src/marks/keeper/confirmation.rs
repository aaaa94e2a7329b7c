//! The questions that one request asks the lock services before it may raise a mark.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;

use super::ask::{Ask, Refused};
use super::issuers::Issuers;
use crate::decide::fence::Claim;

/// The state of each of the request's asks.
#[derive(Debug, Default)]
pub(super) struct Confirmation {
    issuers: Option<Arc<dyn Issuers>>,
    /// For each ask, whether a question would still be needed. Empty without lock services.
    is_unasked: Vec<bool>,
    /// The open questions, each with the index of its ask.
    open: Vec<(usize, oneshot::Receiver<bool>)>,
}

impl Confirmation {
    pub fn new(issuers: Option<Arc<dyn Issuers>>, asks: &[Ask<'_>]) -> Confirmation {
        let is_unasked = issuers
            .iter()
            .flat_map(|issuers| asks.iter().map(|ask| issuers.must_confirm(ask.name)));
        Confirmation {
            is_unasked: is_unasked.collect(),
            issuers,
            open: Vec::new(),
        }
    }

    /// Whether a lock service would have to confirm the token of this ask before a raise.
    pub fn is_unasked(&self, index: usize) -> bool {
        self.is_unasked.get(index) == Some(&true)
    }

    pub fn ask(&mut self, asks: &[Ask<'_>], needed: impl Iterator<Item = usize>) {
        for index in needed {
            if let (Some(issuers), Claim::Token(token)) = (&self.issuers, asks[index].claim) {
                self.is_unasked[index] = false;
                self.open.push((index, issuers.confirm(asks[index].name, token)));
            }
        }
    }

    /// Ready when all open questions have a yes, or one has not.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Refused>> {
        while let Some(&mut (index, ref mut answer)) = self.open.last_mut() {
            match ready!(Pin::new(answer).poll(cx)) {
                Ok(true) => self.open.pop(),
                Ok(false) => return Poll::Ready(Err(Refused::Unknown { index })),
                Err(_dropped) => return Poll::Ready(Err(Refused::Unconfirmed { index })),
            };
        }
        Poll::Ready(Ok(()))
    }

    /// The ask whose question has no answer yet.
    pub fn waits_for(&self) -> Option<usize> {
        self.open.last().map(|(index, _)| *index)
    }
}
