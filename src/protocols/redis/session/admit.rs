//! Gets the flights of a session from the shared admission: at once, or after a wait in which the relay goes on.

use std::future::pending;
use std::pin::pin;
use std::time::{Duration, Instant};

use super::End;
use super::ahead::RaisedAhead;
use super::decision::NotSent;
use super::env::Env;
use super::login::{demand_check, share_login};
use super::relay::{Relay, WakeOn};
use super::resource::{Resource, Resources, asks, error_reply};
use crate::decide::rules::verdict::Claims;
use crate::gate::admission;
use crate::gate::admission::Refusal;
use crate::marks::keeper::{Access, Admitted, Flight, Keeper, Refused, WaitLimit};
use crate::net::Alarm;
use crate::observe::statement::Stated;
use crate::protocols::redis::error_reply::ErrorReply;

/// A command or a transaction whose tokens have to be compared.
pub(super) struct Request {
    pub resources: Resources,
    pub write: bool,
    /// How long it may wait.
    pub patience: Duration,
}

/// Why a request comes to its fences.
pub(super) enum Occasion<'o> {
    /// It is to be sent now. `behind` are the commands after it. `has_raised`: its raise has begun earlier.
    Turn {
        ahead: &'o mut RaisedAhead,
        /// Begins the session's record, if the request needs one.
        record: Option<&'o mut (dyn FnMut(&Relay<'_>) + Send)>,
        behind: &'o [u8],
        has_raised: bool,
    },
    /// Its tokens have to count, so that an older holder gives up a connection.
    Room,
    /// It was admitted before, and a raise has cut it.
    Again,
}

impl Request {
    pub(super) fn of(claims: &Claims, write: bool) -> Request {
        Request {
            resources: Resource::all_of(claims),
            write,
            patience: claims.drain_timeout(),
        }
    }

    /// Its flight, if all its tokens are open.
    pub(super) fn at_once<'a>(&self, env: &Env<'a>) -> Option<Flight<'a>> {
        let access = |index: usize| self.resources[index].access();
        admission::at_once(env.keeper, &asks(&self.resources), self.write, access)
    }

    /// Compares the tokens, raises marks, and waits for older writes. `None` if the client leaves meanwhile.
    pub(super) async fn wait<'a>(
        &self,
        relay: &mut Relay<'a>,
        occasion: Occasion<'_>,
    ) -> Result<Option<Result<Admitted<'a>, ErrorReply>>, End> {
        let (env, resources) = (relay.env, &self.resources);
        let is_new = !matches!(occasion, Occasion::Again);
        if is_new {
            demand_check(relay);
        }
        let (asks, stated, own_place) = (asks(resources), relay.profile.stated(), WaitLimit::new(1));
        let mut applicant = env.applicant(self.write, if is_new { &stated } else { Stated::NOTHING });
        // There was room for it when its raise began, and what is refused as overloaded must raise nothing.
        if matches!(occasion, Occasion::Turn { has_raised: true, .. }) && applicant.wait_limit.free() == 0 {
            applicant.wait_limit = &own_place;
        }
        let access = |at: usize| Access::of(resources[at].write || !is_new, resources[at].is_own_read);
        let mut alarm = Alarm::default();
        let waiting = applicant.wait(env.keeper, &asks, access, self.patience, &mut alarm, pending());
        let (mut waiting, mut outcome) = (pin!(waiting), None);
        if let Occasion::Turn {
            ahead,
            mut record,
            behind,
            ..
        } = occasion
        {
            // The server gets the earlier commands first, because a raise would cut them.
            while relay.pump()? {}
            let looks_ahead = ahead.is_due(relay, resources, behind);
            if looks_ahead || record.is_some() {
                outcome = env.keeper.admit_beside(waiting.as_mut(), || {
                    if let Some(record) = &mut record {
                        record(relay);
                    }
                    if looks_ahead {
                        ahead.begin(relay, resources, behind);
                    }
                });
            }
        }
        if outcome.is_none() {
            let _shared = is_new.then(|| share_login(relay));
            outcome = relay.drive(WakeOn::Hangup, waiting).await?;
        }
        Ok(outcome.map(|outcome| outcome.map_err(|refusal| error_reply(refusal, resources))))
    }

    /// Refuses it if the marks would at this moment. This raises nothing.
    pub(super) fn look(&self, keeper: &Keeper) -> Result<(), NotSent> {
        let refused = keeper.look(&asks(&self.resources));
        refused.map_or(Ok(()), |refused| Err(self.refused(refused, keeper)))
    }

    pub(super) fn refused(&self, refused: Refused, keeper: &Keeper) -> NotSent {
        let refusal = Refusal::refused(refused, &asks(&self.resources), keeper);
        error_reply(refusal, &self.resources).into()
    }
}

/// Gives the request for which sending was paused a new flight, or refuses it.
pub(super) async fn admit_again(relay: &mut Relay<'_>) -> Result<(), End> {
    if let Some(next) = relay.pending.next_unsent() {
        let timeout = |resource: &Resource| relay.env.rules().rules[resource.rule()].drain_timeout;
        let request = Request {
            resources: next.resources.clone(),
            write: true,
            patience: next.resources.iter().map(timeout).min().unwrap_or_default(),
        };
        let settle_after = relay.env.gate.listener.upstream.settle_after;
        match request.wait(relay, Occasion::Again).await? {
            Some(Ok(again)) => relay.pending.renew_next(again.flight.settles_after(settle_after)),
            Some(Err(error)) => relay.refuse_unsent(&error),
            None => relay.refuse_next(Vec::new()),
        }
    }
    (relay.server.is_paused, relay.server.taken_at) = (false, Some(Instant::now()));
    relay.give_own_answers();
    Ok(())
}
