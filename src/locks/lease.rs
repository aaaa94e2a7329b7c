//! Computes the deadlines of a lock's lease for `fencegate hold`: when it renews the lease, and when its job (the
//! user's command) has to end. The job must be over before another client can acquire the lock.
//!
//! The holder counts the ttl from the moment at which it *sent* the latest successful renewal, because the service
//! can't have begun to count earlier. All moments are on the clock that goes on while the machine is suspended.
//! This file does no I/O.

use std::time::Duration;

use crate::base::Moment;

/// A lock's lease, as its holder knows it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    ttl: Duration,
    grace: Duration,
    /// The time from one renewal to the next.
    renewal_interval: Duration,
    /// When the latest successful renewal was sent.
    sent_at: Moment,
    /// Set only for an `exec:` lock, where a command of the user stands in for the lock service.
    command: Option<CommandTtl>,
}

/// The range of the ttl of an `exec:` lock. No service counts this ttl: it only limits how long the job goes on without
/// a response from the lock's command. So the ttl grows with that command's run time, unless the user has set the ttl.
#[derive(Clone, Copy, Debug)]
struct CommandTtl {
    least: Duration,
    most: Duration,
}

/// What the holder of a lease does next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LeaseAction {
    /// The holder does nothing for this time.
    Wait(Duration),
    /// The holder renews the lease.
    Renew,
    /// The holder tells the job to end, and kills any remaining processes at [`Lease::kill_at`].
    End,
}

impl Lease {
    /// A lease of `ttl`. `grace` is the time between telling the job to end and killing it. The default is a third of
    /// the ttl.
    ///
    /// # Errors
    /// `ttl` is out of range, or `grace` is too long for it.
    pub(crate) fn new(ttl: Duration, grace: Option<Duration>) -> Result<Lease, String> {
        if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
            return Err(format!("--ttl {ttl:?} is not from {TTL_MIN:?} to {TTL_MAX:?}"));
        }
        let lease = Lease {
            ttl,
            grace: grace.unwrap_or(ttl / 3),
            // TCP backs off during an outage, so a renewal arrives some time after the outage has ended. With the
            // default ttl, this interval leaves enough time for 5 s without packets.
            renewal_interval: (ttl / 8).max(RENEWAL_INTERVAL_MIN).min(ttl / 3),
            sent_at: Moment(0),
            command: None,
        };
        // The client renews after a third of the ttl at the latest. This leaves time to try a failed renewal again.
        let most = ttl / 2 - lease.margin();
        if lease.grace > most {
            return Err(format!(
                "--grace {:?} does not fit --ttl {ttl:?}: {most:?} at most, so that there is time for a renewal",
                lease.grace
            ));
        }
        Ok(lease)
    }

    /// Makes this the lease of an `exec:` lock, whose ttl can grow to `most`.
    pub(crate) fn for_command(&mut self, most: Duration) {
        let least = self.ttl;
        self.command = Some(CommandTtl { least, most });
    }

    /// Records a successful renewal whose response has come `now`. Unlike [`Lease::renewed`], it also extends the ttl
    /// of a slow `exec:` command.
    pub(crate) fn record_renewal(&mut self, sent_at: Moment, now: Moment) {
        if let Some(CommandTtl { least, most }) = self.command {
            let wanted = least + Duration::from_secs(6 * now.since(sent_at).as_secs());
            self.ttl = self.ttl.max(wanted.min(most));
            self.renewal_interval = self.ttl / 4;
        }
        self.renewed(sent_at);
    }

    pub(crate) fn grace(&self) -> Duration {
        self.grace
    }

    /// The timeout for a renewal that begins `now`.
    pub(crate) fn renewal_timeout(&self, now: Moment) -> Duration {
        let left = self.end_at().since(now);
        self.command.map_or(left, |_| left.min(self.ttl / 3))
    }

    /// The message for the user if no renewal has succeeded in time.
    pub(crate) fn timeout_message(&self) -> &'static str {
        match self.command {
            Some(_) => {
                "it could not be renewed in time; if the command is only slow, give --ttl six times what it needs"
            }
            None => "it could not be renewed in time",
        }
    }

    /// Records a successful renewal, which the client sent at `sent_at`.
    fn renewed(&mut self, sent_at: Moment) {
        self.sent_at = self.sent_at.max(sent_at);
    }

    /// What the holder does at this moment.
    #[must_use]
    pub(crate) fn next_action(&self, now: Moment) -> LeaseAction {
        let renew_at = self.sent_at.plus(self.renewal_interval);
        if now >= self.end_at() {
            LeaseAction::End
        } else if now >= renew_at {
            LeaseAction::Renew
        } else {
            LeaseAction::Wait(renew_at.since(now))
        }
    }

    /// When the holder tells the job to end, unless the lease is renewed before.
    #[must_use]
    pub(crate) fn end_at(&self) -> Moment {
        self.sent_at.plus(self.ttl - self.margin() - self.grace)
    }

    /// When all processes of the job must have ended.
    #[must_use]
    pub(crate) fn kill_at(&self) -> Moment {
        self.sent_at.plus(self.ttl - self.margin())
    }

    /// Extra time for the killing itself, and for clocks that differ a little.
    fn margin(&self) -> Duration {
        (self.ttl / 20).max(MARGIN_MIN)
    }
}

