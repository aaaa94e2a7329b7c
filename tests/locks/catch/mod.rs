//! `hold --catch`: a job keeps its addresses, and each of its connections to them goes through the gate, or fails.

mod ftp;
mod programs;
mod protocols;
mod systemd;

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use super::via::{assert_ends, run};
use crate::harness::gate::sessions::{Backend, FIXED, Manners, cluster, open, tcp};
use crate::harness::gate::{Gate, program, rule_with, wait_until};
use crate::harness::ports::free_port;
use crate::harness::processes::{is_stopped, send_signal};
use crate::harness::programs::with_clients;
use crate::harness::released::older_program;

/// `hold` with a shell script as its job, in which `job WAY PORT` runs `job.py`.
fn hold(token: u64, catch: &str, script: &str) -> Command {
    under(&format!("exec:echo {token}"), "10m", catch, script)
}

fn under(lock: &str, ttl: &str, catch: &str, script: &str) -> Command {
    let mut command = Command::new(program());
    command
        .args([
            "hold", "--ttl", ttl, "--lock", lock, "--catch", catch, "--", "sh", "-ec",
        ])
        .arg(with_clients(&format!(
            "job() {{ timeout 60 python3 -c \"$JOB\" \"$@\"; }}; {script}"
        )))
        .env_clear()
        .envs([("PATH", "/usr/bin:/bin"), ("JOB", include_str!("job.py"))]);
    command
}

