//! The *term* of the job that `fencegate hold` runs (the user's command): the period in which it has its fencing token.
//! The local proxy ports of `hold` get the token for each request from here.
//!
//! Under a lock, the token is known from the start. Under `--follow` it comes when the command wins its own election,
//! and never changes after that.
//!
//! The command may learn that it leads before `hold` does. A read that was sent without the token could then miss a
//! late write of the former leader. So until the term begins, each request waits for a fresh query of the election:
//! one that was sent after the request had arrived.

use std::ffi::OsStr;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::presented::{PresentedTokens, VARIABLES, holder};
use crate::base::Reason;
use crate::locks::random_id;
use crate::report::GateRefusal;

/// The job's token, once it has one, and the queries of the election that requests wait for until then.
#[derive(Debug)]
pub(super) struct HolderTerm {
    presented: OnceLock<PresentedTokens>,
    holder: String,
    /// Under `--follow`: a random text that only this command's processes have in the variable [`FOLLOWER_VARIABLE`].
    follower: Option<String>,
    /// The number of election queries that were sent.
    queries_sent: AtomicU64,
    /// The number of the last query that was answered, or [`BEGUN`] once there is a token.
    last_answered: watch::Sender<u64>,
    query_needed: Notify,
}

/// The lock service has not said in time whether the command leads.
#[derive(Debug, thiserror::Error)]
#[error("the lock service has not said within {ELECTION_TIMEOUT:?} whether the command leads")]
pub(super) struct ElectionTimeoutError;

impl HolderTerm {
    /// A term that has begun, because the locks are acquired.
    pub(super) fn of(presented: PresentedTokens, program: &OsStr) -> HolderTerm {
        let term = HolderTerm::new(program, None);
        term.begin(presented);
        term
    }

    /// A term that the command has yet to win.
    pub(super) fn not_yet_begun(program: &OsStr) -> HolderTerm {
        HolderTerm::new(program, Some(random_id()))
    }

    fn new(program: &OsStr, follower: Option<String>) -> HolderTerm {
        HolderTerm {
            presented: OnceLock::new(),
            holder: holder(program),
            follower,
            queries_sent: AtomicU64::new(0),
            last_answered: watch::Sender::new(0),
            query_needed: Notify::new(),
        }
    }

    /// The token and its lock. `None` until `hold` knows that the term has begun.
    pub(super) fn presented(&self) -> Option<&PresentedTokens> {
        self.presented.get()
    }

    /// `host=HOST,pid=PID,program=NAME`
    pub(super) fn holder(&self) -> &str {
        &self.holder
    }

    /// The token for a request that has just arrived. Before the term, this waits for a fresh query of the
    /// election, and gives `None` if the command doesn't lead.
    pub(super) async fn resolve_token(&self) -> Result<Option<&PresentedTokens>, ElectionTimeoutError> {
        if self.presented().is_none() {
            let query = self.queries_sent.load(Relaxed) + 1;
            self.query_needed.notify_one();
            let response = timeout(ELECTION_TIMEOUT, self.wait_for_query(query));
            response.await.map_err(|_late| ElectionTimeoutError)?;
        }
        Ok(self.presented())
    }

    /// Waits until there is a token.
    pub(super) async fn until_begun(&self) {
        self.wait_for_query(BEGUN).await;
    }

    /// Waits until the query with this number, or a later one, has been answered.
    async fn wait_for_query(&self, query: u64) {
        let mut answered = self.last_answered.subscribe();
        let _the_sender_lives = answered.wait_for(|answered| *answered >= query).await;
    }

    /// Waits until a request needs a new query of the election.
    pub(super) async fn query_needed(&self) {
        self.query_needed.notified().await;
    }

    /// Returns the number for a new query. Call this before the query is sent.
    pub(super) fn next_query(&self) -> u64 {
        self.queries_sent.fetch_add(1, Relaxed) + 1
    }

    /// Records the response to the query with this number: the command doesn't lead.
    pub(super) fn record_not_leading(&self, query: u64) {
        self.last_answered
            .send_modify(|answered| *answered = query.max(*answered));
    }

    /// Begins the term with this token. Later calls have no effect.
    pub(super) fn begin(&self, presented: PresentedTokens) {
        self.presented.get_or_init(|| presented);
        self.last_answered.send_replace(BEGUN);
    }

    /// The job's environment variables. One without a value must be removed, because an outer `hold` may have set it.
    pub(super) fn variables(&self) -> Vec<(String, Option<String>)> {
        let values = self.presented().map(PresentedTokens::values).unwrap_or_default();
        let all = VARIABLES.into_iter().zip(values);
        let all = all.chain([(FOLLOWER_VARIABLE, self.follower.clone())]);
        all.map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// The value in the job's environment that tells its processes from those of an earlier `hold`.
    pub(super) fn job_marker(&self) -> &str {
        let of_locks = self.presented().map(PresentedTokens::shown);
        self.follower.as_deref().or(of_locks).unwrap_or_default()
    }

    /// A hint that says what the user can do about a refusal, as the end of a message.
    pub(super) fn hint(&self, refusal: &GateRefusal) -> &'static str {
        let is = |reason: Reason| refusal.reason == Some(reason);
        match self.presented() {
            None if is(Reason::MissingToken) => {
                ". The command doesn't lead, or --identity doesn't match its name in the election"
            }
            Some(_) if refusal.is_token_regression() => {
                ". If that service was restored or replaced, stop all holders from before that, and run \
                 `fencegate fences reset-service` at the gate"
            }
            Some(_) if is(Reason::WrongLock) => match self.follower {
                Some(_) => {
                    ". If the gate knows this election under another name, give that name with --lock-name"
                }
                None => {
                    ". If hold lacks the resource's lock, add it with another --lock. If hold has it under another name, give the \
                     gate's name for it with --lock-name"
                }
            },
            Some(own) if is(Reason::MalformedToken) && own.list().is_some() => {
                ". Several locks need rules with the format of each lock's tokens"
            }
            Some(_) | None => "",
        }
    }
}

/// The environment variable that the command gets under `--follow`, in place of a token.
pub(super) const FOLLOWER_VARIABLE: &str = "FENCEGATE_FOLLOWER";
const BEGUN: u64 = u64::MAX;
/// How long a request waits for a query of the election. After a longer wait, the request could get the token of a
/// term that began after its client had sent it.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::HolderTerm;

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_a_query_that_was_sent_after_it() {
        let term = HolderTerm::not_yet_begun("job".as_ref());
        let earlier = term.next_query();
        let mut one = pin!(term.resolve_token());
        let mut other = pin!(term.resolve_token());
        assert!(one.as_mut().now_or_never().is_none() && other.as_mut().now_or_never().is_none());
        term.record_not_leading(earlier);
        assert!(one.as_mut().now_or_never().is_none());
        term.query_needed().await;
        term.record_not_leading(term.next_query());
        assert!(matches!((one.await, other.await), (Ok(None), Ok(None))));
        assert!(term.resolve_token().await.is_err());
    }
}
