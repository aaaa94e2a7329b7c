//! Tests of what only the keeper's locks and its clock can get wrong. `tests/models` checks its decisions.

use std::task::{Context, Waker};

use super::doubts::LostSession;
use super::*;
use crate::base::TokenFormat;
use crate::decide::fence::{Claim, FenceStep};
use crate::decide::proof::{ClientProber, StoreSession};
use crate::marks::ledger::memory::MemoryLedger;
use crate::observe::events::RaiseSource;

const CLAIM: FenceClaim<'static> = FenceClaim {
    name: "orders",
    claim: Claim::Token(Token(2)),
    format: TokenFormat::Integer,
    max_step: None,
};

/// Adds a lost session that has one write in doubt at the resource of [`CLAIM`].
fn lose_session(keeper: &Keeper, number: u64, until: Instant) {
    let session = StoreSession {
        upstream: "db".into(),
        identity: Some(number.to_string().into()),
    };
    keeper.doubts.add_lost(LostSession {
        number,
        orphan: keeper.orphans().open(session, until, Duration::ZERO),
        doubts: vec![(keeper.fences.key(CLAIM.name), until)],
        ends: vec![until],
        is_shared: false,
        has_settled: false,
    });
}

#[test]
fn a_raise_waits_for_the_new_holders_probe_also_if_settle_after_ends_during_a_transition() {
    let ledger = Arc::new(MemoryLedger::new());
    let keeper = Keeper::new(LoadedMarks::default(), ledger, Arc::default(), Duration::ZERO);
    let new_holder = ClientProber::new(|_| true);
    keeper.orphans().client_probers.add(&new_holder);
    let until = Instant::now() + Duration::from_millis(300);
    // With many sessions, the loop below spends nearly all its time in computing the wait.
    (0..500).for_each(|number| lose_session(&keeper, number, until));

    let wait_limit = WaitLimit::new(1);
    let mut admission = keeper.admit(&[CLAIM], &wait_limit, true, RaiseSource::Operator);
    let polled = admission.poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending());
    let fence = keeper.fences.get(CLAIM.name).unwrap();
    while Instant::now() <= until {
        keeper.advance(&fence);
    }
    keeper.advance(&fence);
    assert_eq!(keeper.step_with_waiters(CLAIM.name), Some(FenceStep::Draining));
}
