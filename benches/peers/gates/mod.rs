//! The cases for several gates that share their marks in etcd, and for the file store after a crash. No peer takes part.
//! The README describes each case.
//!
//! The gates have default settings. A measurement that fails prints why, and the others go on.

mod balancing;
mod distance;
mod etcd;
mod failures;
mod fleet;
mod holder;
mod listing;
mod operations;
mod orders;
mod raises;
mod requests;
mod round_trips;
mod sheet;
mod start;
mod stores;

use std::sync::LazyLock;
use std::time::Instant;
use std::{future, thread};

use tokio::runtime::{Builder, Handle};

pub use self::distance::{ROUND_TRIP, far_port, port_at};
use crate::cores;
use crate::options::is_selected;
use sheet::{Sheet, attempt};

/// The names of a group's cases, and the function that measures the selected ones.
type Group = (&'static [&'static str], fn(&mut Sheet));

const GROUPS: [Group; 20] = [
    (&["gates-round-robin"], balancing::round_robin),
    (&[failures::KILL, failures::LOST], failures::measure),
    (&["gates-rolling"], balancing::rolling_restart),
    (&["gates-start"], start::measure),
    (&["gates-pages"], listing::measure),
    (&["gates-request"], requests::measure),
    (&["gates-raise"], raises::measure),
    (&["gates-operations"], operations::measure),
    (&["orders-postgres"], orders::transactions::postgres),
    (&["orders-redis"], orders::transactions::redis),
    (&["orders-history"], orders::transactions::history),
    (&["orders-handover"], orders::pipelines::handover),
    (&["orders-revisions"], orders::pipelines::revisions),
    (&["orders-saturated"], orders::growth::saturated),
    (&["orders-memory"], orders::growth::memory),
    (&["round-trips-redis"], round_trips::redis),
    (&["round-trips-postgres"], round_trips::postgres),
    (&["round-trips-mysql"], round_trips::mysql),
    (&["round-trips-http"], round_trips::http),
    (&["steady"], orders::growth::steady),
];

/// Prints a table after each selected group. False if none is selected.
pub fn measure() -> bool {
    let is_wanted = |(cases, _): &&Group| cases.iter().any(|case| is_selected(case));
    let groups: Vec<_> = GROUPS.iter().filter(is_wanted).collect();
    for (cases, measure) in &groups {
        cores::move_load_to(&cores::all());
        let (title, started) = (cases.join(", "), Instant::now());
        let mut sheet = Sheet::default();
        if let Err(why) = attempt(|| measure(&mut sheet)) {
            sheet.add(&title, "all", Err(why));
        }
        println!("\n{title} ({:.0?}):\n\n{sheet}", started.elapsed());
    }
    !groups.is_empty()
}

/// A thread of its own drives this runtime, so every other thread can block on it.
static RUNTIME: LazyLock<Handle> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let handle = runtime.handle().clone();
    thread::spawn(move || runtime.block_on(future::pending::<()>()));
    handle
});

/// Whether the run only shows that the cases work, with short waits and little load.
fn is_trial() -> bool {
    std::env::var_os("FENCEGATE_TRIAL").is_some()
}

/// A tenth of `count` in a trial.
fn sized(count: usize) -> usize {
    if is_trial() { count.div_ceil(10) } else { count }
}
