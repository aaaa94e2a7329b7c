//! The case for the time of a raise: from a PUT with a higher token to its response, on an open connection.
//!
//! The fleets alternate after a few raises. A turn's figure is the median of its raises.

use std::thread;
use std::time::Instant;

use super::etcd::Etcd;
use super::fleet::{Gate, Mode, Plan, UNTIL_LEFT, program};
use super::holder::Holder;
use super::sheet::{Outcome, Sheet, alternate, attempt, ratio};
use super::sized;
use super::stores::Store;
use crate::cores;
use crate::options::turns;
use crate::table::median;

const ROUNDS: usize = 20;
/// The raises of a fleet in one round.
const RAISES: usize = 5;

/// The column, the mode, the number of gates, and the fleet that it is compared with.
const FLEETS: [(&str, Mode, usize, usize); 7] = [
    ("all, 1 gate", Mode::All, 1, ONE_BEFORE),
    ("all, 3 gates", Mode::All, 3, ONE_BEFORE),
    ("all, 10 gates", Mode::All, 10, ONE_BEFORE),
    ("one", Mode::One, 1, ONE_BEFORE),
    ("file", Mode::File, 1, FILE_BEFORE),
    ("one, before", Mode::One, 1, ONE_BEFORE),
    ("file, before", Mode::File, 1, FILE_BEFORE),
];
const ONE_BEFORE: usize = 5;
const FILE_BEFORE: usize = 6;

#[derive(Clone, Copy, PartialEq)]
enum Resource {
    New,
    InUse,
    Left,
    /// All gates of the fleet use it.
    Shared,
}

pub fn measure(sheet: &mut Sheet) {
    cores::move_load_to(&cores::all_but_last());
    let (etcd, store) = (Etcd::start(), Store::http());
    let mut fleets: [_; FLEETS.len()] = std::array::from_fn(|at| {
        let (_, mode, gates, base) = FLEETS[at];
        let plan = Plan {
            program: program(at == base),
            cores: cores::last(1),
            ..Plan::new(mode, &etcd, store)
        };
        attempt(|| Fleet::new(plan.start(gates)))
    });
    // The new resources of this row are the marks of the last one. Leaving them must not disturb the next rows.
    compare(sheet, &mut fleets, Resource::New, "a new resource");
    thread::sleep(UNTIL_LEFT);
    compare(
        sheet,
        &mut fleets,
        Resource::InUse,
        "a resource that only this gate uses",
    );
    compare(
        sheet,
        &mut fleets,
        Resource::Shared,
        "a resource that all gates use",
    );
    compare(sheet, &mut fleets, Resource::Left, "a mark that no gate uses");
}

fn compare(sheet: &mut Sheet, fleets: &mut [Outcome<Fleet>], resource: Resource, name: &str) {
    fleets.iter_mut().flatten().for_each(|fleet| fleet.raises = 0);
    for _ in 0..turns() {
        alternate(fleets, sized(ROUNDS), |fleet| {
            (0..RAISES).for_each(|_| fleet.raise(resource))
        });
        let take = |fleet: &mut Outcome<Fleet>| {
            let fleet = fleet.as_mut().map_err(|why| why.clone())?;
            Ok(median(&std::mem::take(&mut fleet.millis)))
        };
        let millis: Vec<Outcome> = fleets.iter_mut().map(take).collect();
        for (at, (column, _, gates, base)) in FLEETS.into_iter().enumerate() {
            if at != base && (resource != Resource::Shared || gates > 1) {
                sheet.add(
                    &format!("raise of {name}: time ÷ before"),
                    column,
                    ratio(&millis[at], &millis[base]),
                );
            }
            if at == base || resource != Resource::Shared || gates > 1 {
                sheet.add(&format!("raise of {name}: ms"), column, millis[at].clone());
            }
        }
    }
}

struct Fleet {
    /// One for each gate. The first one raises.
    holders: Vec<Holder>,
    _gates: Vec<Gate>,
    /// The raises of this row so far.
    raises: usize,
    millis: Vec<f64>,
}

impl Fleet {
    fn new(gates: Vec<Gate>) -> Fleet {
        let mut holders: Vec<_> = gates.iter().map(|gate| gate.holder("first", 1)).collect();
        holders[0].must_write();
        holders[0].check_fence().unwrap();
        Fleet {
            holders,
            _gates: gates,
            raises: 0,
            millis: Vec::new(),
        }
    }

    fn raise(&mut self, resource: Resource) {
        self.raises += 1;
        let (name, token, users) = match resource {
            Resource::New => (format!("r{}", self.raises), 1, 0),
            Resource::Left => (format!("r{}", self.raises), 2, 0),
            Resource::InUse => ("own".into(), self.raises + 1, 1),
            Resource::Shared => ("shared".into(), self.raises + 1, self.holders.len()),
        };
        for holder in &mut self.holders[..users] {
            (holder.resource, holder.token) = (name.clone(), token - 1);
            holder.must_write();
        }
        let holder = &mut self.holders[0];
        (holder.resource, holder.token) = (name, token);
        let started = Instant::now();
        holder.must_write();
        self.millis.push(started.elapsed().as_secs_f64() * 1e3);
    }
}
