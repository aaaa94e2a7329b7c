//! The case for etcd's work when an operator goes through all marks.

use std::fs;
use std::process::Command;

use super::etcd::Etcd;
use super::holder::get;
use super::sheet::Sheet;
use super::sized;
use super::start::MARK;
use crate::configs::HTTP_RULES;
use crate::options::{Candidate, candidates};
use crate::process::{Process, free_port, output, wait_until};

pub fn measure(sheet: &mut Sheet) {
    let (etcd, builds) = (Etcd::start(), candidates(&[]));
    // A prefix with marks needs a marker.
    with_gate(&builds[0], &etcd, |_| ());
    let mut present = 0;
    for marks in [100_000, 400_000].map(sized) {
        let keys: Vec<String> = (present..marks)
            .map(|n| format!("/list/mark/orders/{n}"))
            .collect();
        etcd.put_all(&keys, MARK);
        present = marks;
        for build in &builds {
            let seconds = with_gate(build, &etcd, |admin| {
                let list = cpu_of(&etcd, || assert_eq!(list_all(build, admin), marks));
                [list, cpu_of(&etcd, || search_all(admin))]
            });
            for (what, seconds) in ["`fences list --all`", "a search"].into_iter().zip(seconds) {
                let row = format!("s of etcd's CPU for {what}, {marks} marks");
                sheet.add(&row, &build.name, Ok(seconds));
            }
        }
    }
}

/// `work` gets the port of the admin address.
fn with_gate<T>(build: &Candidate, etcd: &Etcd, work: impl FnOnce(u16) -> T) -> T {
    let ([port, admin], file) = (
        [free_port(), free_port()],
        tempfile::NamedTempFile::new().unwrap(),
    );
    let config = format!(
        "version: 2
drain_delay: 0s
store: {{ kind: etcd, endpoints: ['{}'], prefix: /list/, active: all }}
admin: {{ bind: '127.0.0.1:{admin}' }}
listeners:
  - name: l
    bind: '127.0.0.1:{port}'
    upstream: {{ url: 'http://127.0.0.1:{}' }}
{HTTP_RULES}",
        etcd.url(),
        etcd.port
    );
    fs::write(&file, config).unwrap();
    let gate = Process::listening(
        Command::new(&build.program)
            .args(["serve", "-c"])
            .arg(file.path()),
        admin,
    );
    wait_until("a gate that is ready", || get(admin, "/readyz").is_ok());
    let result = work(admin);
    gate.stop();
    result
}

fn cpu_of(etcd: &Etcd, work: impl FnOnce()) -> f64 {
    let before = etcd.process.cpu();
    work();
    etcd.process.cpu() - before
}

/// Returns the number of marks.
fn list_all(build: &Candidate, admin: u16) -> usize {
    let admin = format!("127.0.0.1:{admin}");
    let list = output(Command::new(&build.program).args(["fences", "list", "--all", "--admin", &admin]));
    list.matches("orders/").count()
}

/// Searches for a name that no mark has, as the admin page does.
fn search_all(admin: u16) {
    let mut after = String::new();
    loop {
        let page = get(
            admin,
            &format!("/api/v1/fences/search?text=nothing&after={after}"),
        )
        .unwrap();
        let page: serde_json::Value = serde_json::from_str(&page).unwrap();
        let Some(next) = page["next"].as_str() else {
            return;
        };
        next.clone_into(&mut after);
    }
}
