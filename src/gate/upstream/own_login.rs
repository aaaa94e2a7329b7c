//! Whether the gate's own user can do its work at a backend.

use super::PollError;

/// The result of one trial.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OwnLoginStatus {
    /// The listener has no such user.
    Absent,
    Works,
    /// The server has not answered.
    Unknown,
    /// What is wrong, and its cure.
    Fails(String),
}

impl OwnLoginStatus {
    /// For a login that has failed.
    pub(crate) fn from_error(error: PollError) -> OwnLoginStatus {
        match error {
            PollError::Refused(_) | PollError::UserLimit(_) => {
                OwnLoginStatus::Fails(format!("the gate's own user can't log in: {error}"))
            }
            PollError::Down | PollError::NoResponse(_) => OwnLoginStatus::Unknown,
        }
    }

    /// For a user who has logged in, and lacks these rights.
    pub(crate) fn lacking(rights: &[String]) -> OwnLoginStatus {
        match rights {
            [] => OwnLoginStatus::Works,
            _ => OwnLoginStatus::Fails(format!(
                "the gate's own user lacks rights, so it can't end every old session; grant it {}, or name another user in upstream.username",
                rights.join(" and ")
            )),
        }
    }

    pub(crate) fn error(&self) -> Option<&str> {
        match self {
            OwnLoginStatus::Fails(why) => Some(why),
            OwnLoginStatus::Absent | OwnLoginStatus::Works | OwnLoginStatus::Unknown => None,
        }
    }
}
