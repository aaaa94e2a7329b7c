//! The agent's life, on a thread of its own, so that nothing delays a renewal. The agent stands by, becomes
//! the owner, reads the marks, serves until the tenure ends, and stands by again.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::timeout;

use super::all::{self, CrewState, EnterError, Entered, Service};
use super::cluster::Cluster;
use super::jobs::{Job, WriterExit};
use super::leases::Leases;
use super::lookout::until_untrusted;
use super::one::election::{Won, stand};
use super::one::marker::MarkerWriter;
use super::one::sessions;
use super::one::writer::Writer;
use super::pages::{ReadError, all_marks};
use super::standby::{LookError, Seen, look};
use super::tenure::{Renewal, Tenure};
use super::values::Keys;
use super::{EtcdLedger, Event, OpenError, Recorder, Role, Status, memos, version};
use crate::base::pause::Pause;
use crate::decide::owner::Turn;
use crate::marks::ledger::{Found, MarksId, NamedMarks};

pub(super) struct Lifecycle {
    pub(super) cluster: Arc<Cluster>,
    /// The id that the marks must have.
    pub(super) marks_id: Option<MarksId>,
    pub(super) events: UnboundedSender<Event>,
    pub(super) status: Arc<Mutex<Status>>,
    /// Only if all instances are active.
    pub(super) crew_state: Option<Arc<CrewState>>,
    /// Why other instances keep this one from serving.
    pub(super) barred: Arc<Mutex<Option<String>>>,
    pub(super) on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
    pub(super) stop: watch::Receiver<bool>,
    pub(super) leases: Leases,
    /// Whether the members were asked for their versions. That happens when etcd first answers.
    pub(super) has_checked_versions: Cell<bool>,
    /// Whether this instance has read the marks once, to make sure that it can.
    pub(super) could_read: Cell<bool>,
    /// Whether the latest tenure has ended because its renewals came too late.
    pub(super) too_slow: Cell<bool>,
}

/// What comes after a step.
enum Next {
    /// Look again after this time.
    Wait(Duration),
    /// Serve: this instance has become the owner.
    Own(Box<Won>),
    /// Serve: this instance is one of the active ones.
    Share(Arc<CrewState>, Box<Entered>),
    /// Stop.
    End,
}

impl Lifecycle {
    pub(super) async fn run(self) {
        let mut failing = Pause::new(POLL, POLL_MAX);
        let mut stop = self.stop.clone();
        loop {
            let next = tokio::select! {
                () = stopped(&mut stop) => Next::End,
                next = self.step(&mut failing) => next,
            };
            let goes_on = match next {
                Next::Wait(wait) => sleep(wait, &mut stop).await,
                Next::Own(won) => self.own(*won).await,
                Next::Share(crew_state, entered) => Box::pin(self.share(&crew_state, *entered)).await,
                Next::End => false,
            };
            if !goes_on {
                self.status.lock().role = Role::Closed;
                return;
            }
        }
    }

