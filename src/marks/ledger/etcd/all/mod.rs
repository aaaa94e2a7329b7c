//! The ledger in etcd if all instances are active. [`crate::decide::crew`] has the protocol.
//!
//! A tenure is here one membership in the crew, under an id of its own. `entering.rs` begins it. Then these tasks
//! share the agent's thread: `heartbeat.rs` renews the membership and follows the others, `writer.rs` carries out
//! this gate's transactions, `retiring.rs` deals with gates that have ended, `sightings.rs` with lost answers,
//! `settling.rs` with waits that are over, `forgetting.rs` with idle marks, and `news.rs` with the marks of other gates.

mod acts;
mod batch;
mod contact;
mod entering;
mod forgetting;
mod heartbeat;
mod idle;
mod leaves;
mod link;
mod lost;
mod membership;
mod news;
mod outside;
mod pace;
mod pending;
mod raisers;
mod record;
mod retiring;
mod roster;
mod seats;
mod settling;
mod sightings;
mod turn;
mod unpublished;
mod values;
mod writer;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

pub(super) use self::entering::{EnterError, Entered, enter, leftovers, others_running, turn_back};
pub(super) use self::link::{CrewState, Link};
pub(crate) use self::link::{Member, MemberState, Objection, Pending};
use self::membership::Membership;
use self::writer::TransactionWriter;
use super::cluster::Cluster;
use super::jobs::{Job, WriterExit};
use super::tenure::Tenure;
use crate::decide::owner::Turn;

/// One membership that is ready to serve.
pub(super) struct Service {
    member: Rc<Membership>,
    writer: TransactionWriter,
    entered: Entered,
    settled: link::Notes,
}

impl Service {
    pub(super) fn new(
        cluster: &Arc<Cluster>,
        crew_state: &Arc<CrewState>,
        entered: Entered,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
    ) -> (Service, Link) {
        let member = Rc::new(Membership::new(cluster, crew_state, entered.id, &entered.tenure));
        let (orders, queue) = unbounded_channel();
        let link = Link::new(crew_state, &entered.tenure, orders);
        let writer = TransactionWriter::new(Rc::clone(&member), &entered, queue, on_commit);
        (
            Service {
                member,
                writer,
                entered,
                settled: Arc::clone(&link.settled),
            },
            link,
        )
    }

    pub(super) fn tenure(&self) -> &Arc<Tenure> {
        &self.entered.tenure
    }

    /// Serves until the membership is over or the ledger is closed.
    pub(super) async fn run(&mut self, jobs: &mut UnboundedReceiver<Job>, tell: &dyn Fn(Turn)) -> WriterExit {
        let renewing = Box::pin(heartbeat::run(&self.member, self.entered.validity, tell));
        tokio::select! {
            reason = self.member.tenure.lost_by(renewing) => WriterExit::Over(reason),
            written = Box::pin(self.writer.run(jobs)) => written,
            never = Box::pin(retiring::run(&self.member)) => never,
            never = Box::pin(sightings::run(&self.member)) => never,
            never = Box::pin(settling::run(&self.member, &self.settled)) => never,
            never = Box::pin(news::run(&self.member)) => never,
            never = Box::pin(forgetting::run(&self.member)) => never,
        }
    }

    /// For a membership that is over while the process goes on: spares the others their wait, once it can.
    pub(super) fn report_settled(&self) {
        if let Some(keeper) = self.member.keeper() {
            tokio::task::spawn_local(outside::report_settled(Rc::clone(&self.member), keeper));
        }
    }

    /// False if a reload has come while this gate entered.
    pub(super) fn has_latest_rules(&self) -> bool {
        let declared = self.member.crew_state.declared.lock();
        declared
            .0
            .as_ref()
            .is_some_and(|declared| declared.rules == self.entered.about.rules)
    }

    /// Tells the others that this gate sends nothing any more. Unless `clean`, writes may be in doubt.
    pub(super) async fn resign(&mut self, clean: bool) {
        let _known = self.writer.resign(clean).await;
    }
}
