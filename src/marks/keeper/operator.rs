//! What an operator can do through the admin address: list, search, show, raise and reset the fences. A fence is the
//! state of one resource, and its *mark* is the highest token that is stored durably.
//!
//! A view of a fence combines two sources. The ledger (a file or etcd) has the names and the marks, and the table in
//! memory has what is under way. A *reset* sets a mark to any token, also a lower one, and is recorded in the audit
//! trail.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::active::{PendingReset, ResetCompletion, WaiterKind};
use super::fences::{FenceSet, is_unjoined};
use super::joining::MarkFetch;
use super::{AdmissionError, Fence, FenceClaim, Keeper, WaitLimit, active};
use crate::base::{Clock, Token, TokenFormat};
use crate::decide::fence::{Claim, FenceStep};
use crate::decide::resource::{CachedMark, ResourceEvent};
use crate::marks::ledger::{AuditEntry, Floor, Ledger, LedgerError, Mark, RaisedBy, ResetAudit};
use crate::observe::events::RaiseSource;

/// How many marks a search reads at a time. Raises go on between two batches.
const SEARCH_BATCH: usize = 1000;
/// How many batches one search reads.
const SEARCH_BATCHES_MAX: usize = 200;

/// One fence as the admin address shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FenceView {
    /// The resource's name.
    pub(crate) resource: String,
    /// The highest token seen; `None` if all writes came without a token.
    pub highest: Option<Token>,
    /// The durable mark. It is lower than `highest` while a raise is under way.
    pub mark: Option<Token>,
    /// How the tokens are written.
    pub(crate) format: TokenFormat,
    /// Writes whose last byte may have gone to the store, and uploads that wait for more of their body.
    pub(crate) in_flight: u64,
    /// Writes whose response is lost.
    pub(crate) in_doubt: u64,
    /// Requests that wait for a raise.
    pub(crate) waiting: u64,
    /// When the durable mark was raised, in milliseconds since 1970; `None` before that.
    pub(crate) raised_at_ms: Option<u64>,
    /// The number of requests that were refused here since the start.
    pub(crate) refused: u64,
}

/// One page of a list of fences, sorted by the bytes of their names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FencePage {
    /// The fences.
    pub fences: Vec<FenceView>,
    /// The argument `after` for the next page; `None` if this is the last page.
    pub(crate) next: Option<String>,
}

/// An operator's request to set a mark, also to a lower token.
#[derive(Clone, Debug)]
pub(crate) struct ResetRequest {
    /// The resource's name.
    pub(crate) resource: String,
    /// The new mark.
    pub(crate) token: Token,
    /// How the resource's tokens are written from now on.
    pub(crate) format: TokenFormat,
    /// How the resource's tokens were written so far, for the audit trail.
    pub(crate) was: TokenFormat,
    /// The reason that the operator has given.
    pub(crate) reason: String,
    /// The operator's address.
    pub(crate) by: String,
}

/// How a [`ResetRequest`] has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ResetOutcome {
    /// The mark is set. The token is the highest one that was seen before.
    Done(Option<Token>),
    /// The mark is not the one that the operator has expected. Nothing was changed.
    MarkChanged,
}

