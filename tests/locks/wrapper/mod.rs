//! `hold` as a wrapper: scripts give the same results as without it, or as under flock. `rows.py` has the table.
//! The tests in this file are about what only `hold` does.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::hold::{SHORT_TTL, hold, run, signal, text_of};
use crate::harness::backends::{self, installed};
use crate::harness::gate::{Setup, program, start_with, wait_until};
use crate::harness::pages;
use crate::harness::processes::{is_alive, is_stopped, send_signal};
use crate::harness::programs::python;
use crate::harness::redis::Server;
use crate::harness::skips::{skip, skip_without_namespaces};

#[test]
fn scripts_end_as_they_do_bare_or_under_flock_unless_the_manual_says_why_not() {
    installed("/usr/bin/flock");
    installed("/usr/bin/psql");
    let mut table = Command::new(python());
    table
        .arg("-B")
        .arg(pages::at("tests/locks/wrapper/table.py"))
        .env("FENCEGATE_BIN", program());
    backends::run(&mut table).assert_success();
}

/// The same `hold`, but it inherits a child. That child's id is in the file `tunnel`.
fn after_tunnel(hold: &Command, folder: &Path) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", "sleep 300 >&- 2>&- & echo $! > tunnel; exec \"$@\"", "sh"])
        .arg(hold.get_program())
        .args(hold.get_args())
        .current_dir(folder)
        .stdin(Stdio::null());
    shell
}

#[track_caller]
fn assert_tunnel_runs(folder: &Path) {
    let tunnel = text_of(&folder.join("tunnel"));
    assert!(is_alive(&tunnel));
    send_signal(tunnel.parse().unwrap(), libc::SIGKILL);
}

fn nightly(server: &Server) -> String {
    format!("redis://127.0.0.1:{}/nightly", server.port)
}

#[test]
fn a_lost_lock_ends_the_jobs_daemon_and_spares_an_inherited_child() {
    let (server, folder) = (Server::start(), tempfile::tempdir().unwrap());
    let script = "(setsid sh -c 'echo $$ > daemon; exec sleep 300' &); exec sleep 300";
    let job = hold(&nightly(&server), &["--ttl", SHORT_TTL], script);
    let mut held = after_tunnel(&job, folder.path()).spawn().unwrap();
    let daemon = text_of(&folder.path().join("daemon"));
    server.client().ask("DEL nightly");
    assert_eq!(held.wait().unwrap().code(), Some(76));
    assert!(!is_alive(&daemon));
    assert_tunnel_runs(folder.path());
}

#[test]
fn after_an_inherited_child_the_job_uses_its_ports_and_frees_its_lock() {
    let (server, (stub, gate)) = (Server::start(), start_with(Setup::default()));
    let via = format!("--via=V=http://127.0.0.1:{}", gate.port);
    let catch = format!("--catch=127.0.0.1:{}=http://127.0.0.1:{}", stub.port, gate.port);
    for (way, url) in [(via, "$V".into()), (catch, format!("127.0.0.1:{}", stub.port))] {
        let folder = tempfile::tempdir().unwrap();
        let script = format!("curl -sf -o /dev/null -d x {url}/orders/1");
        let job = hold(
            &nightly(&server),
            &["--try", "--strict", "--exact", &way],
            &script,
        );
        assert_eq!(run(after_tunnel(&job, folder.path())), (0, String::new()));
        assert_tunnel_runs(folder.path());
    }
    assert_eq!(stub.tokens().len(), 2);
}

#[test]
fn after_an_inherited_child_the_command_can_still_signal_or_kill_its_parent() {
    for (name, code) in [("TERM", 128 + 15), ("KILL", 128 + 9)] {
        let folder = tempfile::tempdir().unwrap();
        let script = format!("sleep 300 & echo $! > worker; kill -{name} $PPID; wait");
        let job = hold("exec:echo 7", &[], &script);
        assert_eq!(run(after_tunnel(&job, folder.path())).0, code);
        let worker = text_of(&folder.path().join("worker"));
        wait_until("the end of the worker", || !is_alive(&worker));
        assert_tunnel_runs(folder.path());
    }
}

#[test]
fn after_an_inherited_child_the_lock_is_kept_while_a_chain_of_processes_goes_on() {
    let folder = tempfile::tempdir().unwrap();
    let chain = "import os\nfor _ in range(1000): os.fork() and os._exit(0)\nopen(\"last\", \"w\")";
    let job = hold("exec:echo 7", &[], &format!("exec python3 -c '{chain}'"));
    assert!(after_tunnel(&job, folder.path()).status().unwrap().success());
    assert!(folder.path().join("last").exists());
    assert_tunnel_runs(folder.path());
}

#[test]
fn an_ignored_signal_does_not_end_the_wait_for_the_lock() {
    let server = Server::start();
    server.client().ask("SET nightly other");
    let mut waiting = Command::new("/usr/bin/env")
        .arg("--ignore-signal=INT")
        .arg(program())
        .args(["hold", "--no-via", "--lock", &nightly(&server)])
        .args(["--", "sh", "-c", "exit 4"])
        .spawn()
        .unwrap();
    wait_until("the first try", || {
        server.client().ask("INFO commandstats").contains("cmdstat_eval")
    });
    signal(&waiting, libc::SIGINT);
    signal(&waiting, libc::SIGWINCH);
    server.client().ask("DEL nightly");
    assert_eq!(waiting.wait().unwrap().code(), Some(4));
}