/// Runs it as a restricted pod would: without capabilities, and with a seccomp profile that lacks this call.
fn without(call: libc::c_long, command: &mut Command) -> &mut Command {
    let filter = [
        (libc::BPF_LD | libc::BPF_ABS, 0, 0),
        (libc::BPF_JMP | libc::BPF_JEQ, 1, call as u32),
        (libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
        (libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let mut filter = filter.map(|(code, jf, k)| libc::sock_filter {
        code: code as u16,
        jt: 0,
        jf,
        k,
    });
    // SAFETY: the function makes only system calls.
    unsafe {
        command.pre_exec(move || {
            for capability in 0..64 {
                libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0);
            }
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
            let program = libc::sock_fprog {
                len: 4,
                filter: filter.as_mut_ptr(),
            };
            match libc::prctl(
                libc::PR_SET_SECCOMP,
                libc::SECCOMP_MODE_FILTER,
                &raw const program,
            ) {
                0 => Ok(()),
                _ => Err(std::io::Error::last_os_error()),
            }
        })
    }
}

fn echo() -> Backend {
    Backend::start(Manners {
        echoes: true,
        ..Manners::default()
    })
}

/// A gate for the nodes with these ports, and the value of `--catch` for them.
fn gate_for(ports: &[u16]) -> (Gate, String) {
    let nodes: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let gate = cluster(&nodes.join(", ")).start(0);
    let catch = format!("{}=tcp://127.0.0.1:{}/cluster", nodes.join(","), gate.port);
    (gate, catch)
}

fn sessions(gate: &Gate) -> usize {
    (gate.decided("fixed", "raised") + gate.decided("fixed", "admitted")) as usize
}

fn every_way_is_caught(prepare: fn(&mut Command) -> &mut Command) {
    let node = echo();
    let (gate, catch) = gate_for(&[node.port]);
    let ways = "plain spellings threads with_asyncio prepared peer_again unseen_ways_are_closed others_are_unchanged without_waiting";
    let script = format!("for way in {ways}; do job $way {}; done", node.port);
    assert_eq!(run(prepare(&mut hold(2, &catch, &script))), (0, String::new()));
    node.wait_for(49, b"without_waiting");
    assert_eq!(sessions(&gate), 50);
    let script = format!("job without_waiting {} || true", node.port);
    assert_ends(run(prepare(&mut hold(1, &catch, &script))), 76, "stale-token");
    assert_eq!(node.came().len(), 50);

    // A `connect` waits for a silent gate, but not for ever.
    gate.freeze_while_idle();
    let script = format!(
        "job asks_again {} | (read line; kill -CONT {}; echo $line)",
        node.port,
        gate.pid()
    );
    assert_ends(run(prepare(&mut hold(2, &catch, &script))), 0, "connected");
    node.wait_for(50, b"asks_again");
}

#[test]
fn every_way_to_connect_reaches_the_gate_or_fails() {
    every_way_is_caught(|command| command);
}

#[test]
fn every_way_to_connect_reaches_the_gate_or_fails_in_a_restricted_pod() {
    every_way_is_caught(|command| without(libc::SYS_pidfd_getfd, command));
}

#[test]
fn a_name_a_network_and_a_star_catch_the_node() {
    let node = echo();
    let (gate, _) = gate_for(&[node.port]);
    for (at, hosts) in ["LocalHost", "127.0.0.0/8", "*", "[::ffff:127.0.0.1]"]
        .iter()
        .enumerate()
    {
        let catch = format!("{hosts}:{}=tcp://127.0.0.1:{}/r", node.port, gate.port);
        assert_eq!(
            run(&mut hold(1, &catch, &format!("job plain {}", node.port))),
            (0, String::new())
        );
        assert_eq!(sessions(&gate), at + 1);
    }
}

#[test]
fn a_range_of_ports_catches_the_node_but_no_local_port() {
    let node = echo();
    let (gate, _) = gate_for(&[node.port]);
    let url = format!("tcp://127.0.0.1:{}/cluster", gate.port);
    let script = format!("job plain {}; port=${{V##*:}}; job plain ${{port%/*}}", node.port);
    let other = tcp(FIXED).start(node.port);
    let via = format!("V=tcp://127.0.0.1:{}/cluster", other.port);
    let plain = hold(1, &format!("127.0.0.1:1-65535={url}"), &script);
    let mut command = Command::new(program());
    command
        .args(["hold", "--via", &via])
        .args(plain.get_args().skip(1));
    assert_ends(run(command.env("JOB", include_str!("job.py"))), 0, "");
    assert_eq!((sessions(&gate), node.came().len() >= 2), (1, true));
}

#[test]
fn a_failed_node_is_left_to_the_client_but_a_newer_holder_fails_the_job() {
    let (node, down) = (echo(), free_port());
    let resetting = Backend::start(Manners {
        resets: true,
        ..Manners::default()
    });
    let (gate, catch) = gate_for(&[node.port, resetting.port, down]);
    let old = std::thread::scope(|scope| {
        let mut old = hold(1, &catch, &format!("job until_reset {}", node.port));
        let old = scope.spawn(move || run(&mut old));
        node.wait_for(0, b"until_reset");
        gate.raise("cluster", 2);
        old.join().unwrap()
    });
    assert_ends(old, 76, "stale-token");
    let to_down = format!("job fails_at_connect {down}");
    assert_ends(run(&mut hold(2, &catch, &to_down)), 76, "upstream-unreachable");
    let script = format!("job until_reset {}; {to_down}", resetting.port);
    assert_ends(run(&mut hold(2, &catch, &script)), 0, "was reset");
}

#[test]
fn a_gate_that_is_silent_or_dies_fails_a_job_that_hides_it() {
    let node = echo();
    let (mut gate, catch) = gate_for(&[node.port]);
    gate.freeze_while_idle();
    let impatient = format!("! curl -s -m 1 127.0.0.1:{}", node.port);
    assert_ends(run(&mut hold(1, &catch, &impatient)), 76, "has not answered");
    gate.signal(libc::SIGCONT);
    let ended = std::thread::scope(|scope| {
        let job = scope.spawn(|| run(&mut hold(1, &catch, &format!("job until_reset {}", node.port))));
        node.wait(|came| came.iter().any(|one| one.bytes == b"until_reset"));
        gate.kill();
        job.join().unwrap()
    });
    assert_ends(ended, 76, "can't be reached");
}

#[test]
fn a_connection_waits_while_hold_is_paused_and_fails_after_its_end() {
    let node = echo();
    let (_gate, catch) = gate_for(&[node.port]);
    // Only a daemon outlives a killed `hold`.
    let daemon = format!(
        "echo ready; while read line; do timeout 60 python3 -c \"$JOB\" plain {} && echo done || echo failed; done",
        node.port
    );
    let script = format!("setsid -f sh -c '{daemon}'; exec sleep 300");
    let mut command = hold(1, &catch, &script);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let (mut orders, id) = (child.stdin.take().unwrap(), child.id() as i32);
    let mut lines = BufReader::new(child.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    lines.next();
    send_signal(id, libc::SIGSTOP);
    wait_until("the pause", || is_stopped(id));
    writeln!(orders).unwrap();
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert!(node.came().is_empty());
    send_signal(id, libc::SIGCONT);
    assert_eq!(lines.next().unwrap(), "done");
    child.kill().unwrap();
    child.wait().unwrap();
    writeln!(orders).unwrap();
    assert_eq!(lines.next().unwrap(), "failed");
    assert_eq!(node.came().len(), 1);
}

#[test]
fn after_a_lost_lock_only_other_connections_work() {
    let (node, other, folder) = (echo(), echo(), tempfile::tempdir().unwrap());
    let (_gate, catch) = gate_for(&[node.port]);
    let connect = |port: u16| format!("bash -c ': >/dev/tcp/127.0.0.1/{port}'");
    let script = format!(
        "clean() {{ {} || {} && echo cleaned; }}; trap clean TERM; sleep 60 & touch silent; wait",
        connect(node.port),
        connect(other.port)
    );
    let mut command = under("exec:test -e silent && exit 75; echo 1", "12s", &catch, &script);
    assert_ends(run(command.current_dir(&folder)), 76, "cleaned");
    other.wait(|came| came.len() == 1);
    assert!(node.came().is_empty());
}

#[test]
fn near_misses_are_told() {
    let node = echo();
    let catch = format!("127.0.0.2:{}=tcp://127.0.0.1:{}/r", node.port, free_port());
    let mut command = hold(1, &catch, &format!("job plain {}", node.port));
    let ended = run(command.env("HTTPS_PROXY", format!("http://127.0.0.1:{}", free_port())));
    let missed = format!("connects to 127.0.0.1:{}", node.port);
    for text in [&missed, "$HTTPS_PROXY names a proxy", "has caught no connection"] {
        assert_ends(ended.clone(), 0, text);
    }
    assert!(
        !run(command.env("no_proxy", "a, 127.0.0.2"))
            .1
            .contains("names a proxy")
    );
}

#[test]
fn no_byte_of_the_job_goes_to_a_server_that_does_not_answer_as_a_gate() {
    let (node, server) = (echo(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let catch = format!("*:{}=tcp://{}/r", node.port, server.local_addr().unwrap());
    let came = std::thread::spawn(move || {
        let (mut session, mut came) = (server.accept().unwrap().0, Vec::new());
        session.write_all(b"-ERR").unwrap();
        let _reset = session.read_to_end(&mut came);
        came
    });
    let script = format!("job plain {} || true", node.port);
    assert_ends(
        run(&mut hold(1, &catch, &script)),
        76,
        "has not answered as a gate does",
    );
    assert!(!came.join().unwrap().ends_with(b"plain") && node.came().is_empty());
}

#[test]
fn hold_fails_before_the_job_where_it_cannot_catch() {
    let catch = format!("*:{}=tcp://127.0.0.1:{}/r", free_port(), free_port());
    for call in [libc::SYS_seccomp, libc::SYS_process_vm_readv] {
        assert_ends(
            run(without(call, &mut hold(1, &catch, "echo hunter2"))),
            125,
            "Use --via",
        );
    }
    let inner = format!(
        "{} hold --lock 'exec:echo 1' --catch '{catch}' -- echo hunter2",
        program().display()
    );
    assert_ends(run(&mut hold(1, &catch, &inner)), 125, "an outer hold");
    for (catch, text) in [
        ("redis://:hunter2@gate", "ADDRESS"),
        ("localhost=tcp://gate:1/r", "HOST:PORT"),
        ("*:1=gate:1", "tcp://"),
        ("localhost:1=tcp://gate:1", "lacks the resource"),
        ("*:1=redis://:hunter2@gate", "tcp://"),
        ("localhost:1-2=redis://gate", "many servers"),
        ("localhost:2-1=tcp://gate:1/r", "range"),
        ("10.0.0.0/8:1=http://gate", "tcp://"),
    ] {
        assert_ends(run(&mut hold(1, catch, "echo hunter2")), 125, text);
    }
}

#[test]
fn a_claim_waits_for_older_sessions_before_the_job_starts() {
    let node = Backend::start(Manners {
        clings: true,
        ..Manners::default()
    });
    let impatient = tcp(&rule_with(FIXED, "drain_timeout: 200ms"));
    let gate = impatient.settle_after("10m").start(node.port);
    let claim = |token: u64, gate: &Gate| {
        let url = format!("tcp://127.0.0.1:{}/cluster", gate.port);
        crate::locks::hold::hold(
            &format!("exec:echo {token}"),
            &["--claim", &url],
            "echo began >&2",
        )
    };
    let _old = open(&gate, b"FENCE - 1\nold");
    node.wait_for(0, b"old");
    let mut new = claim(2, &gate).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(new.stderr.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert!(said.next().unwrap().contains("tcp://"));
    node.release();
    assert_eq!(said.next().unwrap(), "began");
    assert!(new.wait().unwrap().success());
    assert_ends(run(&mut claim(1, &gate)), 76, "stale-token");
    let observing = tcp(&rule_with(FIXED, "mode: observe")).start(node.port);
    assert_ends(run(&mut claim(1, &observing)), 0, "only observes");
    assert_eq!(
        run(&mut claim(1, &gate_for(&[node.port]).0)),
        (0, "began\n".into())
    );
    assert_eq!(node.came().len(), 1);
}

#[test]
fn the_gate_of_the_last_release_takes_a_caught_session() {
    let Some(older) = older_program() else {
        return;
    };
    let node = echo();
    let mut gate = tcp(FIXED).start(node.port);
    gate.stop();
    gate.setup.program = older;
    gate.start();
    let catch = format!("127.0.0.1:{}=tcp://127.0.0.1:{}/r", node.port, gate.port);
    let script = format!("job plain {} || true", node.port);
    assert_eq!(run(&mut hold(2, &catch, &script)), (0, String::new()));
    node.wait_for(0, b"plain");
    assert_ends(run(&mut hold(1, &catch, &script)), 76, "stale-token");
    assert_eq!(node.came().len(), 1);
}
