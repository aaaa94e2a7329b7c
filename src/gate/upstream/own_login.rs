//! The result of testing the gate's own login at a backend (`upstream.username`). The gate needs that user to end
//! the sessions of an old lock holder. The test shows a wrong password or a missing right before a new holder has to
//! wait because of it.

use super::PollError;

/// The result of one test of the gate's own login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OwnLoginStatus {
    /// The listener has no user of its own.
    Absent,
    Works,
    /// The server has not answered.
    Unknown,
    /// The login fails, or lacks rights. The text has the problem and a hint.
    Fails(String),
}

impl OwnLoginStatus {
    /// The result for a login that has failed with this error.
    pub(crate) fn from_error(error: PollError) -> OwnLoginStatus {
        match error {
            PollError::Refused(_) | PollError::UserLimit(_) => {
                OwnLoginStatus::Fails(format!("the gate's own user can't log in: {error}"))
            }
            PollError::Down | PollError::NoResponse(_) => OwnLoginStatus::Unknown,
        }
    }

    /// The result for a user that has logged in, and lacks these rights. The list may be empty.
    pub(crate) fn from_missing_rights(rights: &[String]) -> OwnLoginStatus {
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
