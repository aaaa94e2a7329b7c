//! Finds out on the control connection whether the backend can be asked who a connection is. Some proxies close a
//! connection for such a question, and that must not happen to a client's.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::identity::{CLIENT_ID, client_id};
use super::parts::ask_modules;
use crate::config::Cover;
use crate::protocols::redis::control::{Control, ControlError};
use crate::protocols::redis::run::{INFO, run_id};

/// One core's latest result for one address, and until when it counts.
#[derive(Debug, Default)]
pub(in crate::protocols::redis) struct Survey(Mutex<Option<(Instant, Surveyed)>>);

#[derive(Clone, Debug)]
pub(in crate::protocols::redis) enum Surveyed {
    /// The backend replies, if only with errors.
    Replies {
        /// The `run_id` and the id of the control connection.
        control: Option<(String, i64)>,
        /// See `parts.rs`.
        modules: Vec<String>,
    },
    /// It has closed the connection.
    Closes,
}

const VALID_FOR: Duration = Duration::from_secs(10);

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
        let known = self.0.lock().clone();
        if let Some((_, surveyed)) =
            known.filter(|(until, known)| Instant::now() < *until && known.fits(control))
        {
            return Ok(surveyed);
        }
        let surveyed = match control.ask_all([CLIENT_ID, INFO]).await {
            Ok([id, info]) => Surveyed::Replies {
                control: run_id(&info).zip(client_id(&id)),
                modules: ask_modules(control)
                    .await
                    .unwrap_or_else(|_| vec![Cover::UNLISTED.into()]),
            },
            Err(ControlError::Broken(_)) => Surveyed::Closes,
            Err(error) => return Err(error),
        };
        *self.0.lock() = Some((Instant::now() + VALID_FOR, surveyed.clone()));
        Ok(surveyed)
    }
}