#[test]
fn a_process_that_outlives_a_signal_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let script = "(trap '' TERM; exec sh -c 'echo $$ > began; exec sleep 300') & wait";
    let mut command = hold("exec:echo 7", &[], script);
    let mut held = command
        .current_dir(folder.path())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let worker = text_of(&folder.path().join("began"));
    signal(&held, libc::SIGTERM);
    let said = BufReader::new(held.stderr.take().unwrap()).lines().next();
    send_signal(worker.parse().unwrap(), libc::SIGKILL);
    assert_eq!(held.wait().unwrap().code(), Some(128 + 15));
    let said = said.unwrap().unwrap();
    assert!(
        said.ends_with(&format!("process {worker} running: the lock is kept")),
        "{said}"
    );
}

/// The job's shell stands for sudo: `hold` may signal it, but not its child.
#[test]
fn a_lost_lock_ends_another_users_process_through_its_parent_or_names_it() {
    const AS_OTHER: &str = "setpriv --reuid=4001";
    if !Command::new("/bin/true")
        .uid(4001)
        .status()
        .is_ok_and(|ended| ended.success())
    {
        return skip("only root can start a process as another user");
    }
    for trap in [format!("{AS_OTHER} kill $!"), String::new()] {
        let (server, folder) = (Server::start(), tempfile::tempdir().unwrap());
        let script = format!("trap '{trap}' TERM; {AS_OTHER} sh -c 'echo $$; exec sleep 300' > began & wait");
        let job = hold(&nightly(&server), &["--ttl", SHORT_TTL], &script);
        let mut held = Command::new(installed("/usr/bin/setpriv"))
            .args(["--bounding-set=-kill".as_ref(), job.get_program()])
            .args(job.get_args())
            .current_dir(folder.path())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let foreign = text_of(&folder.path().join("began"));
        server.client().ask("DEL nightly");
        let mut said = BufReader::new(held.stderr.take().unwrap()).lines();
        let is_named = said.any(|line| {
            line.unwrap()
                .contains(&format!("process {foreign} of the job outlives KILL"))
        });
        if is_named {
            send_signal(foreign.parse().unwrap(), libc::SIGKILL);
        }
        assert_eq!(
            (held.wait().unwrap().code(), is_named),
            (Some(76), trap.is_empty())
        );
    }
}

#[test]
fn without_a_proc_of_its_own_hold_refuses_and_does_not_hang() {
    let in_namespace = |job: &Command| {
        let mut unshare = Command::new("unshare");
        unshare
            .args(["-rpf", "--kill-child"])
            .arg(job.get_program())
            .args(job.get_args());
        run(unshare)
    };
    if in_namespace(&Command::new("true")).0 != 0 {
        return skip_without_namespaces("unshare -rpf");
    }
    let (code, printed) = in_namespace(&hold("exec:echo 7", &[], "true"));
    assert!(
        code == 125 && printed.contains("--mount-proc"),
        "{code}: {printed}"
    );
}

// ---- `--signals command`

fn start_service(lock: &str, folder: &Path, script: &str) -> (Child, String) {
    let mut command = hold(lock, &["--signals", "command", "--ttl", SHORT_TTL], script);
    let held = command.current_dir(folder).spawn().unwrap();
    (held, text_of(&folder.join("began")))
}

#[test]
fn a_worker_in_its_own_session_gets_the_term_when_its_command_has_ended() {
    let folder = tempfile::tempdir().unwrap();
    let worker = r#"trap "cat order > seen; exit" TERM; echo > began; sleep 300 & wait"#;
    let script = format!("trap 'sleep 0.5; echo ended > order; exit 3' TERM; setsid sh -c '{worker}' & wait");
    let (mut held, _) = start_service("exec:echo 7", folder.path(), &script);
    signal(&held, libc::SIGTERM);
    assert_eq!(held.wait().unwrap().code(), Some(3));
    let seen = std::fs::read_to_string(folder.path().join("seen"));
    assert_eq!(seen.unwrap(), "ended\n");
}

#[test]
fn a_lost_lock_ends_all_processes_of_a_service() {
    let (server, folder) = (Server::start(), tempfile::tempdir().unwrap());
    let script = "trap '' TERM; sleep 300 & echo $! > began; wait";
    let (mut held, worker) = start_service(&nightly(&server), folder.path(), script);
    server.client().ask("DEL nightly");
    assert_eq!(held.wait().unwrap().code(), Some(76));
    assert!(!is_alive(&worker));
}

#[test]
fn a_service_that_takes_ttin_as_an_order_is_not_stopped_by_it() {
    let folder = tempfile::tempdir().unwrap();
    let script = "trap 'echo more > order' TTIN; echo $$ > began; while :; do sleep 0.05; done";
    let (mut held, service) = start_service("exec:echo 7", folder.path(), script);
    signal(&held, libc::SIGTTIN);
    assert_eq!(text_of(&folder.path().join("order")), "more");
    assert!(!is_stopped(&service) && !is_stopped(held.id()));
    signal(&held, libc::SIGTERM);
    assert_eq!(held.wait().unwrap().code(), Some(128 + 15));
}
