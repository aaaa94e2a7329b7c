//! Plans how far an operator's reset has to lower the marks (each resource's highest token) and the floors (the lowest
//! valid tokens where marks were deleted). That is needed after a lock service's tokens went back, as after a restore
//! from a backup. The plan compares the marks and floors with the service's current tokens.
//!
//! A mark is always read before the service is queried, and no response is older than its request. So a lock that
//! changes hands in between can't make a mark look too high. A *ceiling* is a token that no valid mark is above.

use std::panic::resume_unwind;

use tokio::task::LocalSet;

use super::WatchedService;
use crate::base::Token;
use crate::locks::{LockChanges, LockError, LockObserver, LockState};
use crate::marks::keeper::Keeper;
use crate::marks::ledger::{Floor, LedgerError};
use crate::net::task;

/// How many threads read marks in parallel.
const READERS: usize = 16;

/// Resources, each with its highest token.
pub(crate) type HighestTokens = Vec<(String, Token)>;

/// The marks and floors that are too high, each with the token to reset it to. `None` means that it has to stay.
#[derive(Debug, Default)]
pub(crate) struct ResetPlan {
    /// Each resource with its current and its new mark. A mark stays if the service doesn't report the holder's token.
    pub(crate) marks: Vec<(String, Token, Option<Token>)>,
    /// A floor stays if it covers other resources too.
    pub(crate) floors: Vec<(Floor, Option<Token>)>,
}

impl WatchedService {
    /// Visits the marks that this service's locks guard. The call blocks the thread.
    pub(crate) fn each_mark(
        &self,
        keeper: &Keeper,
        mut visit: impl FnMut(String, Token),
    ) -> Result<(), LedgerError> {
        let names = &self.config.names;
        let mut after = None;
        loop {
            let page = keeper.list(names.resource_prefix(), after.as_deref(), super::MARKS_PER_PAGE)?;
            for fence in page.fences {
                if let Some(highest) = fence.highest.filter(|_| names.lock_of(&fence.resource).is_some()) {
                    visit(fence.resource, highest);
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Reads the marks of these resources, except those that no lock of this service guards. The call blocks the thread.
    pub(crate) fn marks_of(
        &self,
        keeper: &Keeper,
        mut resources: Vec<String>,
    ) -> Result<HighestTokens, LedgerError> {
        resources.retain(|name| self.config.names.lock_of(name).is_some());
        let read = |part: &[String]| {
            let mut marks = Vec::new();
            for resource in part {
                let highest = keeper.show(resource)?.and_then(|fence| fence.highest);
                marks.extend(highest.map(|highest| (resource.clone(), highest)));
            }
            Ok(marks)
        };
        // Read in parallel, because each mark can cost a round trip to the ledger.
        let parts = resources.chunks(resources.len().div_ceil(READERS).max(1));
        std::thread::scope(|scope| {
            let readers: Vec<_> = parts.map(|part| scope.spawn(|| read(part))).collect();
            let ended = readers.into_iter().map(|reader| reader.join());
            let parts = ended.map(|part| part.unwrap_or_else(|panic| resume_unwind(panic)));
            Ok(parts
                .collect::<Result<Vec<HighestTokens>, LedgerError>>()?
                .concat())
        })
    }

    /// The floors that cover resources of this service. Each comes with a flag: true if it covers only such resources.
    pub(crate) fn floors(&self, keeper: &Keeper) -> Vec<(Floor, bool)> {
        let names = &self.config.names;
        let floors = keeper.fences.floors();
        let counts = |floor: &&Floor| {
            floor.mark.format.same_kind(self.config.format)
                && floor.pattern.shape().overlaps(&names.shape, false)
        };
        let own = floors.all().iter().filter(counts);
        own.map(|floor| {
            (
                floor.clone(),
                floor.pattern.samples().iter().all(|name| names.guard(name)),
            )
        })
        .collect()
    }

    /// Reads the state of each mark's lock. Each state comes with the lock's own ceiling, which is read just before.
    pub(super) async fn states(
        &self,
        observer: &mut dyn LockObserver,
        marks: &HighestTokens,
    ) -> Result<Vec<(LockState, Option<Token>)>, LockError> {
        let locks: Vec<_> = marks
            .iter()
            .filter_map(|(name, _)| self.config.names.lock_of(name))
            .collect();
        let mut states = Vec::new();
        for batch in locks.chunks(observer.batch_max()) {
            let ceilings = match observer.ceilings(batch) {
                Some(request) => request.await?,
                None => Vec::new(),
            };
            let responses = observer.read(batch).await?.into_iter();
            states.extend(
                responses
                    .chain(std::iter::repeat(LockState::Unclear))
                    .zip(ceilings.into_iter().chain(std::iter::repeat(None)))
                    .take(batch.len()),
            );
        }
        Ok(states)
    }

    /// Queries the service for how far these marks and floors have to be lowered. The call blocks the thread.
    pub(crate) fn plan(
        &self,
        marks: HighestTokens,
        floors: Vec<(Floor, bool)>,
    ) -> Result<ResetPlan, LockError> {
        let runtime = task::runtime().map_err(|error| LockError::Unavailable(error.to_string()))?;
        let plan = LocalSet::new().block_on(&runtime, self.query_plan(marks, floors));
        runtime.shutdown_background();
        plan
    }

    async fn query_plan(
        &self,
        marks: HighestTokens,
        floors: Vec<(Floor, bool)>,
    ) -> Result<ResetPlan, LockError> {
        let mut slot = None;
        let mut plan = ResetPlan::default();
        let format = self.config.format;
        let observer = self.observer(&mut slot)?;
        // Read the ceiling before the locks, so that any later holder of a free lock has at least this token.
        let ceiling = observer.ceiling(&self.prefix()).await?;
        let states = self.states(observer, &marks).await?;
        for ((resource, mark), (state, own)) in marks.into_iter().zip(states) {
            let ceiling = ceiling.or(own);
            let to = match state {
                LockState::Held(holder) => holder.as_token(format),
                LockState::Free(Some(last)) if ceiling.is_none() => {
                    last.as_token(format).map(lowest_mark_refusing)
                }
                LockState::Free(_) => ceiling.or(Some(Token(0))),
                LockState::Unclear => ceiling.filter(|ceiling| *ceiling < mark).map(|_| Token(0)),
            };
            if to < Some(mark) {
                plan.marks.push((resource, mark, to));
            }
        }
        // A floor must admit the oldest holder of any lock.
        let mut lowest = Token(0);
        if let Some(ceiling) = ceiling.filter(|_| !floors.is_empty())
            && let LockChanges::All(locks) = observer.changes(&self.prefix(), &|_| true).await?
        {
            let tokens = locks.iter().map(|(_, state)| match state {
                LockState::Held(holder) => holder.as_token(format).unwrap_or(Token(0)),
                LockState::Free(_) => ceiling,
                LockState::Unclear => Token(0),
            });
            lowest = tokens.fold(ceiling, Token::min);
        }
        let high = floors.into_iter().filter(|(floor, _)| floor.mark.token > lowest);
        plan.floors = high
            .map(|(floor, is_own)| (floor, is_own.then_some(lowest)))
            .collect();
        Ok(plan)
    }
}

/// The lowest mark that refuses this token.
pub(super) fn lowest_mark_refusing(token: Token) -> Token {
    Token(token.0.saturating_add(1))
}
