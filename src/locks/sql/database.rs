//! Keeps a session on the primary of a lock's SQL database, and reconnects after a failure. It serves the requests that
//! don't depend on one particular session, such as reading a lock's holder. It is also the gate's read-only client.

use tokio::time::Instant;

use super::statements::StatementAccess;
use super::{SessionPurpose, SqlHost, SqlHosts, SqlLockSession, grant_hint, lease_row, read_timeout};
use crate::clients::warnings::warn;
use crate::locks::hedging::{REQUEST_TIMEOUT, within};
use crate::locks::holder::LockHolder;
use crate::locks::observer::{LockObserver, LockState};
use crate::locks::{BoxFuture, LockError, LockToken};

pub(in crate::locks) struct LockDatabase<M: SqlHost> {
    pub(super) hosts: SqlHosts<M>,
    /// The lock's name. An observer has none.
    pub(super) name: String,
    pub(super) session: Option<M::Session>,
    /// The last login took longer than `fencegate hold` is willing to wait to learn another holder's token.
    pub(super) was_login_slow: bool,
}

impl<M: SqlHost> LockDatabase<M> {
    pub(in crate::locks) fn new(hosts: SqlHosts<M>, name: &str) -> LockDatabase<M> {
        LockDatabase {
            hosts,
            name: name.to_owned(),
            session: None,
            was_login_slow: false,
        }
    }

    pub(super) async fn connect(&mut self, purpose: SessionPurpose) -> Result<M::Session, LockError> {
        let began = Instant::now();
        let session = self.hosts.primary(&self.name, purpose).await?;
        self.was_login_slow = began.elapsed() > REQUEST_TIMEOUT / 2;
        session.server_info().warnings.iter().for_each(|text| warn(text));
        Ok(session)
    }

    /// Runs a request on the primary. If the request fails or is dropped, the next one searches for the primary again.
    pub(super) async fn with_session<T, E: From<LockError>>(
        &mut self,
        request: impl AsyncFnOnce(&mut M::Session) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut session = match self.session.take().filter(|session| !session.is_disconnected()) {
            Some(session) => session,
            None => self.connect(SessionPurpose::Statements).await?,
        };
        let response = request(&mut session).await?;
        self.session = Some(session);
        Ok(response)
    }
}

impl<M: SqlHost> LockObserver for LockDatabase<M> {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> BoxFuture<'a, Vec<LockState>> {
        Box::pin(self.with_session(async |session| {
            within(read_timeout(session), lease_row::states(session, locks)).await
        }))
    }

    fn batch_max(&self) -> usize {
        M::BATCH_MAX
    }
}

/// Reads the state of the session's lock. If a privilege is missing, the hint tells how to grant `access`.
pub(super) async fn state(
    session: &mut impl SqlLockSession,
    access: StatementAccess,
) -> Result<LockState, LockError> {
    let locks = [session.lock().to_owned()];
    let states = within(read_timeout(session), lease_row::states(session, &locks)).await?;
    match states[..] {
        [state @ (LockState::Held(_) | LockState::Free(_))] => Ok(state),
        _ => Err(LockError::Refused(format!(
            "the lock is a lease, and the user may not read its table; {}",
            grant_hint(session, access).await
        ))),
    }
}

pub(super) async fn holder(session: &mut impl SqlLockSession) -> Result<Option<LockToken>, LockError> {
    Ok(match state(session, StatementAccess::Read).await? {
        LockState::Held(number) => Some(number),
        LockState::Free(_) | LockState::Unclear => None,
    })
}

/// Describes the holder of the lock, of either kind. Another program's session counts too, although it has no token.
pub(super) async fn describe_holder(
    session: &mut impl SqlLockSession,
) -> Result<Option<LockHolder>, LockError> {
    let token = holder(session).await?;
    let response = within(
        read_timeout(session),
        session.run("SELECT {occupant}", StatementAccess::Read),
    )
    .await?;
    let occupant: Option<u64> = response.value(0);
    Ok((token.is_some() || occupant.is_some()).then(|| LockHolder {
        token,
        label: occupant.map(|number| format!("database session {number}")),
        ..LockHolder::default()
    }))
}