/// Why an operator's request failed.
#[derive(Debug, thiserror::Error)]
pub enum OperatorError {
    /// The token to raise to is lower than the highest seen.
    #[error("the token is lower than {highest:?}, the highest seen")]
    Stale {
        /// The highest token seen.
        highest: Token,
    },
    /// Another reset of the resource is under way.
    #[error("another reset of this resource is under way")]
    ResetUnderWay,
    /// The ledger has not stored the change yet. The keeper tries again by itself.
    #[error("the gate can't save the change now; fencegate keeps trying")]
    Unstored,
    /// This instance does not own the fences. Another one may.
    #[error("this gate does not own the fences; ask the one that is active")]
    NotOwner,
    /// The ledger can't be read.
    #[error(transparent)]
    Store(#[from] LedgerError),
}

impl Keeper {
    /// The ledger, for reading only. All writes must go through the keeper.
    pub(crate) fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    /// Up to `limit` fences whose names start with `prefix` and come after `after`, in the order of their
    /// bytes. It blocks the thread while it reads the ledger.
    ///
    /// # Errors
    /// The ledger can't be read.
    pub fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<FencePage, LedgerError> {
        // Only the table knows fences that are not durable yet. It is read before the ledger, so a raise that
        // becomes durable in between shows up twice instead of being missed.
        let names = self.fences.unmarked_names(prefix, after, limit + 1);
        let marks = self.ledger.scan(prefix, after, limit + 1)?;
        // The first `limit + 1` names of the union are among the first `limit + 1` of either source.
        let mut found: BTreeMap<String, Option<Mark>> =
            names.into_iter().map(|name| (name.to_string(), None)).collect();
        found.extend(marks.into_iter().map(|(name, mark)| (name, Some(mark))));
        let more = found.len() > limit;
        let page: Vec<(String, Option<Mark>)> = found.into_iter().take(limit).collect();
        // The next page starts after the last name that was read, even if that name is filtered out below. So no
        // name is skipped or listed twice.
        let next = page.last().filter(|_| more).map(|(name, _)| name.clone());
        let views = page
            .into_iter()
            .map(|(name, mark)| self.up_to_date_view(name, mark));
        let mut fences = views.collect::<Result<Vec<_>, _>>()?;
        fences.retain(|view| view.highest.is_some() || view.in_flight + view.in_doubt + view.waiting > 0);
        Ok(FencePage { fences, next })
    }

    /// Up to `limit` fences with a durable mark whose names contain `text`, in upper or lower case. It reads
    /// a bounded number of names, so a page can be empty and still have a `next`. It blocks the thread.
    ///
    /// # Errors
    /// The ledger can't be read.
    pub fn search(&self, text: &str, after: Option<String>, limit: usize) -> Result<FencePage, LedgerError> {
        let text = text.to_lowercase();
        let mut fences = Vec::new();
        let mut next = after;
        for _ in 0..SEARCH_BATCHES_MAX {
            let marks = self.ledger.scan("", next.as_deref(), SEARCH_BATCH)?;
            if marks.is_empty() {
                return Ok(FencePage { fences, next: None });
            }
            for (name, mark) in marks {
                if name.to_lowercase().contains(&text) {
                    if fences.len() == limit {
                        return Ok(FencePage { fences, next });
                    }
                    fences.push(self.up_to_date_view(name.clone(), Some(mark))?);
                }
                next = Some(name);
            }
        }
        Ok(FencePage { fences, next })
    }

    /// Up to `limit` fences at which a raise or a reset is under way. It doesn't read the ledger, so it also
    /// answers while the ledger is unreachable.
    #[must_use]
    pub(crate) fn waiting(&self, limit: usize) -> Vec<FenceView> {
        let mut names = BTreeSet::new();
        self.fences.table.each_active(|_, active| {
            if active.core().step() != FenceStep::Open && names.len() < limit {
                names.extend(active.name.clone());
            }
        });
        let views = names
            .iter()
            .map(|name| self.fences.view(name.to_string(), None, self.clock));
        // If a fence has finished its change meanwhile, only the ledger would give its token. Skip such a fence.
        views.filter(|view| view.highest.is_some()).collect()
    }

    /// The latest `limit` resets, the newest first.
    ///
    /// # Errors
    /// The ledger can't be read.
    pub(crate) fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, LedgerError> {
        self.ledger.audit_trail(limit)
    }

    /// One fence, if its resource was ever seen.
    ///
    /// # Errors
    /// The ledger can't be read.
    pub fn show(&self, resource: &str) -> Result<Option<FenceView>, LedgerError> {
        let mark = self.mark_of(resource)?;
        if mark.is_none() && self.fences.get(resource).is_none() {
            return Ok(None);
        }
        self.up_to_date_view(resource.to_owned(), mark).map(Some)
    }

    /// Who has raised a resource to its durable `mark`. It blocks the thread while it reads the ledger.
    pub(crate) fn raised_by(&self, resource: &str, mark: Token) -> Result<RaisedBy, LedgerError> {
        match self.ledger.recovery_record().raises {
            Some(records) => Ok(records.read(resource)?.filter(|record| record.token == mark)),
            None => Ok(self.raises.record_for(self.fences.key(resource), mark)),
        }
    }

