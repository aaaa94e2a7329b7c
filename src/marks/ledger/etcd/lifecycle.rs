//! The main loop of the [`super::EtcdAgent`], which manages this gate's *ownership* of the marks in etcd. The marks are
//! each resource's highest token, and only their owner may admit writes. The loop has its own thread, so that nothing
//! delays the renewal of a lease.
//!
//! The agent polls etcd as a standby. When the gates' key prefix has no owner, it takes over, reads the marks, and
//! serves until its *term* (one period of ownership) ends. Then it is a standby again. With `store.active: all` it
//! registers among the active gates instead of taking over. The key `marker` tells each owner how the previous run has
//! ended.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::timeout;

use super::all::{self, GroupState, NewRegistration, RegisterError, RegistrationTasks};
use super::cluster::EtcdCluster;
use super::jobs::{AgentJob, WriterExit};
use super::leases::OwnerLeases;
use super::one::election::{ElectionWin, campaign};
use super::one::marker::MarkerWriter;
use super::one::sessions;
use super::one::writer::OwnerWriter;
use super::pages::{EtcdReadError, all_marks};
use super::prefix_state::{PrefixPollError, PrefixState, poll};
use super::restore_check::until_untrusted;
use super::term::{LeaseRenewer, OwnerTerm};
use super::values::PrefixKeys;
use super::{
    EtcdLedger, EtcdOpenError, OwnershipEvent, OwnershipRole, OwnershipStatus, RecoveryRecorder, metadata,
    version,
};
use crate::base::backoff::Backoff;
use crate::decide::owner::ValidityChange;
use crate::marks::ledger::{MarksId, NamedMarks, RunMarker};

pub(super) struct AgentLifecycle {
    pub(super) cluster: Arc<EtcdCluster>,
    /// The id that the marks must have.
    pub(super) marks_id: Option<MarksId>,
    pub(super) events: UnboundedSender<OwnershipEvent>,
    pub(super) status: Arc<Mutex<OwnershipStatus>>,
    /// Set only with `store.active: all`.
    pub(super) group_state: Option<Arc<GroupState>>,
    /// The reason why other gates keep this gate from serving.
    pub(super) standby_reason: Arc<Mutex<Option<String>>>,
    pub(super) on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
    pub(super) stop: watch::Receiver<bool>,
    pub(super) leases: OwnerLeases,
    /// Whether etcd's members were asked for their versions. That happens after etcd's first response.
    pub(super) has_checked_versions: Cell<bool>,
    /// Whether this gate has read all marks once as a standby, to find out early that it can read them.
    pub(super) has_done_trial_read: Cell<bool>,
    /// Whether the latest term has ended because its renewals came too late.
    pub(super) renewals_were_late: Cell<bool>,
}

/// What the loop does after one poll of etcd.
enum NextStep {
    /// Poll again after this time.
    Wait(Duration),
    /// Serve, because this gate has become the owner.
    ServeAsOwner(Box<ElectionWin>),
    /// Serve, because this gate has registered among the active gates.
    ServeInGroup(Arc<GroupState>, Box<NewRegistration>),
    /// Stop.
    End,
}

impl AgentLifecycle {
    pub(super) async fn run(self) {
        let mut backoff = Backoff::new(POLL_INTERVAL, POLL_INTERVAL_MAX);
        let mut stop = self.stop.clone();
        loop {
            let next = tokio::select! {
                () = stopped(&mut stop) => NextStep::End,
                next = self.step(&mut backoff) => next,
            };
            let goes_on = match next {
                NextStep::Wait(wait) => sleep(wait, &mut stop).await,
                NextStep::ServeAsOwner(won) => self.serve_as_owner(*won).await,
                NextStep::ServeInGroup(group_state, registered) => {
                    Box::pin(self.serve_in_group(&group_state, *registered)).await
                }
                NextStep::End => false,
            };
            if !goes_on {
                self.status.lock().role = OwnershipRole::Closed;
                return;
            }
        }
    }

