//! Finds out on the control connection whether the backend can be asked who a connection is. Some proxies close a
//! connection for such a question, and that must not happen to a client's.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::identity::{CLIENT_ID, client_id};
use super::own_login::KILL_NOBODY;
use super::parts::{ENTERPRISE, HELLO, modules_after, other_product};
use crate::config::Cover;
use crate::protocols::redis::control::{Control, ControlError};
use crate::protocols::redis::run::{INFO, run_id};
use crate::wire::resp::Value;

/// What one core knows of the backend at one address.
#[derive(Debug, Default)]
pub(in crate::protocols::redis) struct Survey {
    /// The latest result, and until when it counts.
    latest: Mutex<Option<(Instant, Surveyed)>>,
    /// Sessions that need a new result share one attempt.
    asking: tokio::sync::Mutex<()>,
    rights: Mutex<Option<Rights>>,
    kill_right: Mutex<Option<KillRight>>,
}

/// Whether the gate's own user may end sessions at one run of the server.
#[derive(Debug)]
struct KillRight {
    run: String,
    is_granted: bool,
    asked_at: Instant,
}

/// Whether the clients' users may ask who their connections are.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::protocols::redis) enum Rights {
    /// All of them so far.
    Full,
    /// One of them may not.
    Lacking,
}

#[derive(Clone, Debug)]
pub(in crate::protocols::redis) enum Surveyed {
    /// The backend replies, if only with errors.
    Replies {
        /// The `run_id` and the id of the control connection.
        control: Option<(String, i64)>,
        /// See `parts.rs`.
        modules: Vec<String>,
        /// The gate's own user can end sessions.
        may_kill: bool,
    },
    /// It has closed the connection.
    Closes,
}

const VALID_FOR: Duration = Duration::from_secs(10);
/// It is longer, because the question takes a round trip of its own, and a server counts each refusal in its `ACL LOG`.
const KILL_RIGHT_VALID_FOR: Duration = Duration::from_secs(300);

impl Surveyed {
    /// False if it describes another run of the server than the one that `control` is for.
    pub(in crate::protocols::redis) fn fits(&self, control: &Control) -> bool {
        match self {
            Surveyed::Replies {
                control: Some((run, _)),
                ..
            } => control.accepts(run),
            Surveyed::Replies { control: None, .. } | Surveyed::Closes => true,
        }
    }
}

impl Survey {
    pub(in crate::protocols::redis) async fn of(&self, control: &Control) -> Result<Surveyed, ControlError> {
        if let Some(surveyed) = self.valid_for(control) {
            return Ok(surveyed);
        }
        control
            .in_time(async {
                let _only_one = self.asking.lock().await;
                if let Some(surveyed) = self.valid_for(control) {
                    return Ok(surveyed);
                }
                let surveyed = self.ask(control).await?;
                *self.latest.lock() = Some((Instant::now() + VALID_FOR, surveyed.clone()));
                Ok(surveyed)
            })
            .await
    }

    /// The rights to expect, if a session may ask its questions before it calls [`Survey::of`]. A result that is
    /// too old allows that only once, so a backend that has begun to close connections closes only one.
    pub(in crate::protocols::redis) fn permit(&self) -> Option<Rights> {
        let (rights, mut latest) = ((*self.rights.lock())?, self.latest.lock());
        let replies = matches!(*latest, Some((_, Surveyed::Replies { .. })));
        latest.take_if(|(until, _)| *until <= Instant::now());
        replies.then_some(rights)
    }

    /// A session has got its answers.
    pub(in crate::protocols::redis) fn note(&self, rights: Rights) {
        let mut known = self.rights.lock();
        *known = Some(rights).max(*known);
    }

    fn valid_for(&self, control: &Control) -> Option<Surveyed> {
        let (until, surveyed) = self.latest.lock().clone()?;
        (Instant::now() < until && surveyed.fits(control)).then_some(surveyed)
    }

    async fn ask(&self, control: &Control) -> Result<Surveyed, ControlError> {
        let (answers, modules) = match control.ask_all([CLIENT_ID, INFO, HELLO]).await {
            Ok([id, info, hello]) => (Ok([id, info]), modules_after(&hello, control).await.ok()),
            // It may have closed the connection only for `HELLO`.
            Err(ControlError::Broken(_)) => (control.ask_all([CLIENT_ID, INFO]).await, None),
            Err(error) => return Err(error),
        };
        match answers {
            Ok([id, info]) => Ok(Surveyed::Replies {
                control: run_id(&info).zip(client_id(&id)),
                modules: modules.unwrap_or_else(|| vec![Cover::UNLISTED.into()]),
                may_kill: self.may_kill(control, &info).await,
            }),
            Err(ControlError::Broken(_)) => Ok(Surveyed::Closes),
            Err(error) => Err(error),
        }
    }

    /// `info` is the server's answer to [`INFO`]. Proof ends no session without that, and none at Redis Enterprise.
    async fn may_kill(&self, control: &Control, info: &Value) -> bool {
        let Some(run) = run_id(info).filter(|_| other_product(info).as_deref() != Some(ENTERPRISE)) else {
            return false;
        };
        if let Some(known) = &*self.kill_right.lock()
            && known.run == run
            && known.asked_at.elapsed() < KILL_RIGHT_VALID_FOR
        {
            return known.is_granted;
        }
        let Ok(is_granted) = control.may_run(KILL_NOBODY).await else {
            return false;
        };
        *self.kill_right.lock() = Some(KillRight {
            run,
            is_granted,
            asked_at: Instant::now(),
        });
        is_granted
    }
}
