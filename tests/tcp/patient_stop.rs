//! A stop waits for the TCP sessions of present holders.

use std::io::Write;
use std::time::Duration;

use crate::harness::gate::sessions::{BY_TLV, Backend, Manners, session, tcp};

#[test]
fn a_quiet_holder_goes_on_until_a_new_one_comes() {
    let backend = Backend::start(Manners::default());
    let setup = tcp(BY_TLV).top("shutdown_timeout: 10m");
    let mut gate = setup.start(backend.port);
    let mut old = session(&gate, "a", 1, b"a");
    backend.wait_for(0, b"a");
    gate.begin_patient_stop();
    std::thread::sleep(Duration::from_secs(3));
    old.write_all(b"b").unwrap();
    backend.wait_for(0, b"ab");
    let _new = session(&gate, "a", 2, b"new");
    backend.wait_for(1, b"new");
    assert!(gate.wait().success());
}

#[test]
fn the_wait_leaves_time_for_the_doubt_of_a_session_that_is_cut() {
    let backend = Backend::start(Manners::default());
    let setup = tcp(BY_TLV).upstream("after_close: in_doubt");
    let mut gate = setup
        .settle_after("3s")
        .top("shutdown_timeout: 9s")
        .start(backend.port);
    let _holder = session(&gate, "a", 1, b"a");
    backend.wait_for(0, b"a");
    gate.begin_patient_stop();
    assert!(gate.wait().success());
}
