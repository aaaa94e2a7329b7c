//! `hold` when it can open no more files.

use crate::harness::etcd::Etcd;
use crate::locks::hold::{hold, run};

#[test]
fn a_process_that_hold_cannot_list_keeps_the_lock() {
    let etcd = Etcd::one();
    let lock = etcd.endpoint(0).replace("http://", "etcd://") + "/nightly";
    let script = r#"
        hold=$PPID
        (
            while [ -e /proc/$$ ]; do sleep 0.1; done
            prlimit --pid $hold --nofile=3:
            sleep 1
            grep -q '^State:.[RSD]' /proc/$hold/status && echo "hold has waited"
            prlimit --pid $hold --nofile=1024:
        ) &
    "#;
    let (code, printed) = run(hold(&lock, &[], script));
    assert!(
        code == 0 && printed.contains("hold has waited"),
        "{code}: {printed}"
    );
}
