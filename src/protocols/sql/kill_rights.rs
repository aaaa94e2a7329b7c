//! Remembers which database sessions the gate's own user can kill, according to the last test of its login: none, those of
//! the same user, or all. The gate lets a session pipeline its requests only if some login could kill that session.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// Which sessions the gate's own user can kill. Both flags are false before the first test. They guard no other memory,
/// so relaxed ordering is enough.
#[derive(Debug, Default)]
pub struct KillRights {
    own_sessions: AtomicBool,
    all_sessions: AtomicBool,
}

/// The result of one test of the login. It is stored on drop, so that an abandoned test leaves no old result in place.
pub(super) struct RightsTrial<'r> {
    kill_rights: &'r KillRights,
    pub(crate) has_logged_in: bool,
    pub(crate) has_rights: bool,
}

impl KillRights {
    pub(super) fn begin_trial(&self) -> RightsTrial<'_> {
        RightsTrial {
            kill_rights: self,
            has_logged_in: false,
            has_rights: false,
        }
    }

    pub(super) fn can_kill_own_sessions(&self) -> bool {
        self.own_sessions.load(Relaxed)
    }

    /// Whether the user may kill all sessions. For some of them it may only be able to see them, and new holders then
    /// wait until those sessions end.
    pub(super) fn can_kill_all_sessions(&self) -> bool {
        self.all_sessions.load(Relaxed)
    }
}

impl Drop for RightsTrial<'_> {
    fn drop(&mut self) {
        self.kill_rights.own_sessions.store(self.has_logged_in, Relaxed);
        self.kill_rights.all_sessions.store(self.has_rights, Relaxed);
    }
}
