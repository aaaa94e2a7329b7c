//! Whether the gate's own user can do its work at a backend.

use super::PollError;

/// The result of one trial.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OwnLogin {
    /// The listener has no such user.
    Absent,
    Works,
    /// The server has not answered.
    Unknown,
    /// What is wrong, and its cure.
    Fails(String),
}

impl OwnLogin {
    /// For a login that has failed.
    pub(crate) fn after(error: PollError) -> OwnLogin {
        match error {
            PollError::Refuses(_) | PollError::UserLimit(_) => {
                OwnLogin::Fails(format!("the gate's own user can't log in: {error}"))
            }
            PollError::Down | PollError::Silent(_) => OwnLogin::Unknown,
        }
    }

    /// For a user who has logged in, and lacks these rights.
    pub(crate) fn lacking(rights: &[String]) -> OwnLogin {
        match rights {
            [] => OwnLogin::Works,
            _ => OwnLogin::Fails(format!(
                "the gate's own user lacks rights, so it can't end every old session; grant it {}, or name another user in upstream.username",
                rights.join(" and ")
            )),
        }
    }

    pub(crate) fn trouble(&self) -> Option<&str> {
        match self {
            OwnLogin::Fails(why) => Some(why),
            OwnLogin::Absent | OwnLogin::Works | OwnLogin::Unknown => None,
        }
    }
}
