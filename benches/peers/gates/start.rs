//! The case for a start with many marks in etcd.

use std::time::Instant;

use super::etcd::Etcd;
use super::fleet::{Mode, Plan};
use super::sheet::{Sheet, attempt};
use super::sized;
use super::stores::Store;
use crate::options::{marks, turns};

pub const MARK: &str = r#"{"format":1,"token":"34","token_format":"integer","raised_at_ms":1}"#;

/// The first start with `active: all` also converts the prefix.
pub fn measure(sheet: &mut Sheet) {
    let (etcd, marks) = (Etcd::start(), sized(marks()));
    let plan = Plan::new(Mode::One, &etcd, Store::http());
    // A prefix with marks needs a marker.
    plan.start(1).remove(0).process.stop();
    let key = |number| format!("{}mark/{}", plan.prefix, resource(number));
    etcd.put_all(&(0..marks).map(key).collect::<Vec<_>>(), MARK);
    let [one, all] = [Mode::One, Mode::All].map(|mode| {
        let plan = Plan { mode, ..plan.clone() };
        let turn = |turn| attempt(|| start(&plan, &resource(marks - 1 - turn)));
        (mode, (0..turns().min(3)).map(turn).collect::<Vec<_>>())
    });
    for (mode, starts) in [all, one] {
        for start in &starts {
            let rows = [
                "s until /readyz is 200",
                "s until the first write",
                "MB of memory",
            ];
            for (at, row) in rows.iter().enumerate() {
                let row = format!("start with {marks} marks: {row}");
                sheet.add_part(&row, mode.name(), start, |figures| figures[at]);
            }
        }
    }
}

fn start(plan: &Plan, resource: &str) -> [f64; 3] {
    let started = Instant::now();
    let gate = plan.launch(0);
    gate.wait_for("/readyz");
    let ready = started.elapsed().as_secs_f64();
    gate.holder(resource, 34).must_write();
    let written = started.elapsed().as_secs_f64();
    // No write has touched this resource, so only the stored mark can refuse the token.
    gate.holder(&self::resource(0), 34).check_fence().unwrap();
    let megabytes = gate.megabytes();
    gate.process.stop();
    [ready, written, megabytes]
}

fn resource(number: usize) -> String {
    format!("object-{number:08}")
}
