//! The cases in which something fails and holders wait: `kill -9` of a gate, and a lost response.
//!
//! Most of their time is waiting, so all scenes run side by side. Each scene has its own gates and its own prefix.

use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::etcd::Etcd;
use super::fleet::{Mode, Plan, UNTIL_LEFT};
use super::holder::Holder;
use super::sheet::{Outcome, Sheet, attempt};
use super::stores::{LOSE, Protocol, Servers, Store};
use crate::options::is_selected;
use crate::process::poll::becomes_true;

pub const KILL: &str = "gates-kill";
pub const LOST: &str = "gates-lost-answer";

/// A scene holds this while it starts its gates, and from its failure until its short waits are over. So the scenes
/// don't slow these waits down for each other.
static STAGE: Mutex<()> = Mutex::new(());
/// A wait that takes longer than this goes on beside the next scene.
const SHORT_WAIT_MAX: Duration = Duration::from_secs(2);
/// After a kill the stage stays free for this much longer, for the proof of a gate that has just started.
const AFTER_KILL: Duration = Duration::from_millis(400);

const MODES: [Mode; 3] = [Mode::All, Mode::One, Mode::File];

pub fn measure(sheet: &mut Sheet) {
    let (etcd, servers) = (Etcd::start(), Servers::start());
    let with_username = |store: &Store| Store {
        has_username: true,
        ..*store
    };
    let databases = servers.stores.iter().filter(|store| store.protocol.is_sql());
    let stores: Vec<_> = servers
        .stores
        .iter()
        .copied()
        .chain(databases.map(with_username))
        .collect();
    thread::scope(|scope| {
        let (mut kills, mut losses) = (Vec::new(), Vec::new());
        for (store, mode) in stores.iter().flat_map(|store| MODES.map(|mode| (*store, mode))) {
            let etcd = &etcd;
            if is_selected(KILL) {
                let scene = move || attempt(|| kill(&Plan::new(mode, etcd, store)));
                kills.push((store.name(), mode, scope.spawn(scene)));
            }
            if is_selected(LOST) && (store.protocol == Protocol::Redis || store.protocol.is_sql()) {
                let places = ["the same gate", "another gate"].into_iter().enumerate();
                for (gate, place) in places.take(if mode == Mode::All { 2 } else { 1 }) {
                    let scene = move || attempt(|| lose(&Plan::new(mode, etcd, store.behind_relay()), gate));
                    let row = format!("a lost answer: s for a new holder at {place}, {}", store.name());
                    losses.push((row, mode, scope.spawn(scene)));
                }
            }
        }
        for (store, mode, scene) in kills {
            let waits = ended(scene).unwrap_or_else(|why| [(); 3].map(|()| Err(why.clone())));
            eprintln!("{KILL}, {store}, {}: {waits:.2?}", mode.name());
            let rows = [
                "kill -9: s for a present holder, all stores",
                "kill -9: s for a new holder of a resource that the gate didn't use, all stores",
                &format!("kill -9: s for a new holder of a resource in use, {store}"),
            ];
            for (row, wait) in rows.into_iter().zip(waits) {
                sheet.add(row, mode.name(), wait);
            }
        }
        for (row, mode, scene) in losses {
            sheet.add(&row, mode.name(), ended(scene).flatten());
        }
    });
}

fn ended<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap()
}

fn wait_shortly<T>(threads: &[ScopedJoinHandle<'_, T>]) {
    let have_ended = || threads.iter().all(ScopedJoinHandle::is_finished);
    let _may_go_on = becomes_true(SHORT_WAIT_MAX, Duration::from_millis(10), have_ended);
}

/// Kills the first gate. Returns the seconds until the first write of a present holder, of the new holder of a resource
/// that this gate has left, and of the new holder of a resource that it was using.
fn kill(plan: &Plan) -> [Outcome; 3] {
    let stage = STAGE.lock();
    let mut gates = plan.start(match plan.mode {
        Mode::All => 3,
        Mode::One => 2,
        Mode::File => 1,
    });
    let ports: Vec<_> = gates.iter().map(|gate| gate.port).collect();
    let holder = |resource, token| Holder::new(plan.store.protocol, ports.clone(), resource, token);
    holder("left", 1).must_write();
    let mut busy = vec![holder("present", 1), holder("used", 1)];
    if plan.mode == Mode::All {
        busy.push(gates[1].holder("left", 1));
    }
    drop(stage);

    let since = Instant::now();
    let stage = loop {
        busy.iter_mut().for_each(Holder::must_write);
        if since.elapsed() < UNTIL_LEFT {
            thread::sleep(Duration::from_secs(1));
        } else if let Some(stage) = STAGE.try_lock_for(Duration::from_secs(1)) {
            break stage;
        }
    };
    busy.iter_mut().for_each(Holder::must_write);
    let killed = Instant::now();
    gates[0].process.signal(libc::SIGKILL);
    gates[0].process.wait();
    if plan.mode == Mode::File {
        gates[0].start_again();
    }

    // The other old holders keep their connections, and send nothing more.
    let mut present = busy.swap_remove(0);
    let [mut left, mut used] = ["left", "used"].map(|resource| holder(resource, 2));
    if plan.mode == Mode::All {
        // Its raise then needs the gate at which the old holder is.
        left.ports.swap(1, 2);
    }
    thread::scope(|scope| {
        let waits = [
            scope.spawn(|| present.insist(killed)),
            scope.spawn(|| take_over(&mut left, killed)),
            scope.spawn(|| take_over(&mut used, killed)),
        ];
        if plan.mode != Mode::One {
            wait_shortly(&waits[..2]);
        }
        thread::sleep(AFTER_KILL);
        drop(stage);
        waits.map(ended)
    })
}

/// The first gate loses a response. Returns the seconds from this write to the first one of a new holder at gate `at`.
fn lose(plan: &Plan, at: usize) -> Outcome {
    let stage = STAGE.lock();
    let gates = plan.start(if plan.mode == Mode::All { 3 } else { 1 });
    let (mut old, mut new) = (gates[0].holder("used", 1), gates[at].holder("used", 2));
    old.must_write();
    let sent = Instant::now();
    assert!(old.write(LOSE).is_err(), "the relay has not lost the answer");
    thread::scope(|scope| {
        let wait = scope.spawn(|| take_over(&mut new, sent));
        wait_shortly(std::slice::from_ref(&wait));
        drop(stage);
        ended(wait)
    })
}

fn take_over(holder: &mut Holder, since: Instant) -> Outcome {
    let seconds = holder.insist(since)?;
    holder.check_fence().map(|()| seconds)
}
