//! Takes a lock: stands in its queue until nobody else can have it.

use std::time::Duration;

use tokio::time::sleep;

use super::Ensemble;
use super::contender::Contender;
use super::link::Link;
use super::queue::{Kind, MARKERS, Queue, Turn};
use super::session::Session;
use crate::base::Moment;
use crate::clients::warnings::warn;
use crate::locks::holder::{Holder, Start};
use crate::locks::obstacle::{Obstacle, Progress};
use crate::locks::servers::PATIENCE;
use crate::locks::{ASK_AGAIN, LockClient, LockState, Number, Taken, Trouble};

pub(super) struct ZookeeperLock {
    contender: Contender,
    /// The stray node that was in the way at the last look.
    stray: Option<String>,
    /// Another node was in the way at the last look, and the service has answered since then.
    is_busy: bool,
}

/// The outcome of one look at the queue.
enum Step {
    Taken(Taken),
    /// The node with this path is in the way. The next look is due after this time at the latest.
    Behind(String, Duration),
    /// A younger node is in the way.
    Yield,
    Again,
}

impl ZookeeperLock {
    pub(super) fn new(ensemble: Ensemble, name: &str, ttl: Duration) -> ZookeeperLock {
        let path = ensemble.path_of(name);
        ZookeeperLock {
            contender: Contender::new(ensemble, path, &MARKERS, ttl),
            stray: None,
            is_busy: false,
        }
    }

    async fn step(&mut self, session: &Session, progress: &Progress) -> Result<Step, Trouble> {
        let path = self.contender.path.clone();
        let ttl = self.contender.ttl;
        let Some(node) = self.contender.enter(session).await? else {
            return Ok(Step::Behind(path, ttl));
        };
        // A member that knows this node knows all older ones, so even an old answer is safe.
        let queue = self.queue(session).await?;
        if self.contender.tidy(session, &queue.line).await? {
            return Ok(Step::Again);
        }
        Ok(match queue.turn_of(&node) {
            Turn::Mine(number) => {
                progress.note(Obstacle::NoAnswer);
                Step::Taken(Taken::of(number, self.contender.begin_lease().await?))
            }
            Turn::Behind(name) => Step::Behind(format!("{path}/{name}"), ttl),
            Turn::BehindOther(other)
                if other.kind == Kind::Stray && self.stray.as_ref() != Some(&other.path) =>
            {
                // The node of a lock below this one looks like that until its first child comes.
                self.stray = Some(other.path.clone());
                sleep(ASK_AGAIN).await;
                Step::Again
            }
            Turn::BehindOther(other) => {
                other.warning().inspect(|text| warn(text));
                Step::Behind(other.path.clone(), 2 * ASK_AGAIN)
            }
            Turn::Yield => Step::Yield,
            Turn::Gone => return Err(Trouble::Lost("the lock's node is gone".into())),
        })
    }

    async fn queue(&self, session: &Session) -> Result<Queue, Trouble> {
        let path = &self.contender.path;
        session
            .ask(path, async |link| Queue::read(&link.client, path).await)
            .await
    }
}

impl LockClient for ZookeeperLock {
    async fn take(&mut self, wait: bool, progress: &Progress) -> Result<Option<Taken>, Trouble> {
        let mut losses = 0;
        loop {
            let session = self.contender.session().await?;
            let step = self.step(&session, progress).await;
            self.is_busy = matches!(step, Ok(Step::Behind(..)));
            match step {
                Ok(Step::Taken(taken)) => return Ok(Some(taken)),
                Ok(Step::Behind(..)) if !wait => return self.contender.leave().await.map(|()| None),
                Ok(Step::Behind(node, longest)) => {
                    progress.note(Obstacle::Holder);
                    wait_for(&session, &node, longest).await;
                }
                Ok(Step::Yield) => self.contender.leave().await?,
                Ok(Step::Again) => {}
                Err(Trouble::Lost(_)) if losses < LOSSES_MAX => {
                    losses += 1;
                    self.contender.forget();
                }
                Err(trouble) => return Err(trouble),
            }
        }
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        self.contender.keep().await
    }

    fn is_cut(&self) -> bool {
        self.contender.is_cut()
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        let is_busy = std::mem::take(&mut self.is_busy);
        self.contender.leave().await?;
        self.is_busy = is_busy;
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        let session = self.contender.session().await?;
        let queue = tokio::select! {
            queue = self.queue(&session) => queue?,
            // The number is only for a message. A slow service must not look like a silent one for it.
            () = sleep(PATIENCE), if self.is_busy => return Ok(None),
        };
        Ok(match queue.state() {
            LockState::Held(number) => Some(number),
            LockState::Free(_) | LockState::Unclear => None,
        })
    }

    async fn describe_holder(&mut self) -> Result<Option<Holder>, Trouble> {
        let session = self.contender.session().await?;
        let queue = self.queue(&session).await?;
        let token = match queue.state() {
            LockState::Free(_) => return Ok(None),
            LockState::Held(number) => Some(number),
            LockState::Unclear => None,
        };
        let node = match queue.other_in_front() {
            Some(other) => other.path.clone(),
            None => format!("{}/{}", self.contender.path, queue.line[0]),
        };
        // The node may be private, or gone by now.
        let read = session
            .ask(&node, async |link| link.client.get_data(&node).await)
            .await;
        let (note, stat) = read.ok().unzip();
        Ok(Some(Holder {
            start: stat.map(|stat| Start::Asked(stat.ctime.unsigned_abs())),
            label: Some(format!("the node {node}")),
            ..Holder::of_note(token, &note.unwrap_or_default(), Start::Asked)
        }))
    }
}

/// Waits until the node may be gone.
async fn wait_for(session: &Session, node: &str, longest: Duration) {
    let watch = async |link: &Link| link.client.check_and_watch_stat(node).await;
    let changed = async {
        match session.ask(node, watch).await {
            Ok((Some(_), watcher)) => drop(watcher.changed().await),
            Ok((None, _)) => {}
            // The node may be private. If the trouble is another one, the next look has it too.
            Err(_) => sleep(ASK_AGAIN).await,
        }
    };
    tokio::select! {
        () = changed => {}
        () = session.moved() => {}
        () = sleep(longest) => {}
    }
}

/// How often one call makes a new place because the node or the session is gone.
const LOSSES_MAX: usize = 3;