    /// Looks for the owner of the prefix, and tries to become the owner if there is none.
    async fn step(&self, failing: &mut Pause) -> Next {
        let seen = match look(&self.cluster).await {
            Ok(seen) => seen,
            Err(LookError::Fatal(error)) => return self.fatal(error),
            Err(LookError::Untrusted(why)) => {
                self.note_distrust(Some(why));
                return Next::Wait(failing.next());
            }
            Err(LookError::Unreachable(_)) => {
                self.status.lock().owner = None;
                return Next::Wait(failing.next());
            }
        };
        self.note_distrust(None);
        if !self.has_checked_versions.replace(true) {
            for at in self.cluster.order() {
                // It ends with this thread at the latest.
                tokio::task::spawn_local(version::check(self.cluster.clone(), at));
            }
        }
        self.status.lock().owner.clone_from(&seen.owner);
        if let Err(error) = check_complete(&self.cluster.keys, &seen) {
            return self.fatal(error);
        }
        if let Some(id) = &self.marks_id {
            match Box::pin(memos::check_id(&self.cluster, &seen, id)).await {
                Ok(()) => {}
                Err(ReadError::Fatal(error)) => return self.fatal(error),
                Err(ReadError::Failure(failure)) => {
                    self.cluster.unanswered(&failure);
                    return Next::Wait(failing.next());
                }
            }
        }
        if self.crew_state.is_some() || seen.are_all_active() {
            return Box::pin(self.step_with_crew(&seen, failing)).await;
        }
        self.bar(None);
        if let Some(lease) = seen.lease {
            let marker = seen.marker.as_ref().map(|marker| &marker.value);
            self.leases.look(&self.cluster, lease, marker).await;
            // Done now, so that an instance that can't read the marks fails at its start, and not when it is
            // needed.
            if !self.could_read.replace(true)
                && let Ok(Err(error)) =
                    timeout(TRIAL_MAX, all_marks(&self.cluster, seen.origin.revision, |_| ())).await
            {
                return self.fatal(error);
            }
            failing.reset();
            return Next::Wait(Pause::jittered(POLL));
        }
        if self.too_slow.take() {
            return Next::Wait(OTHERS_FIRST);
        }
        match stand(&self.cluster, &seen, &self.leases).await {
            Ok(Some(won)) => {
                failing.reset();
                Next::Own(Box::new(won))
            }
            Ok(None) => Next::Wait(Pause::jittered(POLL)),
            Err(failure) => {
                self.cluster.unanswered(&failure);
                Next::Wait(failing.next())
            }
        }
    }

    /// The step if this instance, or the prefix, is in the mode in which all are active.
    async fn step_with_crew(&self, seen: &Seen, failing: &mut Pause) -> Next {
        let tried = match (&self.crew_state, seen.lease.zip(seen.owner.as_ref())) {
            (None, _) => all::turn_back(&self.cluster, seen)
                .await
                .map(|()| Next::Wait(Duration::ZERO)),
            (Some(_), Some((lease, owner))) => {
                let marker = seen.marker.as_ref().map(|marker| &marker.value);
                self.leases.look(&self.cluster, lease, marker).await;
                Err(EnterError::Barred(format!(
                    "{owner} is active alone (store.active: one); this gate serves as soon as that one stops"
                )))
            }
            (Some(crew_state), None) => {
                let entered = all::enter(&self.cluster, crew_state, seen, &self.leases).await;
                entered.map(|entered| Next::Share(Arc::clone(crew_state), Box::new(entered)))
            }
        };
        match tried {
            Ok(next) => {
                self.bar(None);
                failing.reset();
                next
            }
            Err(EnterError::Late) => Next::Wait(Pause::jittered(POLL / 4)),
            Err(EnterError::Barred(why)) => {
                self.bar(Some(why));
                Next::Wait(Pause::jittered(POLL))
            }
            Err(EnterError::Failure(failure)) => {
                self.cluster.unanswered(&failure);
                Next::Wait(failing.next())
            }
            Err(EnterError::Fatal(error)) => self.fatal(error),
        }
    }

    /// Notes why other instances keep this one from serving. The log tells only of a change.
    fn bar(&self, why: Option<String>) {
        let before = std::mem::replace(&mut *self.barred.lock(), why.clone());
        if let Some(why) = why.filter(|why| Some(why) != before.as_ref()) {
            tracing::warn!(why, "this gate stands by");
        }
    }