    /// Raises a fence as a request with this token does: waits for the older writes, and stores the mark.
    ///
    /// # Errors
    /// [`OperatorError::Stale`], [`OperatorError::Unstored`] and [`OperatorError::NotOwner`].
    pub async fn raise(
        self: &Arc<Self>,
        resource: &str,
        token: Token,
        format: TokenFormat,
    ) -> Result<(), OperatorError> {
        let wait_limit = WaitLimit::new(1);
        let claims = [FenceClaim {
            name: resource,
            claim: Claim::Token(token),
            format,
            max_step: None, // an operator may raise by any step
        }];
        let mut admission = self.admit(&claims, &wait_limit, false, RaiseSource::Operator);
        match poll_fn(|cx| admission.poll(cx)).await {
            Ok(_flight) => Ok(()),
            Err(AdmissionError::Stale { highest, .. }) => Err(OperatorError::Stale { highest }),
            Err(AdmissionError::Unstored) => Err(OperatorError::Unstored),
            Err(AdmissionError::NotOwner) => Err(OperatorError::NotOwner),
            Err(
                AdmissionError::Missing { .. }
                | AdmissionError::StepTooLarge { .. }
                | AdmissionError::Unknown { .. }
                | AdmissionError::Unconfirmed { .. }
                | AdmissionError::Overloaded,
            ) => {
                unreachable!(
                    "an operator presents a token, may leap, needs no confirmation, and has a place to wait"
                )
            }
        }
    }

    /// Sets a mark, also to a lower token. It aborts the admitted requests that can still be aborted, and waits for all
    /// others, whatever their token. It then stores the mark with its audit record, and returns the highest token seen
    /// before.
    /// With `expected`, it changes nothing if the highest token is no longer that one.
    ///
    /// # Errors
    /// [`OperatorError::ResetUnderWay`] and [`OperatorError::NotOwner`].
    pub(crate) async fn reset(
        self: &Arc<Self>,
        request: ResetRequest,
        expected: Option<Token>,
    ) -> Result<ResetOutcome, OperatorError> {
        if !self.is_owner() {
            return Err(OperatorError::NotOwner);
        }
        let mut expiry = self.ownership.waiter_since(self.ownership.expiries());
        let fence = self
            .fences
            .table
            .get_or_insert(self.fences.key(&request.resource));
        let (done, durable) = oneshot::channel();
        let (before, deferred) = loop {
            self.fetch_mark(&fence, &request.resource, request.format).await?;
            let mut slot = fence.active();
            let active = active::get_or_create(&mut slot, &fence);
            if self.fences.may_be_outdated(&fence, active) {
                continue;
            }
            if active.core().is_resetting() {
                return Err(OperatorError::ResetUnderWay);
            }
            let before = active.core().highest();
            if expected.is_some() && before != expected {
                active::drop_if_idle(&mut slot);
                return Ok(ResetOutcome::MarkChanged);
            }
            active.set_name(&request.resource);
            let from = before.map_or_else(String::new, |t| request.was.show(t).to_string());
            let audit = ResetAudit {
                from,
                reason: request.reason,
                by: request.by,
            };
            active.reset = Some(PendingReset { audit, done });
            let event = ResourceEvent::Reset {
                token: request.token,
                format: request.format,
            };
            break (before, self.handle(&fence, active, event));
        };
        self.issuers.record_raise(&request.resource);
        self.carry_out(&fence, deferred);
        let end = tokio::select! {
            done = durable => done.map_err(|_closed| OperatorError::Unstored)?,
            () = poll_fn(|cx| expiry.poll_expired(cx)) => return Err(OperatorError::NotOwner),
        };
        if end == ResetCompletion::Dropped {
            return Ok(ResetOutcome::MarkChanged);
        }
        if self.fences.is_one_of_several {
            tokio::time::sleep(CachedMark::TTL).await;
        }
        Ok(ResetOutcome::Done(before))
    }

    /// Sets a floor, the lowest valid token where marks were forgotten. See [`super::floors::FloorWriter::reset`].
    pub(crate) fn reset_floor(
        &self,
        floor: &Floor,
        token: Token,
        reason: String,
        by: String,
    ) -> Result<Token, LedgerError> {
        let before = self.floor_writer.reset(&self.fences, floor, token, reason, by)?;
        if self.fences.is_one_of_several {
            std::thread::sleep(CachedMark::TTL);
        }
        Ok(before)
    }

