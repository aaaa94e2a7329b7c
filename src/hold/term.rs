//! What the local ports present. Under a lock that is known from the start. Under `--follow` it comes when the
//! command leads, and never changes after that.
//!
//! Until then, the command may have learnt that it leads before `hold` has. A read that went without the number
//! could miss a late write of the former leader. So each request waits for the answer to a question that was sent
//! after the request had come.

use std::ffi::OsStr;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::presented::{Presented, VARIABLES, holder};
use crate::base::Reason;
use crate::locks::random_id;
use crate::report::Refusal;

/// The time in which the command has its number.
#[derive(Debug)]
pub(super) struct Term {
    presented: OnceLock<Presented>,
    holder: String,
    /// Under `--follow`: a text that only this command's processes have in [`FOLLOWER`].
    follower: Option<String>,
    /// How many questions were sent.
    asked: AtomicU64,
    /// The last question that was answered, and [`BEGUN`] once there is a number.
    answered: watch::Sender<u64>,
    wanted: Notify,
}

/// Nobody could say whether the command leads.
#[derive(Debug, thiserror::Error)]
#[error("the lock service has not said within {SILENCE_MAX:?} whether the command leads")]
pub(super) struct Silence;

impl Term {
    /// The term of locks that were taken.
    pub(super) fn of(presented: Presented, program: &OsStr) -> Term {
        let term = Term::new(program, None);
        term.begin(presented);
        term
    }

    /// A term that the command has yet to win.
    pub(super) fn awaited(program: &OsStr) -> Term {
        Term::new(program, Some(random_id()))
    }

    fn new(program: &OsStr, follower: Option<String>) -> Term {
        Term {
            presented: OnceLock::new(),
            holder: holder(program),
            follower,
            asked: AtomicU64::new(0),
            answered: watch::Sender::new(0),
            wanted: Notify::new(),
        }
    }

    /// The number and its lock, as far as `hold` knows them.
    pub(super) fn presented(&self) -> Option<&Presented> {
        self.presented.get()
    }

    /// `host=HOST,pid=PID,program=NAME`
    pub(super) fn holder(&self) -> &str {
        &self.holder
    }

    /// What a request that has come must present.
    pub(super) async fn settle(&self) -> Result<Option<&Presented>, Silence> {
        if self.presented().is_none() {
            let question = self.asked.load(Relaxed) + 1;
            self.wanted.notify_one();
            let answer = timeout(SILENCE_MAX, self.reaches(question));
            answer.await.map_err(|_late| Silence)?;
        }
        Ok(self.presented())
    }

    /// Waits until there is a number.
    pub(super) async fn begun(&self) {
        self.reaches(BEGUN).await;
    }

    async fn reaches(&self, question: u64) {
        let mut answered = self.answered.subscribe();
        let _the_sender_lives = answered.wait_for(|answered| *answered >= question).await;
    }

    /// Waits until a request needs a new question.
    pub(super) async fn wanted(&self) {
        self.wanted.notified().await;
    }

    /// Counts a question, before it is sent.
    pub(super) fn next_question(&self) -> u64 {
        self.asked.fetch_add(1, Relaxed) + 1
    }

    /// The answer to this question was that the command doesn't lead.
    pub(super) fn not_yet(&self, question: u64) {
        self.answered
            .send_modify(|answered| *answered = question.max(*answered));
    }

    /// Only the first call counts.
    pub(super) fn begin(&self, presented: Presented) {
        self.presented.get_or_init(|| presented);
        self.answered.send_replace(BEGUN);
    }

    /// The variables of the job. One without a value may be left from an outer `hold`, and has to go.
    pub(super) fn variables(&self) -> Vec<(String, Option<String>)> {
        let values = self.presented().map(Presented::values).unwrap_or_default();
        let all = VARIABLES.into_iter().zip(values);
        let all = all.chain([(FOLLOWER, self.follower.clone())]);
        all.map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// The value of the variable by which the job's processes differ from those of an earlier `hold`.
    pub(super) fn mark(&self) -> &str {
        let of_locks = self.presented().map(Presented::shown);
        self.follower.as_deref().or(of_locks).unwrap_or_default()
    }

    /// What the user can do about a refusal, as the end of a message.
    pub(super) fn cure(&self, refusal: &Refusal) -> &'static str {
        let is = |reason: Reason| refusal.reason == Some(reason);
        match self.presented() {
            None if is(Reason::MissingToken) => {
                ". The command doesn't lead, or --identity doesn't match its name in the election"
            }
            Some(_) if refusal.is_gone_back() => {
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
                ". Several locks need a gate of version 0.3.0 or newer, and rules with the format of each lock's tokens"
            }
            Some(_) | None => "",
        }
    }
}

/// The variable that a followed command has in place of a number.
pub(super) const FOLLOWER: &str = "FENCEGATE_FOLLOWER";
const BEGUN: u64 = u64::MAX;
/// A request that waited longer would get a number that its client knew nothing of.
const SILENCE_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::Term;

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_a_question_that_was_sent_after_it() {
        let term = Term::awaited("job".as_ref());
        let earlier = term.next_question();
        let mut one = pin!(term.settle());
        let mut other = pin!(term.settle());
        assert!(one.as_mut().now_or_never().is_none() && other.as_mut().now_or_never().is_none());
        term.not_yet(earlier);
        assert!(one.as_mut().now_or_never().is_none());
        term.wanted().await;
        term.not_yet(term.next_question());
        assert!(matches!((one.await, other.await), (Ok(None), Ok(None))));
        assert!(term.settle().await.is_err());
    }
}
