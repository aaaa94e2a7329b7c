//! A late write of an old holder races with a new holder's write, with Apache's mod_dav as the store.
//!
//! There are two kinds of late writes: a slow upload, and a request that still waits in Apache's socket
//! buffer when the gate is killed. Neither may replace the new holder's file. `FENCEGATE_LONG=1` runs fifty
//! trials of each. `FENCEGATE_SKIP_DAV=1` skips these tests on machines without Apache.

use std::time::{Duration, Instant};

use crate::harness::backends::{Apache, Nginx};
use crate::harness::gate::{self, Conn, Setup, ask, head};

/// `None` if `FENCEGATE_SKIP_DAV` is set.
fn apache() -> Option<Apache> {
    if std::env::var_os("FENCEGATE_SKIP_DAV").is_some_and(|value| value == "1") {
        crate::harness::skip("FENCEGATE_SKIP_DAV is 1");
        return None;
    }
    Some(Apache::start())
}

fn trials() -> u64 {
    if gate::is_long_run() { 50 } else { 5 }
}

fn body(owner: u8, len: usize) -> Vec<u8> {
    vec![owner; len]
}

#[track_caller]
fn assert_written(reply: &gate::Reply) {
    assert!(matches!(reply.status, 201 | 204), "{reply:?}");
}

#[test]
fn a_slow_upload_of_an_old_holder_never_replaces_the_new_holders_file() {
    let Some(apache) = apache() else { return };
    let gate = Setup::default().settle_after("60s").start(apache.port);
    for trial in 0..trials() {
        let target = format!("/orders/{trial}");
        let (old, new) = (2 * trial + 1, 2 * trial + 2);
        let mut upload = Conn::open(gate.port);
        upload
            .send(head("PUT", &target, Some(old), Some(200_000), &[]))
            .send(body(b'1', 150_000));
        apache.wait_for_upload();
        assert_written(&gate.send(ask("PUT", &target).token(new).body(body(b'2', 1000))));
        upload.reply().assert_status(412, "stale-token");
        let _closed_by_now = upload.try_send(body(b'1', 50_000));
        assert_eq!(apache.owner(&target), Some(b'2'), "trial {trial}");
    }
    for trial in 0..trials() {
        assert_eq!(
            apache.owner(&format!("/orders/{trial}")),
            Some(b'2'),
            "trial {trial}, after all trials"
        );
    }
    eprintln!(
        "{} slow uploads of old holders, and none replaced a newer file",
        trials()
    );
}

#[test]
fn a_write_that_the_backend_had_not_read_when_the_gate_was_killed_never_comes_last() {
    let Some(apache) = apache() else { return };
    let mut gate = Setup::default().settle_after("3s").start(apache.port);
    let mut applied = 0;
    for trial in 0..trials() {
        let target = format!("/orders/{trial}");
        let (old, new) = (2 * trial + 1, 2 * trial + 2);
        assert_written(&gate.send(ask("PUT", &target).token(old).body("0")));
        apache.stop();
        let late = ask("PUT", &target)
            .token(old)
            .body(body(b'1', 2000))
            .spawn(gate.port);
        apache.wait_for_unread(2000);
        gate.kill();
        assert!(late.join().unwrap().is_err());
        gate.start();
        let next = ask("PUT", &target)
            .token(new)
            .body(body(b'2', 1000))
            .spawn(gate.port);
        // Apache continues within `settle_after` after the gate's end: the gate assumes that (A4).
        gate::sleep_until(Instant::now() + Duration::from_millis(200));
        apache.signal(libc::SIGCONT);
        while !next.is_finished() {
            if apache.owner(&target) == Some(b'1') {
                applied += 1;
                break;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_written(&next.join().unwrap().unwrap());
        assert_eq!(apache.owner(&target), Some(b'2'), "trial {trial}");
    }
    for trial in 0..trials() {
        assert_eq!(
            apache.owner(&format!("/orders/{trial}")),
            Some(b'2'),
            "trial {trial}, after all trials"
        );
    }
    eprintln!(
        "{} kills: {applied} old writes took effect afterwards, and none replaced a newer file",
        trials()
    );
}

/// The gate can't reset such an upload, and ends it in order.
#[test]
fn half_a_document_is_not_stored_and_leaves_no_doubt() {
    let (Some(apache), nginx) = (apache(), Nginx::with("create_full_put_path on;")) else {
        return;
    };
    let chunked = [("Transfer-Encoding", "chunked")];
    for port in [apache.port, nginx.port] {
        for (length, fields, half) in [(Some(9), &[][..], "[1, "), (None, &chunked, "4\r\n[1, \r\n")] {
            let gate = Setup::default().settle_after("60s").start(port);
            assert_written(&gate.send(ask("PUT", "/orders/1").token(33).body("[]")));
            let mut upload = Conn::open(gate.port);
            upload.send(head("PUT", "/orders/1", Some(33), length, fields) + half);
            gate::wait_until("the upload", || gate::fences(&gate)[0]["in_flight"] == 1);
            assert_eq!(
                gate.send(ask("GET", "/orders/1").token(34)).assert_ok().body,
                b"[]"
            );
            upload.reply().assert_status(412, "stale-token");
        }
    }
}