    /// Polls the prefix once, and tries to become the owner if there is none.
    async fn step(&self, backoff: &mut Backoff) -> NextStep {
        let prefix_state = match poll(&self.cluster).await {
            Ok(prefix_state) => prefix_state,
            Err(PrefixPollError::Fatal(error)) => return self.fatal(error),
            Err(PrefixPollError::Untrusted(why)) => {
                self.set_distrust(Some(why.to_string()));
                return NextStep::Wait(backoff.next());
            }
            Err(PrefixPollError::Unreachable(_)) => {
                self.status.lock().owner = None;
                return NextStep::Wait(backoff.next());
            }
        };
        self.set_distrust(None);
        if !self.has_checked_versions.replace(true) {
            for at in self.cluster.members_in_order() {
                // The task ends with this thread at the latest.
                tokio::task::spawn_local(version::check(self.cluster.clone(), at));
            }
        }
        self.status.lock().owner.clone_from(&prefix_state.owner);
        if let Err(error) = check_complete(&self.cluster.keys, &prefix_state) {
            return self.fatal(error);
        }
        if let Some(id) = &self.marks_id {
            match Box::pin(metadata::check_id(&self.cluster, &prefix_state, id)).await {
                Ok(()) => {}
                Err(EtcdReadError::Fatal(error)) => return self.fatal(error),
                Err(EtcdReadError::Failure(failure)) => {
                    self.cluster.record_unreachable(&failure);
                    return NextStep::Wait(backoff.next());
                }
            }
        }
        if self.group_state.is_some() || prefix_state.are_all_active() {
            return Box::pin(self.step_with_group(&prefix_state, backoff)).await;
        }
        self.set_standby_reason(None);
        if let Some(lease) = prefix_state.lease {
            let marker = prefix_state.marker.as_ref().map(|marker| &marker.value);
            self.leases
                .inspect_owner_lease(&self.cluster, lease, marker)
                .await;
            // A gate that can't read the marks should fail at its start, and not when it has to take over.
            if !self.has_done_trial_read.replace(true)
                && let Ok(Err(error)) = timeout(
                    TRIAL_READ_TIMEOUT,
                    all_marks(&self.cluster, prefix_state.origin.revision, |_| ()),
                )
                .await
            {
                return self.fatal(error);
            }
            backoff.reset();
            return NextStep::Wait(Backoff::jittered(POLL_INTERVAL));
        }
        if self.renewals_were_late.take() {
            return NextStep::Wait(ELECTION_BACKOFF);
        }
        match campaign(&self.cluster, &prefix_state, &self.leases).await {
            Ok(Some(won)) => {
                backoff.reset();
                NextStep::ServeAsOwner(Box::new(won))
            }
            Ok(None) => NextStep::Wait(Backoff::jittered(POLL_INTERVAL)),
            Err(failure) => {
                self.cluster.record_unreachable(&failure);
                NextStep::Wait(backoff.next())
            }
        }
    }

    /// The rest of [`AgentLifecycle::step`] if this gate, or the prefix, has `store.active: all`.
    async fn step_with_group(&self, prefix_state: &PrefixState, backoff: &mut Backoff) -> NextStep {
        let tried = match (
            &self.group_state,
            prefix_state.lease.zip(prefix_state.owner.as_ref()),
        ) {
            (None, _) => all::convert_to_single_owner(&self.cluster, prefix_state)
                .await
                .map(|()| NextStep::Wait(Duration::ZERO)),
            (Some(_), Some((lease, owner))) => {
                let marker = prefix_state.marker.as_ref().map(|marker| &marker.value);
                self.leases
                    .inspect_owner_lease(&self.cluster, lease, marker)
                    .await;
                Err(RegisterError::Blocked(format!(
                    "{owner} is active alone (store.active: one); this gate serves as soon as that one stops"
                )))
            }
            (Some(group_state), None) => {
                let registered = all::register(&self.cluster, group_state, prefix_state, &self.leases).await;
                registered
                    .map(|registered| NextStep::ServeInGroup(Arc::clone(group_state), Box::new(registered)))
            }
        };
        match tried {
            Ok(next) => {
                self.set_standby_reason(None);
                backoff.reset();
                next
            }
            Err(RegisterError::Conflict) => NextStep::Wait(Backoff::jittered(POLL_INTERVAL / 4)),
            Err(RegisterError::Blocked(why)) => {
                self.set_standby_reason(Some(why));
                NextStep::Wait(Backoff::jittered(POLL_INTERVAL))
            }
            Err(RegisterError::Failure(failure)) => {
                self.cluster.record_unreachable(&failure);
                NextStep::Wait(backoff.next())
            }
            Err(RegisterError::Fatal(error)) => self.fatal(error),
        }
    }

    /// Records why other gates keep this one from serving. Only a new reason is logged.
    fn set_standby_reason(&self, why: Option<String>) {
        let before = std::mem::replace(&mut *self.standby_reason.lock(), why.clone());
        if let Some(why) = why.filter(|why| Some(why) != before.as_ref()) {
            tracing::warn!(why, "this gate stands by");
        }
    }

