//! The questions that one request asks the lock services before it may raise a mark.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;

use super::ask::{Ask, Refused};
use super::issuers::Issuers;
use crate::decide::fence::{Claim, Comparison, Party};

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

    /// The asks that have to be confirmed before the request may arrive. `index_of` gives the ask of a party.
    /// A request that is refused anyway asks nothing.
    pub fn needed(&self, parties: &[Party<'_>], index_of: impl Fn(usize) -> usize) -> Vec<usize> {
        let mut needed = Vec::new();
        for (at, party) in parties.iter().enumerate().take(self.is_unasked.len()) {
            let is_new = match party.core.compare(party.claim) {
                Comparison::Stale { .. } | Comparison::Missing => return Vec::new(),
                Comparison::Raise if party.core.leaps(party.claim, party.max_step).is_some() => {
                    return Vec::new();
                }
                Comparison::Raise => true,
                Comparison::Equal | Comparison::Pending => party.door.is_vacant(),
            };
            if is_new && matches!(party.claim, Claim::Token(_)) && self.is_unasked[index_of(at)] {
                needed.push(index_of(at));
            }
        }
        needed
    }

    /// Whether a raise by this request would have to be confirmed.
    pub fn is_needed(&self) -> bool {
        self.is_unasked.contains(&true)
    }

    pub fn ask(&mut self, asks: &[Ask<'_>], needed: &[usize]) {
        for &index in needed {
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
