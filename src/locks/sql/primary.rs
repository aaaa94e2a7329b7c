//! Finds the primary among the hosts of a URL. Every server has locks of its own, so all holders must find the
//! same one. All hosts are asked at once: a silent one delays little, and a second primary is noticed.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Member, Purpose, Role, Session};
use crate::clients::warnings::warn;
use crate::locks::Trouble;
use crate::locks::servers::PATIENCE;

/// The hosts of a URL, in its order.
pub(in crate::locks) struct Members<M> {
    pub(in crate::locks) all: Vec<M>,
    /// A session ends if it is silent for so long.
    pub(in crate::locks) ttl: Duration,
    /// Of several primaries the first one is used, because every version does that with this URL. Otherwise
    /// none is used.
    pub(in crate::locks) takes_first: bool,
}

/// A session that could take the lock, or why there is none.
type Answer<M> = Result<<M as Member>::Session, Trouble>;

enum Found<S> {
    Primary(S),
    Several(Trouble),
    None(Trouble),
}

impl<M: Member> Members<M> {
    /// A session on the primary.
    pub(super) async fn primary(&self, name: &str, purpose: Purpose) -> Answer<M> {
        match self.choose(self.ask_all(name, purpose).await) {
            Found::Primary(session) => Ok(session),
            Found::Several(trouble) | Found::None(trouble) => Err(trouble),
        }
    }

    /// Returns when a session should stop asking this server for the lock. A server that hangs or was replaced
    /// doesn't say so.
    pub(super) async fn moved_from(&self, identity: &str, name: &str) -> Trouble {
        loop {
            sleep(self.ttl.clamp(LOOK_MIN, LOOK_MAX)).await;
            match self.choose(self.ask_all(name, Purpose::Statements).await) {
                Found::Primary(session) if session.about().identity != identity => {
                    return Trouble::Away("another server has become the primary".into());
                }
                Found::Several(trouble) => return trouble,
                Found::Primary(_) | Found::None(_) => {}
            }
        }
    }

    /// Each member's answer. After the first session, the others get little more time: that session is silent
    /// meanwhile.
    async fn ask_all(&self, name: &str, purpose: Purpose) -> Vec<Answer<M>> {
        let began = Instant::now();
        let numbered = async |(at, member): (usize, &M)| (at, ask(member, name, purpose).await);
        let mut asking: FuturesUnordered<_> = self.all.iter().enumerate().map(numbered).collect();
        let mut answers: Vec<Option<Answer<M>>> = self.all.iter().map(|_| None).collect();
        let mut end = None;
        while !matches!(answers[0], Some(Err(Trouble::Refused(_)))) {
            let next = match end {
                Some(end) => timeout_at(end, asking.next()).await,
                None => Ok(asking.next().await),
            };
            let Ok(Some((at, answer))) = next else { break };
            if answer.is_ok() {
                end.get_or_insert(Instant::now() + began.elapsed().max(PATIENCE).min(self.ttl / 2));
            }
            answers[at] = Some(answer);
        }
        let silent = || Err(Trouble::Away("no answer".into()));
        answers
            .into_iter()
            .map(|answer| answer.unwrap_or_else(silent))
            .collect()
    }

    fn choose(&self, answers: Vec<Answer<M>>) -> Found<M::Session> {
        let mut found = Vec::new();
        let mut said = Vec::new();
        for (member, answer) in self.all.iter().zip(answers) {
            match answer {
                Ok(session) => found.push((member.shown(), session)),
                // This may be the primary that other holders use.
                Err(Trouble::Refused(why)) if found.is_empty() => {
                    return Found::None(Trouble::Refused(format!("{}: {why}", member.shown())));
                }
                Err(trouble) => said.push(format!("{}: {trouble}", member.shown())),
            }
        }
        if found.iter().any(|(_, one)| one.about().role == Role::Primary) {
            found.retain(|(_, one)| one.about().role == Role::Primary);
        }
        let mut found = found.into_iter();
        let Some((first, session)) = found.next() else {
            return Found::None(Trouble::Away(said.join("; ")));
        };
        if let Some((second, _)) = found.find(|(_, other)| other.about().identity != session.about().identity)
        {
            let text = format!(
                "{first} and {second} both take writes, and a lock on one excludes no holder on the other; make \
                one of them a read-only replica, or name only one in the lock's URL"
            );
            if !self.takes_first {
                return Found::Several(Trouble::Away(text));
            }
            warn(&format!("{text}. The lock is on {first}"));
        }
        Found::Primary(session)
    }
}

async fn ask<M: Member>(member: &M, name: &str, purpose: Purpose) -> Answer<M> {
    let session = member.open(name, purpose).await?;
    match session.about().role {
        Role::Primary | Role::Reluctant => Ok(session),
        Role::Replica(sign) => Err(Trouble::Away(format!(
            "this server is a replica ({sign}); locks are on the primary"
        ))),
    }
}

/// How often a waiter looks for a new primary. Each look is a login at each host.
const LOOK_MIN: Duration = Duration::from_secs(5);
const LOOK_MAX: Duration = Duration::from_secs(30);