    /// Serves as one of the active gates, for one registration. Returns true if the agent goes on after that.
    async fn serve_in_group(&self, group_state: &Arc<GroupState>, registered: NewRegistration) -> bool {
        let floors = registered.floors.clone();
        let (mut tasks, handle) =
            RegistrationTasks::new(&self.cluster, group_state, registered, self.on_commit.clone());
        let term = Arc::clone(tasks.term());
        let _ending = EndTermOnDrop(&term);
        if !tasks.has_latest_rules() {
            tasks.resign(true).await;
            return true;
        }
        let (jobs, mut queue) = unbounded_channel();
        self.announce(
            EtcdLedger {
                term: Arc::clone(&term),
                floors,
                jobs,
                recorder: RecoveryRecorder::All(handle),
                instance: self.cluster.settings.instance.as_str().into(),
                loaded_raises: Mutex::default(),
            },
            Vec::new(),
            RunMarker::default(),
            Instant::now(),
        );
        let announced = Cell::new(true);
        let mut stop = self.stop.clone();
        let notify = |change| self.report_validity_change(&announced, change);
        let exit = tokio::select! {
            exit = tasks.run(&mut queue, &notify) => Some(exit),
            reason = term.until_lost(Box::pin(until_untrusted(&self.cluster))) => Some(WriterExit::Over(reason)),
            () = stopped(&mut stop) => None,
        };
        let report = tasks.settled_report();
        let goes_on = exit.is_some_and(|exit| self.finish_term(exit, &term, true, queue));
        if term.end_reason().is_none() || goes_on {
            tasks.resign(false).await;
            if let Some(report) = report {
                tokio::task::spawn_local(report);
            }
        }
        goes_on
    }

    /// Reports that a term has begun, and hands its ledger to the rest of the gate.
    fn announce(&self, ledger: EtcdLedger, marks: NamedMarks, found: RunMarker, answered_at: Instant) {
        self.set_role(OwnershipRole::Owner, Some(self.cluster.settings.instance.clone()));
        let _gone = self.events.send(OwnershipEvent::Elected {
            ledger: Arc::new(ledger),
            marks,
            found,
            answered_at,
        });
    }

    /// Reports the end of a term. Returns true if the agent becomes a standby again.
    fn finish_term(
        &self,
        exit: WriterExit,
        term: &OwnerTerm,
        was_announced: bool,
        mut queue: UnboundedReceiver<AgentJob>,
    ) -> bool {
        match exit {
            WriterExit::Over(reason) => {
                term.end(&reason);
                self.set_role(OwnershipRole::Standby, None);
                if was_announced {
                    let _gone = self.events.send(OwnershipEvent::Ended(reason));
                }
                // Drops each late job, which fails its caller. The task ends when the ledger is dropped.
                tokio::task::spawn_local(async move { while queue.recv().await.is_some() {} });
                true
            }
            WriterExit::Closed(reply, result) => {
                self.status.lock().role = OwnershipRole::Closed;
                let _gone = reply.send(result);
                false
            }
        }
    }