const TTL_MIN: Duration = Duration::from_secs(2);
const TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);
const MARGIN_MIN: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Lease, LeaseAction};
    use crate::base::Moment;

    const MS: u64 = 1_000_000;

    #[test]
    fn a_grace_that_does_not_fit_the_ttl_is_refused() {
        let seconds = Duration::from_secs;
        assert!(Lease::new(seconds(1), None).is_err());
        assert!(Lease::new(seconds(15), Some(seconds(7))).is_err());
        assert!(Lease::new(seconds(15), Some(seconds(6))).is_ok());
        assert!(Lease::new(seconds(2), None).is_ok());
        assert!(Lease::new(seconds(15), Some(Duration::ZERO)).is_ok());
    }

    #[test]
    fn an_early_renewal_leaves_more_time_for_an_outage() {
        for (ttl, pause) in [(15_000, 1_875), (6_000, 1_000), (2_400, 800)] {
            let lease = Lease::new(Duration::from_millis(ttl), None).unwrap();
            assert_eq!(
                lease.next_action(Moment(0)),
                LeaseAction::Wait(Duration::from_millis(pause))
            );
        }
    }

    #[test]
    fn only_a_slow_command_gets_a_longer_ttl_and_only_up_to_the_limit() {
        for (most, took, kill_at) in [
            (60, 900, 14_250),
            (60, 4_600, 37_050),
            (60, 99_000, 57_000),
            (15, 4_600, 14_250),
        ] {
            let mut lease = Lease::new(Duration::from_secs(15), None).unwrap();
            lease.for_command(Duration::from_secs(most));
            lease.record_renewal(Moment(0), Moment(took * MS));
            assert_eq!(lease.kill_at(), Moment(kill_at * MS));
        }
    }

    /// Renewals succeed, are late or are lost, and the holder is paused now and then. Whenever the service gives the
    /// lock to the next holder, the previous holder's work has ended.
    #[test]
    fn two_jobs_are_never_alive_at_once() {
        let mut random = 7_u64;
        let mut below = |end: u64| {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            random % end
        };
        let ttl = 3_000;
        let grace = 1_000;
        for _ in 0..20_000 {
            let mut lease =
                Lease::new(Duration::from_millis(ttl), Some(Duration::from_millis(grace))).unwrap();
            let mut now = 1_000_000;
            lease.renewed(Moment(now * MS));
            // The service counts from the moment at which it has read the request.
            let mut ends_at_service = now + below(50) + ttl;
            let ended = loop {
                match lease.next_action(Moment(now * MS)) {
                    LeaseAction::Wait(wait) => now += u64::try_from(wait.as_millis()).unwrap().max(1),
                    LeaseAction::Renew => {
                        let sent_at = now;
                        let there = below(400);
                        let back = below(400);
                        let arrives = below(4) > 0;
                        let answered = below(4) > 0;
                        if arrives && sent_at + there < ends_at_service {
                            ends_at_service = sent_at + there + ttl;
                            if answered {
                                lease.renewed(Moment(sent_at * MS));
                            }
                        }
                        now += there + back + 1;
                    }
                    // The work ignores the signal, and is killed.
                    LeaseAction::End => break lease.kill_at().0 / MS,
                }
            };
            assert!(
                ended < ends_at_service,
                "killed at {ended}, lost at {ends_at_service}"
            );
            assert!(now <= ended, "told at {now}, killed at {ended}");
        }
    }
}