    /// Serves as one of the active instances. True if the agent goes on after that.
    async fn share(&self, crew_state: &Arc<CrewState>, entered: Entered) -> bool {
        let floors = entered.floors.clone();
        let (mut service, link) = Service::new(&self.cluster, crew_state, entered, self.on_commit.clone());
        let tenure = Arc::clone(service.tenure());
        let _ending = Ending(&tenure);
        if !service.has_latest_rules() {
            service.resign(true).await;
            return true;
        }
        let (jobs, mut queue) = unbounded_channel();
        self.announce(
            EtcdLedger {
                tenure: Arc::clone(&tenure),
                floors,
                jobs,
                recorder: Recorder::All(link),
                instance: self.cluster.settings.instance.as_str().into(),
                loaded_raises: Mutex::default(),
            },
            Vec::new(),
            Found::default(),
            Instant::now(),
        );
        let (announced, mut stop) = (Cell::new(true), self.stop.clone());
        let tell = |turn| self.turn(&announced, turn);
        let written = tokio::select! {
            written = service.run(&mut queue, &tell) => Some(written),
            reason = tenure.lost_by(Box::pin(until_untrusted(&self.cluster))) => Some(WriterExit::Over(reason)),
            () = stopped(&mut stop) => None,
        };
        let goes_on = written.is_some_and(|written| self.conclude(written, &tenure, true, queue));
        if tenure.over().is_none() || goes_on {
            service.resign(false).await;
            service.report_settled();
        }
        goes_on
    }

    fn announce(&self, ledger: EtcdLedger, marks: NamedMarks, found: Found, answered_at: Instant) {
        self.becomes(Role::Owner, Some(self.cluster.settings.instance.clone()));
        let _gone = self.events.send(Event::Elected {
            ledger: Arc::new(ledger),
            marks,
            found,
            answered_at,
        });
    }

    /// Reports the end of a tenure. True if the agent stands by again.
    fn conclude(
        &self,
        written: WriterExit,
        tenure: &Tenure,
        was_announced: bool,
        mut queue: UnboundedReceiver<Job>,
    ) -> bool {
        match written {
            WriterExit::Over(reason) => {
                tenure.end(&reason);
                self.becomes(Role::Standby, None);
                if was_announced {
                    let _gone = self.events.send(Event::Ended(reason));
                }
                // Drops each job that still comes, which answers it. This ends when nobody holds the ledger
                // any more.
                tokio::task::spawn_local(async move { while queue.recv().await.is_some() {} });
                true
            }
            WriterExit::Closed(reply, result) => {
                self.status.lock().role = Role::Closed;
                let _gone = reply.send(result);
                false
            }
        }
    }