    /// Records why etcd is not trusted, for example after a restore from an older copy. Only a change is logged.
    fn set_distrust(&self, why: Option<String>) {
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

    fn fatal(&self, error: EtcdOpenError) -> NextStep {
        let _gone = self.events.send(OwnershipEvent::Fatal(error));
        NextStep::End
    }

    /// Serves as the owner for one term. Returns true if the agent becomes a standby again after it.
    async fn serve_as_owner(&self, won: ElectionWin) -> bool {
        self.status.lock().role = OwnershipRole::Candidate;
        let term = Arc::new(won.term);
        // Ends the term even if this function panics.
        let _ending = EndTermOnDrop(&term);
        let found = won.found.unwrap_or_default();
        let (jobs, mut queue) = unbounded_channel();
        let announced = Cell::new(false);
        let notify = |change| self.report_validity_change(&announced, change);
        let renewal = LeaseRenewer {
            cluster: &self.cluster,
            term: &term,
            renewals_were_late: &self.renewals_were_late,
        };
        let mut renewing = Box::pin(async {
            // Either branch ends the term, so the other one can be dropped.
            tokio::select! {
                reason = renewal.run(won.validity, &notify) => reason,
                reason = Box::pin(until_untrusted(&self.cluster)) => reason,
            }
        });
        let mut stop = self.stop.clone();
        let marker = MarkerWriter {
            cluster: &self.cluster,
            term: &term,
            settle_after: Cell::new(won.written.settle_after),
        };
        let mut writer = OwnerWriter::new(self.cluster.clone(), term.clone(), self.on_commit.clone());
        let load = Box::pin(async {
            let marks = writer.load(won.found.is_none()).await?;
            Ok((marks, sessions::begin(&self.cluster, &term).await))
        });
        let loaded = tokio::select! {
            reason = &mut renewing => Err(reason),
            () = stopped(&mut stop) => {
                // This term has admitted no write, so the marker keeps the previous run's value of `clean`.
                let _known = marker.resign(found.clean).await;
                return false;
            }
            loaded = load => Ok(loaded),
        };
        let exit = match loaded {
            Err(reason) => WriterExit::Over(reason),
            Ok(Err(error)) => {
                let _known = marker.resign(found.clean).await;
                self.fatal(error);
                return false;
            }
            Ok(Ok((marks, (sessions, session_writer)))) => {
                let ledger = EtcdLedger {
                    term: term.clone(),
                    floors: writer.floors(),
                    jobs,
                    recorder: RecoveryRecorder::One(sessions),
                    instance: self.cluster.settings.instance.as_str().into(),
                    loaded_raises: Mutex::new(writer.take_raisers()),
                };
                self.announce(ledger, marks, found, won.answered_at);
                announced.set(true);
                if !term.owned() {
                    // The lease's validity expired while the marks were read.
                    self.report_validity_change(&announced, ValidityChange::Lapsed);
                }
                tokio::select! {
                    reason = term.until_lost(&mut renewing) => WriterExit::Over(reason),
                    () = stopped(&mut stop) => {
                        let _known = marker.resign(false).await;
                        return false;
                    }
                    exit = writer.run(&mut queue, &marker) => exit,
                    never = Box::pin(session_writer.run()) => match never {},
                }
            }
        };
        let goes_on = self.finish_term(exit, &term, announced.get(), queue);
        if goes_on {
            // Resign, so that the next owner need not wait for this lease. Another gate may have taken over already.
            let _known = marker.resign(false).await;
        }
        goes_on
    }

    fn report_validity_change(&self, announced: &Cell<bool>, change: ValidityChange) {
        if !announced.get() {
            return;
        }
        let this = &self.cluster.settings.instance;
        let (role, owner, event) = match change {
            ValidityChange::Lapsed => (OwnershipRole::Lapsed, None, OwnershipEvent::Lapsed),
            ValidityChange::Regained => (OwnershipRole::Owner, Some(this.clone()), OwnershipEvent::Regained),
        };
        self.set_role(role, owner);
        let _gone = self.events.send(event);
    }

    fn set_role(&self, role: OwnershipRole, owner: Option<String>) {
        let mut status = self.status.lock();
        status.role = role;
        status.owner = owner;
    }
}

struct EndTermOnDrop<'t>(&'t OwnerTerm);

impl Drop for EndTermOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end("this gate's ownership has ended");
    }
}

/// Checks that the prefix has both the keys `marker` and `identity`, or neither.
fn check_complete(keys: &PrefixKeys, prefix_state: &PrefixState) -> Result<(), EtcdOpenError> {
    let (key, beside) = match (&prefix_state.marker, &prefix_state.identity) {
        (Some(_), None) => (keys.identity(), keys.marker()),
        (None, Some(_)) => (keys.marker(), keys.identity()),
        (Some(_), Some(_)) | (None, None) => return Ok(()),
    };
    Err(EtcdOpenError::Incomplete { key, beside })
}

/// Sleeps for `wait`. Returns false if the agent is stopped meanwhile.
async fn sleep(wait: Duration, stop: &mut watch::Receiver<bool>) -> bool {
    tokio::select! {
        () = stopped(stop) => false,
        () = tokio::time::sleep(wait) => true,
    }
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // An error means that the agent was dropped, which is a stop too.
    let _gone = stop.wait_for(|stop| *stop).await;
}

/// How often a standby polls for the owner.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest pause between two polls while etcd is unreachable or not trusted.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// How long a gate lets other gates take over first, after its term has ended because its renewals came too late.
/// Each other gate polls at least once in this time.
const ELECTION_BACKOFF: Duration = Duration::from_secs(1);
/// The timeout of a standby's trial read of the marks. If etcd is restored meanwhile, only the next poll notices.
const TRIAL_READ_TIMEOUT: Duration = Duration::from_secs(300);
