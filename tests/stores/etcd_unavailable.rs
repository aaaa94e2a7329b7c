//! The processor time that an instance uses while it waits for etcd.

use std::process::Command;
use std::time::Duration;

use crate::harness::backends::run;
use crate::harness::etcd::{Etcd, Instance, brief, raise, wait_for};
use crate::harness::skips::assert_passed_in_child;

/// The test adds up the processor time of all threads with a certain name. Other tests also have such
/// threads, so this test runs again in a process of its own.
#[test]
fn an_etcd_that_is_unavailable_costs_next_to_nothing() {
    const ALONE: &str = "FENCEGATE_TEST_ALONE";
    if std::env::var_os(ALONE).is_none() {
        let name = "stores::etcd_unavailable::an_etcd_that_is_unavailable_costs_next_to_nothing";
        let mut alone = Command::new(std::env::current_exe().unwrap());
        return assert_passed_in_child(&run(alone.args([name, "--exact"]).env(ALONE, "1")));
    }
    let mut etcd = Etcd::one();
    let (mut instance, owner) = Instance::owning(brief(etcd.endpoints()));
    etcd.kill(0);
    instance.assert_ended_or_expired();
    let before = thread_cpu();
    std::thread::sleep(Duration::from_secs(8));
    let used = thread_cpu() - before;
    assert!(used < Duration::from_millis(800), "{used:?} of 8 s");
    etcd.run(0);
    etcd.wait_until_ready();
    wait_for("a commit or an end", || {
        (owner.make(raise("a", 1)).is_ok() || owner.ledger.end_reason().is_some()).then_some(())
    });
}

/// The processor time of the instance's thread so far.
fn thread_cpu() -> Duration {
    let mut ticks = 0;
    for task in std::fs::read_dir("/proc/self/task").unwrap().flatten() {
        let Ok(stat) = std::fs::read_to_string(task.path().join("stat")) else {
            continue;
        };
        let Some((head, rest)) = stat.rsplit_once(") ") else {
            continue;
        };
        if head.ends_with("(fencegate-etcd") {
            // The first field is the state. The fields 12 and 13 are utime and stime.
            let times = rest.split(' ').skip(11).take(2);
            ticks += times.map(|field| field.parse::<u64>().unwrap()).sum::<u64>();
        }
    }
    // SAFETY: it only reads a constant of the system.
    let per_second = unsafe { libc::sysconf(libc::_SC_CLK_TCK) };
    Duration::from_secs_f64(ticks as f64 / per_second as f64)
}
