//! The case for etcd's work: what it counts for an idle second and for a raise, by the number of gates.
//!
//! Each fleet has an etcd of its own. Counts hardly depend on the machine's speed, so the fleets are idle side by side.

use std::array;
use std::thread;
use std::time::{Duration, Instant};

use super::etcd::{COUNTERS, Counts, Etcd};
use super::fleet::{Gate, Mode, Plan};
use super::holder::Holder;
use super::sheet::{Outcome, Sheet, alternate, attempt};
use super::stores::Store;
use super::{is_trial, sized};

const GATES: [usize; 3] = [1, 3, 10];
const GATES_WORKED_OUT: f64 = 100.0;
const RAISES: usize = 40;
/// Many, because the fit multiplies the error that the calls of idle gates leave in this small count.
const LONE_RAISES: usize = 1000;
/// The time for what gates do after they have answered, such as the events of a watch.
const AFTERMATH: Duration = Duration::from_millis(20);

const ROWS: [&str; 4] = [
    "an idle second",
    "a lone raise",
    "a raise that all gates are involved in",
    "the next write at all other gates",
];

pub fn measure(sheet: &mut Sheet) {
    let store = Store::http();
    let plans = GATES
        .map(|gates| (Mode::All, gates))
        .into_iter()
        .chain([(Mode::One, 1)]);
    let start = |(mode, gates)| attempt(|| Fleet::start(mode, gates, store));
    let mut fleets: Vec<_> = plans.map(start).collect();
    thread::sleep(Duration::from_secs(1));
    alternate(&mut fleets, 1, |fleet| fleet.meter.reset());
    // A multiple of the periods in which gates renew.
    thread::sleep(Duration::from_secs(if is_trial() { 6 } else { 30 }));
    alternate(&mut fleets, 1, |fleet| fleet.meter.calibrate());
    let count = |fleet: Outcome<Fleet>| attempt(|| fleet.map(Fleet::count)).flatten();
    let results: Vec<_> = fleets.into_iter().map(count).collect();

    for (row, what) in ROWS.iter().enumerate() {
        for (counter, (unit, _)) in COUNTERS.iter().enumerate() {
            let name = format!("{what}: {unit}");
            let figure = |at: usize| results[at].clone().map(|rows| rows[row][counter]);
            for (at, gates) in GATES.iter().enumerate() {
                sheet.add(&name, &format!("all, {gates}"), figure(at));
            }
            let figures: Outcome<Vec<_>> = (0..GATES.len()).map(figure).collect();
            let column = format!("all, {GATES_WORKED_OUT} (worked out)");
            sheet.add_part(&name, &column, &figures, |figures| extrapolate(figures));
            sheet.add(&name, "one, 1", figure(GATES.len()));
        }
    }
}

/// The value for [`GATES_WORKED_OUT`] on the line with the least squares through the figures for [`GATES`].
fn extrapolate(figures: &[f64]) -> f64 {
    let gates = GATES.map(|gates| gates as f64);
    let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len() as f64;
    let offsets = gates.map(|count| count - mean(&gates));
    let weighted = |values: &[f64]| -> f64 { offsets.iter().zip(values).map(|(x, y)| x * y).sum() };
    let slope = weighted(figures) / weighted(&offsets);
    (mean(figures) + slope * (GATES_WORKED_OUT - mean(&gates))).max(0.0)
}

struct Fleet {
    gates: Vec<Gate>,
    meter: Meter,
}

impl Fleet {
    fn start(mode: Mode, gates: usize, store: Store) -> Fleet {
        let etcd = Etcd::start();
        Fleet {
            gates: Plan::new(mode, &etcd, store).start(gates),
            meter: Meter {
                last: (etcd.counts(), Instant::now()),
                idle: Counts::default(),
                etcd,
            },
        }
    }

    /// The counts for each of [`ROWS`].
    fn count(mut self) -> [Counts; ROWS.len()] {
        let mut own = [self.gates[0].holder("own", 1)];
        let mut holders: Vec<_> = self.gates.iter().map(|gate| gate.holder("shared", 1)).collect();
        own[0].must_write();
        self.meter.beyond_idle();
        (0..sized(LONE_RAISES)).for_each(|_| write_next_token(&mut own));
        let lone = self
            .meter
            .beyond_idle()
            .map(|count| count / sized(LONE_RAISES) as f64);

        write_next_token(&mut holders);
        self.meter.beyond_idle();
        let mut means = [Counts::default(); 2];
        for _ in 0..sized(RAISES) {
            let steps: [_; 2] = holders.split_at_mut(1).into();
            for (holders, mean) in steps.into_iter().zip(&mut means) {
                write_next_token(holders);
                let counts = self.meter.beyond_idle();
                *mean = array::from_fn(|at| mean[at] + counts[at] / sized(RAISES) as f64);
            }
        }
        [self.meter.idle, lone, means[0], means[1]].map(|counts| counts.map(|count| count.max(0.0)))
    }
}

fn write_next_token(holders: &mut [Holder]) {
    for holder in holders {
        holder.token += 1;
        holder.must_write();
    }
}

/// Reads what etcd has counted since the last reading.
struct Meter {
    etcd: Etcd,
    last: (Counts, Instant),
    /// The counts of an idle second.
    idle: Counts,
}

impl Meter {
    fn reset(&mut self) {
        self.last = (self.etcd.counts(), Instant::now());
    }

    /// The gates were idle since the last reading.
    fn calibrate(&mut self) {
        let (counts, seconds) = self.read();
        self.idle = counts.map(|count| count / seconds);
    }

    fn beyond_idle(&mut self) -> Counts {
        thread::sleep(AFTERMATH);
        let (counts, seconds) = self.read();
        array::from_fn(|at| counts[at] - self.idle[at] * seconds)
    }

    fn read(&mut self) -> (Counts, f64) {
        let (before, since) = self.last;
        self.reset();
        let (counts, now) = self.last;
        (
            array::from_fn(|at| counts[at] - before[at]),
            (now - since).as_secs_f64(),
        )
    }
}
