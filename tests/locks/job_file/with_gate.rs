//! The defaults of a file that has a gate, `may_skip`, and `verify -f`.

use super::{Folder, LOCK, assert_ends, assert_prints};
use crate::harness::gate::{Setup, program, start_with};
use crate::harness::programs::installed;
use crate::harness::redis::{self, Server};
use crate::locks::hold::run;

/// The line of a job that writes to `$A`.
fn write() -> String {
    let curl = installed("/usr/bin/curl");
    format!("command: [sh, -c, '{curl} -sf -o /dev/null -X PUT -d a $A/orders/1']")
}

#[test]
fn via_has_several_spellings_and_a_flag_replaces_only_its_own_entry() {
    let (_stub, gate) = start_with(Setup::default());
    let (url, write) = (format!("http://127.0.0.1:{}", gate.port), write());
    for (via, flags) in [
        (format!("{{ A: '{url}' }}"), String::new()),
        (format!("A={url}"), String::new()),
        (format!("\n- A={url}\n- B: {url}"), "--may-skip B".into()),
        ("A=http://127.0.0.1:1".into(), format!("--via A={url}")),
        (format!("A={url}"), format!("--via B={url} --may-skip B")),
    ] {
        assert_prints(
            Folder::with(format!("{LOCK}via: {via}\n{write}")).hold(&flags),
            "",
        );
    }
}

#[test]
fn an_unused_store_fails_the_run_unless_the_file_says_otherwise() {
    let (_stub, gate) = start_with(Setup::default());
    let (url, write) = (format!("http://127.0.0.1:{}", gate.port), write());
    let hold = |lines: &str, flags: &str| {
        Folder::with(format!(
            "{LOCK}via: {{ A: '{url}', B: '{url}' }}\n{write}\n{lines}"
        ))
        .hold(flags)
    };
    assert_ends(hold("", ""), 76, "has sent nothing to $B");
    assert_ends(
        hold("strict: false", ""),
        0,
        "warning: the command has sent nothing to $B",
    );
    assert_ends(hold("strict: false", "--strict"), 76, "has sent nothing to $B");
    assert_prints(hold("may_skip: B", "--exact"), "");
    assert_prints(hold("may_skip: [A, B]", "-- true"), "");
    assert_ends(hold("may_skip: B", "-- true"), 76, "has sent nothing to $A");
    let caught = format!("catch: {{ '127.0.0.1:1': '{url}' }}\ndirect: none\n");
    assert_ends(hold(&caught, "--may-skip B"), 76, "has caught no connection");
    assert_prints(hold(&format!("{caught}may_skip: [B, '127.0.0.1:1']"), ""), "");
}

#[test]
fn verify_reads_the_job_s_file_and_never_skips() {
    let locks = Server::with(&["appendonly yes", "appendfsync always"]);
    let rule = " [{ name: all, match: { keys: '*' }, resource: all, token: { connection: true } }]\n";
    let (store, gate) = redis::start_with(redis::setup(rule));
    let folder = Folder::with(format!(
        "lock: redis://127.0.0.1:{}/a\nvia: A=redis://127.0.0.1:{}\nif_busy: skip\nat_least: 1h\nat_most: 1h\n\
         signals: command\nmay_skip: A\ncommand: ['${{UNSET}}']",
        locks.port, gate.port
    ));
    let verify = "verify -f job.yaml --yes";
    assert_ends(
        run(folder.command(verify)),
        0,
        "verified: the gate refuses a late write",
    );
    let open_store = format!("{verify} --store redis://127.0.0.1:{}", store.port);
    assert_ends(
        run(folder.command(&open_store)),
        1,
        "not verified: 1 check failed",
    );
    let busy = format!("--at-least 1ms -- {} {verify} --wait 1ms", program().display());
    assert_ends(folder.hold(&busy), 75, "has the lock");
}