    /// Notes whether etcd's history is untrusted. The log tells only of a change.
    fn note_distrust(&self, why: Option<String>) {
        let mut status = self.status.lock();
        match (&status.history, &why) {
            (None, Some(why)) => tracing::error!(
                "the marks in etcd may be older than what was acknowledged: {why}. This gate admits no writes until \
                 the known history is back, or an operator adopts this one: fencegate store adopt -c FILE --reason WHY"
            ),
            (Some(_), None) => tracing::warn!("etcd's history is the known one again, or was adopted"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        status.history = why;
        if status.history.is_some() {
            status.owner = None;
        }
    }

    fn fatal(&self, error: OpenError) -> Next {
        let _gone = self.events.send(Event::Fatal(error));
        Next::End
    }

    /// Serves as the owner for one tenure. True if the agent stands by again after it.
    async fn own(&self, won: Won) -> bool {
        self.status.lock().role = Role::Candidate;
        let tenure = Arc::new(won.tenure);
        // Ends the tenure also if this function panics.
        let _ending = Ending(&tenure);
        let found = won.found.unwrap_or_default();
        let (jobs, mut queue) = unbounded_channel();
        let announced = Cell::new(false);
        let tell = |turn| self.turn(&announced, turn);
        let renewal = Renewal {
            cluster: &self.cluster,
            tenure: &tenure,
            too_slow: &self.too_slow,
        };
        let mut renewing = Box::pin(async {
            // Either one ends the tenure, so nothing of the other one is needed.
            tokio::select! {
                reason = renewal.run(won.validity, &tell) => reason,
                reason = Box::pin(until_untrusted(&self.cluster)) => reason,
            }
        });
        let mut stop = self.stop.clone();
        let marker = MarkerWriter {
            cluster: &self.cluster,
            tenure: &tenure,
            settle_after: Cell::new(won.written.settle_after),
        };
        let mut writer = Writer::new(self.cluster.clone(), tenure.clone(), self.on_commit.clone());
        let load = Box::pin(async {
            let marks = writer.load(won.found.is_none()).await?;
            Ok((marks, sessions::begin(&self.cluster, &tenure).await))
        });
        let loaded = tokio::select! {
            reason = &mut renewing => Err(reason),
            () = stopped(&mut stop) => {
                // This tenure has let nothing through, so the marker stays as clean as it was.
                let _known = marker.resign(found.clean).await;
                return false;
            }
            loaded = load => Ok(loaded),
        };
        let written = match loaded {
            Err(reason) => WriterExit::Over(reason),
            Ok(Err(error)) => {
                let _known = marker.resign(found.clean).await;
                self.fatal(error);
                return false;
            }
            Ok(Ok((marks, (sessions, session_writer)))) => {
                let ledger = EtcdLedger {
                    tenure: tenure.clone(),
                    floors: writer.floors(),
                    jobs,
                    recorder: Recorder::One(sessions),
                    instance: self.cluster.settings.instance.as_str().into(),
                    loaded_raises: Mutex::new(writer.take_raisers()),
                };
                self.announce(ledger, marks, found, won.answered_at);
                announced.set(true);
                if !tenure.owned() {
                    // The validity lapsed while the marks were read.
                    self.turn(&announced, Turn::Lapsed);
                }
                tokio::select! {
                    reason = tenure.lost_by(&mut renewing) => WriterExit::Over(reason),
                    () = stopped(&mut stop) => {
                        let _known = marker.resign(false).await;
                        return false;
                    }
                    written = writer.run(&mut queue, &marker) => written,
                    never = Box::pin(session_writer.run()) => match never {},
                }
            }
        };
        let goes_on = self.conclude(written, &tenure, announced.get(), queue);
        if goes_on {
            // Unless another instance has taken over, the next owner need not wait for this lease.
            let _known = marker.resign(false).await;
        }
        goes_on
    }

    fn turn(&self, announced: &Cell<bool>, turn: Turn) {
        if !announced.get() {
            return;
        }
        let this = &self.cluster.settings.instance;
        let (role, owner, event) = match turn {
            Turn::Lapsed => (Role::Lapsed, None, Event::Lapsed),
            Turn::Regained => (Role::Owner, Some(this.clone()), Event::Regained),
        };
        self.becomes(role, owner);
        let _gone = self.events.send(event);
    }

    fn becomes(&self, role: Role, owner: Option<String>) {
        let mut status = self.status.lock();
        status.role = role;
        status.owner = owner;
    }
}

struct Ending<'t>(&'t Tenure);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.end("this gate's ownership has ended");
    }
}

/// A prefix has either both a marker and an identity, or neither.
fn check_complete(keys: &Keys, seen: &Seen) -> Result<(), OpenError> {
    let (key, beside) = match (&seen.marker, &seen.identity) {
        (Some(_), None) => (keys.identity(), keys.marker()),
        (None, Some(_)) => (keys.marker(), keys.identity()),
        (Some(_), Some(_)) | (None, None) => return Ok(()),
    };
    Err(OpenError::Incomplete { key, beside })
}

/// Waits. False if the agent is stopped meanwhile.
async fn sleep(wait: Duration, stop: &mut watch::Receiver<bool>) -> bool {
    tokio::select! {
        () = stopped(stop) => false,
        () = tokio::time::sleep(wait) => true,
    }
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // An error means that the agent is gone, which is a stop too.
    let _gone = stop.wait_for(|stop| *stop).await;
}

/// How often a standby instance looks for an owner.
const POLL: Duration = Duration::from_millis(200);
/// The longest pause between two looks while etcd is unreachable or has another history.
const POLL_MAX: Duration = Duration::from_millis(500);
/// How long an instance lets others take over first, if it has lost the prefix because its renewals came too
/// late. Each of them looks at least once in this time.
const OTHERS_FIRST: Duration = Duration::from_secs(1);
/// How long a standby tries to read the marks. If etcd's history changes meanwhile, only the next look can tell.
const TRIAL_MAX: Duration = Duration::from_secs(300);