    /// Waits until the fence has the ledger's mark, which other gates may have changed.
    async fn fetch_mark(
        self: &Arc<Self>,
        fence: &Fence<'_>,
        resource: &str,
        format: TokenFormat,
    ) -> Result<(), OperatorError> {
        let mut fetch = MarkFetch::new(self, fence, resource, format);
        poll_fn(|cx| fetch.poll(cx))
            .await
            .map_err(|refused| match refused {
                AdmissionError::NotOwner => OperatorError::NotOwner,
                _ => {
                    LedgerError::Unavailable("the mark can't be read; nothing was changed".to_owned()).into()
                }
            })
    }

    /// The durable mark of a resource.
    fn mark_of(&self, resource: &str) -> Result<Option<Mark>, LedgerError> {
        let page = self.ledger.scan(resource, None, 1)?;
        Ok(page
            .into_iter()
            .find(|(name, _)| name == resource)
            .map(|(_, mark)| mark))
    }

    /// The view of a fence whose `mark` was read from the ledger a moment ago. If a change was saved since, the ledger
    /// is read again, because the table may have only the token of the new mark.
    fn up_to_date_view(&self, resource: String, mark: Option<Mark>) -> Result<FenceView, LedgerError> {
        let view = self.fences.view(resource, mark, self.clock);
        let read = mark.map(|mark| mark.token);
        // Check after building the view. A change that the view doesn't show as under way has ended by then.
        if view.highest != view.mark || !self.fences.has_changed(&view.resource, read) {
            return Ok(view);
        }
        let mark = self.mark_of(&view.resource)?;
        Ok(self.fences.view(view.resource, mark, self.clock))
    }
}

impl FenceSet {
    /// The first `limit` names of fences that may not be in the ledger yet.
    fn unmarked_names(&self, prefix: &str, after: Option<&str>, limit: usize) -> BTreeSet<Arc<str>> {
        let mut names = BTreeSet::new();
        for fence in self
            .table
            .unmarked_keys()
            .into_iter()
            .filter_map(|key| self.at(key))
        {
            let name = fence.active().as_ref().and_then(|active| active.name.clone());
            if let Some(name) = name
                && name.starts_with(prefix)
                && after.is_none_or(|after| &*name > after)
            {
                names.insert(name);
                if names.len() > limit {
                    names.pop_last();
                }
            }
        }
        names
    }

    /// Whether the table knows a later mark than `read`, which came from the ledger.
    fn has_changed(&self, resource: &str, read: Option<Token>) -> bool {
        self.get(resource).is_some_and(|fence| {
            let slot = fence.active();
            match self.is_one_of_several && is_unjoined(&fence, slot.as_deref()) {
                true => fence.fast_path.mark() > read,
                false => fence.fast_path.mark() != read,
            }
        })
    }

    fn view(&self, resource: String, mark: Option<Mark>, clock: Clock) -> FenceView {
        let mut view = FenceView {
            resource,
            highest: mark.map(|m| m.token),
            mark: mark.map(|m| m.token),
            format: mark.map_or(TokenFormat::Integer, |m| m.format),
            in_flight: 0,
            in_doubt: 0,
            waiting: 0,
            raised_at_ms: mark.map(|m| m.raised_at_ms),
            refused: 0,
        };
        let Some(fence) = self.get(&view.resource) else {
            return view;
        };
        view.in_flight = fence.fast_path.committed();
        let slot = fence.active();
        if let Some(active) = slot.as_deref() {
            if !self.may_be_outdated(&fence, active) {
                view.highest = active.core().highest();
                view.mark = active.core().mark();
            }
            if mark.is_none() {
                view.format = active.machine.format();
            }
            view.in_flight += active.count(WaiterKind::Uncommitted) as u64;
            view.in_doubt = active.core().in_doubt(clock.now()) as u64;
            view.waiting = active.count(WaiterKind::Waiting) as u64;
            view.refused = active.refused;
        }
        view
    }
}
