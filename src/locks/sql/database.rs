//! The way to a lock's primary, for requests that any session can answer. It is also the gate's observer.

use tokio::time::Instant;

use super::statements::Access;
use super::{Member, Members, Purpose, Session, cure, lease_row, patience};
use crate::clients::warnings::warn;
use crate::locks::holder::Holder;
use crate::locks::observer::{LockState, Observer};
use crate::locks::servers::{PATIENCE, within};
use crate::locks::{Doing, Number, Trouble};

pub(in crate::locks) struct Database<M: Member> {
    pub(super) members: Members<M>,
    /// The lock's name. An observer has none.
    pub(super) name: String,
    pub(super) session: Option<M::Session>,
    /// A login takes longer than `hold` waits for the number of another holder.
    pub(super) is_slow: bool,
}

impl<M: Member> Database<M> {
    pub(in crate::locks) fn new(members: Members<M>, name: &str) -> Database<M> {
        Database {
            members,
            name: name.to_owned(),
            session: None,
            is_slow: false,
        }
    }

    pub(super) async fn connect(&mut self, purpose: Purpose) -> Result<M::Session, Trouble> {
        let began = Instant::now();
        let session = self.members.primary(&self.name, purpose).await?;
        self.is_slow = began.elapsed() > PATIENCE / 2;
        session.about().warnings.iter().for_each(|text| warn(text));
        Ok(session)
    }

    /// If the request fails or is dropped, the next one looks for the primary anew.
    pub(super) async fn ask<T, E: From<Trouble>>(
        &mut self,
        request: impl AsyncFnOnce(&mut M::Session) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut session = match self.session.take().filter(|session| !session.is_cut()) {
            Some(session) => session,
            None => self.connect(Purpose::Statements).await?,
        };
        let answer = request(&mut session).await?;
        self.session = Some(session);
        Ok(answer)
    }
}

impl<M: Member> Observer for Database<M> {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(self.ask(async |session| within(patience(session), lease_row::states(session, locks)).await))
    }

    fn batch_max(&self) -> usize {
        M::BATCH_MAX
    }
}

/// The state of the session's own lock. `access` is what the user needs beyond this read.
pub(super) async fn state(session: &mut impl Session, access: Access) -> Result<LockState, Trouble> {
    let locks = [session.lock().to_owned()];
    let states = within(patience(session), lease_row::states(session, &locks)).await?;
    match states[..] {
        [state @ (LockState::Held(_) | LockState::Free(_))] => Ok(state),
        _ => Err(Trouble::Refused(format!(
            "the lock is a lease, and the user may not read its table; {}",
            cure(session, access).await
        ))),
    }
}

pub(super) async fn holder(session: &mut impl Session) -> Result<Option<Number>, Trouble> {
    Ok(match state(session, Access::Read).await? {
        LockState::Held(number) => Some(number),
        LockState::Free(_) | LockState::Unclear => None,
    })
}

/// The holder of either kind of lock. Another program's session counts too, although it has no token.
pub(super) async fn describe_holder(session: &mut impl Session) -> Result<Option<Holder>, Trouble> {
    let token = holder(session).await?;
    let answer = within(patience(session), session.run("SELECT {occupant}", Access::Read)).await?;
    let occupant: Option<u64> = answer.value(0);
    Ok((token.is_some() || occupant.is_some()).then(|| Holder {
        token,
        label: occupant.map(|number| format!("database session {number}")),
        ..Holder::default()
    }))
}
