//! `fencegate hold`: an unchanged command gets the number of its lock and writes through a gate with it. The
//! command ends before another client can hold the lock.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use crate::harness::backends::{free_port, installed};
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Setup, ask, program, start_with, wait_until};
use crate::harness::processes::{is_alive, send_signal};
use crate::harness::programs::with_clients;
use crate::harness::redis::{self, Client, RULES, Server};

/// The ttl for tests that wait until a lease runs out or is renewed. With a shorter one, a busy machine can delay a
/// renewal so much that `hold` loses the lock.
pub const SHORT_TTL: &str = "9s";
pub const LONGER_THAN_SHORT_TTL: Duration = Duration::from_secs(10);

/// The command `hold` with this lock, these options and a shell script as its job.
pub fn hold(lock: &str, options: &[&str], script: &str) -> Command {
    // If `nohup`, `perf` or a script's background runs the tests, some signals are ignored, and each child would inherit that.
    let mut command = Command::new("/usr/bin/env");
    command
        .arg("--default-signal")
        .arg(program())
        .args(["hold", "--lock", lock])
        .args(options)
        .args(no_via(options))
        .args(["--", "sh", "-c", with_clients(script)])
        .stdin(Stdio::null());
    command
}

/// The flag for a test of the lock alone, which wants no warning about the missing gate.
pub fn no_via(options: &[&str]) -> Option<&'static str> {
    let has_way = options
        .iter()
        .any(|word| word.starts_with("--via") || word.starts_with("--catch"));
    (!has_way).then_some("--no-via")
}

fn nightly(etcd: &Etcd) -> String {
    etcd.endpoint(0).replace("http://", "etcd://") + "/nightly"
}

/// Runs the command to its end. `hold` can wait for a lock for ever, so it is killed after five minutes.
pub fn run(mut command: Command) -> (i32, String) {
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let child = command.stderr(Stdio::piped()).spawn().unwrap();
    let (pid, (sender, ended)) = (child.id().cast_signed(), std::sync::mpsc::channel());
    std::thread::spawn(move || sender.send(child.wait_with_output().unwrap()));
    let output: Output = ended.recv_timeout(Duration::from_secs(300)).unwrap_or_else(|_| {
        send_signal(pid, libc::SIGKILL);
        panic!("{command:?} doesn't end")
    });
    let printed = [output.stdout, output.stderr].concat();
    (
        output.status.code().expect("a signal killed the process"),
        String::from_utf8(printed).unwrap(),
    )
}

pub fn signal(child: &Child, signal: i32) {
    send_signal(child.id().cast_signed(), signal);
}

/// Waits until the file has a complete line, and returns its text.
pub fn text_of(path: &Path) -> String {
    wait_until("a line in the file", || {
        fs::read_to_string(path).is_ok_and(|text| text.ends_with('\n'))
    });
    fs::read_to_string(path).unwrap().trim().to_owned()
}

fn gate_url(gate: &Gate) -> String {
    format!("STORE=http://127.0.0.1:{}", gate.port)
}

// ---- numbers and exit codes

#[test]
fn each_holder_has_a_higher_number_and_the_codes_are_the_commands_own() {
    let etcd = Etcd::one();
    let lock = nightly(&etcd);
    let mut last = 0;
    for _ in 0..3 {
        let mut command = hold(&lock, &[], "echo $FENCING_TOKEN; exit 7");
        let (code, printed) = run({
            command.env("FENCING_TOKEN", "999999");
            command
        });
        let number: u64 = printed.trim().parse().unwrap_or_else(|_| panic!("{printed}"));
        assert!(
            code == 7 && number > last && number < 999_999,
            "{code}: {printed}"
        );
        last = number;
    }
    assert_eq!(run(hold(&lock, &[], "kill -TERM $$")).0, 128 + 15);
    for (options, code) in [
        (&["--ttl", "1s"][..], 125),
        (&["--ttl", "6s", "--grace", "5s"], 125),
        (&["--via", "A=ftp://x"], 125),
        (&["--via", "1=http://x"], 125),
        (&["--no-such"], 125),
    ] {
        let (ended, printed) = run(hold(&lock, options, "true"));
        assert_eq!(ended, code, "{options:?}: {printed}");
    }
    for (command, code) in [("/no/such", 127), ("/etc/passwd", 126)] {
        let mut process = Command::new(program());
        process.args(["hold", "--lock", &lock, "--", command]);
        assert_eq!(run(process).0, code);
    }
    let (code, printed) = run(hold("etcd://127.0.0.1:1/x", &["--try"], "true"));
    assert!(
        code == 125 && printed.contains("can't be taken"),
        "{code}: {printed}"
    );
    let (code, printed) = run(hold("etcd://me:s3cret@127.0.0.1:1/x", &["--try"], "true"));
    assert!(
        code == 125 && printed.contains("ETCDCTL_USER") && !printed.contains("s3cret"),
        "{code}: {printed}"
    );
}

#[test]
fn it_queues_with_etcdctl_and_gives_up_in_time() {
    let etcd = Etcd::one();
    let lock = nightly(&etcd);
    let folder = tempfile::tempdir().unwrap();
    let began = folder.path().join("began");
    let mut other = Command::new(installed("etcdctl"))
        .env("ETCDCTL_API", "3")
        .args([
            "--endpoints",
            &etcd.endpoint(0),
            "lock",
            "nightly",
            "--",
            "sh",
            "-c",
        ])
        .arg(format!(
            "echo 1 > {0}; while [ ! -e {0}.go ]; do sleep 0.1; done",
            began.display()
        ))
        .spawn()
        .unwrap();
    text_of(&began);
    assert_eq!(run(hold(&lock, &["--try"], "true")).0, 75);
    assert_eq!(run(hold(&lock, &["--wait", "2s"], "true")).0, 75);
    let waiting = hold(&lock, &[], "echo mine")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    wait_until("the second client in the queue", || {
        etcd.control().count("nightly/") == 2
    });
    fs::write(began.with_extension("go"), "").unwrap();
    assert!(other.wait().unwrap().success());
    assert_eq!(waiting.wait_with_output().unwrap().stdout, b"mine\n");
    assert_eq!(etcd.control().count("nightly/"), 0, "the lock must be released");
}

// ---- an unchanged job

#[test]
fn a_late_write_of_a_paused_job_is_refused_and_its_successors_stands() {
    let etcd = Etcd::one();
    let (stub, gate) = start_with(Setup::default().settle_after("2s"));
    let folder = tempfile::tempdir().unwrap();
    let (began, result) = (folder.path().join("began"), folder.path().join("result"));
    let (lock, via) = (nightly(&etcd), gate_url(&gate));
    let options = ["--via", &via];
    // The job and `hold` are stopped between the first and the second write, as if their machine was paused.
    let script = format!(
        "echo old | curl -sf -T - $STORE/orders/1; echo $$ > {0}; while [ ! -e {0}.go ]; do sleep 0.1; done; \
         echo late | curl -sf -T - $STORE/orders/1; echo $? > {1}; sleep 60",
        began.display(),
        result.display()
    );
    let short = [&options[..], &["--ttl", SHORT_TTL]].concat();
    let mut old = hold(&lock, &short, &script).spawn().unwrap();
    let job = text_of(&began);
    signal(&old, libc::SIGSTOP);
    signal_group(&job, libc::SIGSTOP);
    let (code, text) = run(hold(&lock, &options, "echo new | curl -sSf -T - $STORE/orders/1"));
    assert_eq!(code, 0, "{text}");
    fs::write(began.with_extension("go"), "").unwrap();
    // The job continues before `hold`, and still finds its port open.
    signal_group(&job, libc::SIGCONT);
    std::thread::sleep(Duration::from_millis(100));
    signal(&old, libc::SIGCONT);
    assert_eq!(old.wait().unwrap().code(), Some(76));
    assert_eq!(stub.content("/orders/1").as_deref(), Some("new\n"));
    assert!(!is_alive(&job));
    if let Ok(code) = fs::read_to_string(&result) {
        assert_ne!(code, "0\n", "the late write succeeded");
    }
}

/// Signals the process group whose first process has this id.
fn signal_group(first: &str, signal: i32) {
    send_signal(-first.parse::<i32>().unwrap(), signal);
}

#[test]
fn a_job_whose_lock_service_is_gone_has_ended_before_the_lease_could() {
    let etcd = Etcd::one();
    let folder = tempfile::tempdir().unwrap();
    let began = folder.path().join("began");
    let script = format!(
        "trap '' TERM; (trap '' TERM; sleep 60) & echo $$ $! > {}; while :; do sleep 0.1; done",
        began.display()
    );
    let mut held = hold(&nightly(&etcd), &["--ttl", SHORT_TTL, "--grace", "1s"], &script)
        .spawn()
        .unwrap();
    let pids = text_of(&began);
    etcd.stop(0);
    // The exact time is tested in the unit tests of the lease. Here the job only has to end long before its
    // own 60 seconds are over.
    let since = Instant::now();
    assert_eq!(held.wait().unwrap().code(), Some(76));
    assert!(since.elapsed() < Duration::from_secs(30), "{:?}", since.elapsed());
    for pid in pids.split(' ') {
        assert!(!is_alive(pid), "process {pid} of {pids} still runs");
    }
    etcd.resume(0);
}

#[test]
fn a_lost_lock_ends_the_job_also_where_nobody_reads_what_is_said() {
    let server = Server::start();
    let lock = format!("redis://127.0.0.1:{}/nightly", server.port);
    let folder = tempfile::tempdir().unwrap();
    let began = folder.path().join("began");
    let script = format!("exec 2>&-; echo $$ > {}; sleep 60 & wait", began.display());
    let mut held = hold(&lock, &["--ttl", SHORT_TTL], &script)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let job = text_of(&began);
    drop(held.stderr.take());
    server.client().ask("DEL nightly");
    assert_eq!(held.wait().unwrap().code(), Some(76));
    assert!(!is_alive(&job));
}

#[test]
fn the_lock_is_kept_until_all_that_the_command_left_has_ended() {
    let etcd = Etcd::one();
    let lock = nightly(&etcd);
    let folder = tempfile::tempdir().unwrap();
    let began = folder.path().join("began");
    let script = format!(
        "(echo 1 > {0}; while [ ! -e {0}.go ]; do sleep 0.1; done) & exit 4",
        began.display()
    );
    let mut held = hold(&lock, &[], &script).spawn().unwrap();
    text_of(&began);
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(run(hold(&lock, &["--try"], "true")).0, 75);
    fs::write(began.with_extension("go"), "").unwrap();
    assert_eq!(held.wait().unwrap().code(), Some(4));
    assert_eq!(run(hold(&lock, &["--try"], "true")).0, 0);
}

/// Each process of the chain starts the next one and exits. So a list of the processes is outdated at once.
#[test]
fn the_lock_is_kept_while_a_chain_of_processes_goes_on() {
    let folder = tempfile::tempdir().unwrap();
    let last = folder.path().join("last");
    let program = r#"
import os, sys
for _ in range(4000):
    if os.fork():
        os._exit(0)
open(sys.argv[1], "w").write("1\n")
"#;
    let script = format!("exec python3 -c '{program}' {}", last.display());
    for _ in 0..crate::harness::gate::dice::rounds(1, 5) {
        assert!(hold("exec:echo 7", &[], &script).status().unwrap().success());
        fs::remove_file(&last).expect("`hold` ended before the last process of the chain");
    }
}

/// `timeout` creates its own process group.
#[test]
fn what_the_command_starts_in_another_group_belongs_to_it() {
    let etcd = Etcd::one();
    let folder = tempfile::tempdir().unwrap();
    let began = folder.path().join("began");
    let script = format!(
        "timeout 60 sh -c 'echo $$ > {}; exec sleep 50'; true",
        began.display()
    );
    let held = hold(&nightly(&etcd), &[], &script).spawn().unwrap();
    let inner = text_of(&began);
    signal(&held, libc::SIGTERM);
    held.wait_with_output().unwrap();
    assert!(!is_alive(&inner), "SIGTERM must reach the other process group");

    fs::remove_file(&began).unwrap();
    let server = Server::start();
    let lock = format!("redis://127.0.0.1:{}/nightly", server.port);
    let script = format!(
        "setsid sh -c 'trap \"\" TERM; echo $$ > {}; while :; do sleep 0.1; done' & wait",
        began.display()
    );
    let mut held = hold(&lock, &["--ttl", SHORT_TTL], &script).spawn().unwrap();
    let daemon = text_of(&began);
    server.client().ask("DEL nightly");
    assert_eq!(held.wait().unwrap().code(), Some(76));
    assert!(!is_alive(&daemon), "a lost lock must end daemons, too");
}

#[test]
fn what_was_written_last_arrives_before_hold_ends() {
    let etcd = Etcd::one();
    let backend = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let via = format!("T=tcp://{}/a", backend.local_addr().unwrap());
    let reading = std::thread::spawn(move || {
        let mut stream = std::io::BufReader::new(backend.accept().unwrap().0);
        let mut line = String::new();
        std::io::BufRead::read_line(&mut stream, &mut line).unwrap();
        assert!(line.starts_with("FENCE a "), "{line:?}");
        let (mut count, mut buf) = (0, vec![0; 100_000]);
        loop {
            match std::io::Read::read(&mut stream, &mut buf).unwrap() {
                0 => return count,
                read => count += read,
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    });
    let script =
        "exec bash -c 'a=${T#tcp://}; a=${a%/*}; head -c 8000000 /dev/zero > /dev/tcp/${a%:*}/${a#*:}'";
    let (code, printed) = run(hold(&nightly(&etcd), &["--via", &via], script));
    assert_eq!(code, 0, "{printed}");
    assert_eq!(reading.join().unwrap(), 8_000_000);
}

#[test]
fn a_hangup_that_is_ignored_stays_ignored() {
    let etcd = Etcd::one();
    let folder = tempfile::tempdir().unwrap();
    let began = folder.path().join("began");
    let inner = format!(
        "echo $$ > {0}; while [ ! -e {0}.go ]; do sleep 0.1; done; exit 4",
        began.display()
    );
    let script = format!(
        "trap '' HUP; exec {} hold --lock {} -- sh -c '{inner}'",
        program().display(),
        nightly(&etcd)
    );
    let mut held = Command::new("sh").args(["-c", &script]).spawn().unwrap();
    text_of(&began);
    signal(&held, libc::SIGHUP);
    std::thread::sleep(Duration::from_millis(300));
    fs::write(began.with_extension("go"), "").unwrap();
    assert_eq!(held.wait().unwrap().code(), Some(4));
}

#[test]
fn a_command_with_a_terminal_reads_from_it() {
    let etcd = Etcd::one();
    for _ in 0..5 {
        let command = format!(
            "{} hold --lock {} -- head -1",
            program().display(),
            nightly(&etcd)
        );
        let typed =
            format!("(sleep 0.3; echo typed; sleep 0.3) | timeout 20 script -qec '{command}' /dev/null");
        let output = Command::new("sh").args(["-c", &typed]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

/// If it took the terminal, the shell would lose it and log out its user.
#[test]
fn in_the_background_it_leaves_the_terminal_alone() {
    let etcd = Etcd::one();
    let inner = format!(
        "set -m; {} hold --lock {} -- sleep 1 & sleep 0.5; read line; echo got \\$line",
        program().display(),
        nightly(&etcd)
    );
    let typed =
        format!("(sleep 1; echo typed; sleep 1) | timeout 20 script -qec 'bash -c \"{inner}\"' /dev/null");
    let output = Command::new("sh").args(["-c", &typed]).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(printed.contains("got typed"), "{printed}");
}

/// The leader of another process group may forward the signal to its group, as `timeout` does.
#[test]
fn a_signal_reaches_others_of_a_group_once_and_after_their_leader_has_ended() {
    let etcd = Etcd::one();
    let folder = tempfile::tempdir().unwrap();
    let began = folder.path().join("began");
    let program = r#"
import os, signal, sys, time
os.setpgid(0, 0)
leader, received = os.getpid(), []
signal.signal(signal.SIGTERM, lambda *_: received.append(os.getppid() == leader))
is_leader = os.fork() > 0
if not is_leader:
    open(sys.argv[1], "w").write("1\n")
while not received:
    time.sleep(0.02)
time.sleep(0.5)
if not is_leader:
    open(sys.argv[1] + ".received", "w").write(f"{received}\n")
"#;
    let script = format!("python3 -c '{program}' {}; true", began.display());
    let mut held = hold(&nightly(&etcd), &[], &script).spawn().unwrap();
    text_of(&began);
    signal(&held, libc::SIGTERM);
    held.wait().unwrap();
    assert_eq!(text_of(&began.with_extension("received")), "[False]");
}

#[test]
fn a_stopped_job_ends_when_it_is_told_to() {
    let etcd = Etcd::one();
    let folder = tempfile::tempdir().unwrap();
    let began = folder.path().join("began");
    let script = format!("echo $$ > {}; exec sleep 60", began.display());
    let mut held = hold(&nightly(&etcd), &[], &script).spawn().unwrap();
    signal_group(&text_of(&began), libc::SIGSTOP);
    signal(&held, libc::SIGTERM);
    assert_eq!(held.wait().unwrap().code(), Some(128 + 15));
}

#[test]
fn hundreds_of_clients_connect_at_once() {
    let (stub, gate) = start_with(Setup::default());
    let script = "seq 300 | xargs -P 300 -I{} curl -s -o /dev/null -w '%{http_code}\n' -d x $STORE/orders/{} | sort | uniq -c";
    // So many processes can keep a lock service from answering in time.
    let options = ["--ttl", "10m", "--via", &gate_url(&gate)];
    let (code, printed) = run(hold("exec:echo 7", &options, script));
    assert!(code == 0 && printed.contains("300 200"), "{printed}");
    drop(stub);
}

/// The daemon is not a part of the job, and the job has ended.
#[test]
fn a_daemon_with_an_open_connection_keeps_no_lock() {
    let etcd = Etcd::one();
    let (_stub, gate) = start_with(Setup::default());
    let daemon = r#"
import os, socket, sys, time, urllib.parse
url = urllib.parse.urlparse(os.environ["STORE"])
s = socket.create_connection((url.hostname, url.port))
s.sendall(b"PUT /orders/1 HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
print(s.recv(100)[:12].decode(), os.getpid(), flush=True)
os.close(1); os.close(2)
open(sys.argv[1], "w")
time.sleep(300)
"#;
    let folder = tempfile::tempdir().unwrap();
    let script = format!(
        "setsid python3 -c '{daemon}' {0} & while [ ! -e {0} ] && kill -0 $!; do sleep 0.1; done",
        folder.path().join("answered").display()
    );
    let (code, printed) = run(hold(&nightly(&etcd), &["--via", &gate_url(&gate)], &script));
    let words: Vec<&str> = printed.split_whitespace().collect();
    assert_eq!((code, &words[..2]), (0, &["HTTP/1.1", "200"][..]), "{printed}");
    assert!(is_alive(words[2]), "the daemon must keep its connection");
    send_signal(words[2].parse().unwrap(), libc::SIGKILL);
}

#[test]
fn no_password_is_shown_and_wrong_arguments_are_told() {
    let etcd = Etcd::one();
    let lock = nightly(&etcd);
    for options in [
        &["--claim", "http://u:hunter2@127.0.0.1:1/x"][..],
        &["--via", "http://u:hunter2@h:1"],
        &["--via", "A=tcp://u:hunter2@h:1"],
        &["--via", "A=http://u:hunter2@h:xx"],
        &["--wait", "redis://u:hunter2@h/x"],
        &["redis://u:hunter2@h/x"],
        &["redis://u:a/hunter2 b@h/x"],
        &["--via", "A", "jdbc:mysql://h/db?password=hunter2"],
        &["u:hunter2@tcp(h)/db"],
        &["--via", "A=http://h", "--via", "A=http://i"],
        &["--via", "FENCING_TOKEN=http://h"],
        &["--header", "Content-Length"],
        &["--parties", "3"],
        &["--ttl", "720h"],
    ] {
        let (code, printed) = run(hold(&lock, options, "true"));
        assert!(
            code == 125 && !printed.contains("hunter2"),
            "{options:?}: {code}: {printed}"
        );
    }
}

#[test]
fn signals_reach_the_command_and_its_end_is_known() {
    let etcd = Etcd::one();
    let folder = tempfile::tempdir().unwrap();
    for (number, name) in [
        (libc::SIGTERM, "TERM"),
        (libc::SIGINT, "INT"),
        (libc::SIGHUP, "HUP"),
    ] {
        let began = folder.path().join(name);
        let script = format!(
            "trap 'exit 9' {name}; echo $$ > {}; while :; do sleep 0.1; done",
            began.display()
        );
        let mut held = hold(&nightly(&etcd), &[], &script).spawn().unwrap();
        text_of(&began);
        signal(&held, number);
        assert_eq!(held.wait().unwrap().code(), Some(9), "{name}");
    }
    // When `hold` is killed, the first process of its job must end, too.
    let began = folder.path().join("killed");
    let script = format!("echo $$ > {}; exec sleep 60", began.display());
    let mut held = hold(&nightly(&etcd), &[], &script).spawn().unwrap();
    let job = text_of(&began);
    signal(&held, libc::SIGKILL);
    held.wait().unwrap();
    wait_until("the end of the job", || !is_alive(&job));
}

// ---- requests through the local ports

#[test]
fn a_request_goes_on_as_it_came_but_for_the_token_and_the_host() {
    let etcd = Etcd::one();
    let (stub, gate) = start_with(Setup::default());
    let via = gate_url(&gate);
    let script = r#"
        printf 'a%.0s' $(seq 200000) > "$FOLDER/large"
        curl -sf -H 'X-Own: 1' -H 'Fencing-Token: 1' -T "$FOLDER/large" "$STORE/orders/a%20b?x=%2F" &&
        curl -sf -H 'Transfer-Encoding: chunked' -T - "$STORE/orders/2" < "$FOLDER/large" &&
        curl -sf -H 'Authorization: AWS4-HMAC-SHA256 x' -d hello "$STORE/orders/3" &&
        echo "$FENCING_TOKEN"
    "#;
    let folder = tempfile::tempdir().unwrap();
    let mut command = hold(&nightly(&etcd), &["--via", &via], script);
    command.env("FOLDER", folder.path());
    let (code, printed) = run(command);
    assert_eq!(code, 0, "{printed}");
    let large = "a".repeat(200_000);
    assert_eq!(stub.content("/orders/2").as_deref(), Some(&*large));
    stub.look(|state| {
        let (first, signed) = (&state.arrived[0], &state.arrived[2]);
        assert_eq!(first.target, "/orders/a%20b?x=%2F");
        assert_eq!(first.field("x-own"), Some("1"));
        assert_eq!(first.field("fencing-token"), Some(printed.trim()));
        assert_eq!(first.field("host"), Some(&*format!("127.0.0.1:{}", gate.port)));
        assert_ne!(
            signed.field("host"),
            first.field("host"),
            "Host is signed, so it must not change"
        );
    });
}

#[test]
fn a_refused_client_reads_why_also_in_the_middle_of_an_upload() {
    let etcd = Etcd::one();
    let (_stub, gate) = start_with(Setup::default());
    gate.send(ask("PUT", "/orders/1").token(1_000_000).body("v"))
        .assert_ok();
    let via = gate_url(&gate);
    let script = "head -c 20000000 /dev/zero | curl -s -m 20 -T - $STORE/orders/1 -w ' %{http_code}'";
    let (_, printed) = run(hold(&nightly(&etcd), &["--via", &via], script));
    assert!(
        printed.contains("stale-token") && printed.contains(" 412"),
        "{printed}"
    );
    let gone = format!("STORE=http://127.0.0.1:{}", free_port());
    let script = "curl -s -m 20 $STORE/ -w ' %{http_code}'";
    let (_, printed) = run(hold(&nightly(&etcd), &["--via", &gone], script));
    assert!(
        printed.contains("can't be reached") && printed.contains(" 502"),
        "{printed}"
    );
}

#[test]
fn redis_gets_the_token_and_again_after_a_reset() {
    let etcd = Etcd::one();
    let server = Server::start();
    let gate = redis::setup(RULES).start(server.port);
    let via = format!("CACHE=redis://127.0.0.1:{}", gate.port);
    let script = r#"redis-cli -u "$CACHE" <<E
SET orders:1 a
RESET
SET orders:1 b
GET orders:1
E"#;
    let (code, printed) = run(hold(&nightly(&etcd), &["--via", &via], script));
    assert_eq!((code, &*printed), (0, "OK\nRESET\nOK\nb\n"));
    let mut late = Client::holder(&gate, 1);
    assert!(late.ask("SET orders:1 c").starts_with("-FENCED stale token"));
}

#[test]
fn a_lock_inside_of_another_presents_its_own_number() {
    let etcd = Etcd::one();
    let (stub, gate) = start_with(Setup::default());
    let inner = format!(
        "{} hold --lock {} --via STORE=$STORE --claim $STORE/orders/1 -- \
         sh -c 'curl -sf -d x $STORE/orders/1 && echo $FENCING_TOKEN'",
        program().display(),
        nightly(&etcd).replace("nightly", "inner")
    );
    let (code, printed) = run(hold(&nightly(&etcd), &["--via", &gate_url(&gate)], &inner));
    assert_eq!(code, 0, "{printed}");
    let number: u64 = printed.lines().next().unwrap().parse().unwrap();
    assert_eq!(stub.tokens().last(), Some(&number));
}

/// A killed `hold` can leave a process behind. The next `hold` may get the same local port.
#[test]
fn a_process_with_the_number_of_another_lock_does_not_get_through() {
    let etcd = Etcd::one();
    let (stub, gate) = start_with(Setup::default());
    let folder = tempfile::tempdir().unwrap();
    let url = folder.path().join("url");
    let script = format!(
        "echo $STORE > {0}; while [ ! -e {0}.go ]; do sleep 0.1; done; curl -sf -d x $STORE/orders/1",
        url.display()
    );
    let holder = hold(&nightly(&etcd), &["--via", &gate_url(&gate)], &script)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let store = text_of(&url);
    let curl = |number: Option<&str>| {
        let mut curl = Command::new("curl");
        curl.args(["-s", "-d", "late", &format!("{store}/orders/2")]);
        curl.env_remove("FENCING_TOKEN")
            .envs(number.map(|number| ("FENCING_TOKEN", number)));
        curl.stdout(Stdio::null()).status().unwrap().success()
    };
    assert!(!curl(Some("1")));
    assert!(curl(None), "a process without a number must get through");
    fs::write(url.with_extension("go"), "").unwrap();
    let output = holder.wait_with_output().unwrap();
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.success() && printed.contains("the token of another lock"),
        "{printed}"
    );
    assert_eq!(stub.tokens().len(), 2);
}

#[test]
fn what_may_surprise_is_said() {
    let etcd = Etcd::one();
    let (_stub, gate) = start_with(Setup::default());
    let lock = nightly(&etcd);
    let (code, printed) = run(hold(&lock, &["--via", &gate_url(&gate)], "true"));
    assert!(
        code == 0 && printed.contains("sent nothing to $STORE"),
        "{printed}"
    );
    gate.send(ask("PUT", "/orders/1").token(1_000_000).body("v"))
        .assert_ok();
    let script = "curl -s -o /dev/null -d x $STORE/orders/1";
    let (code, printed) = run(hold(&lock, &["--via", &gate_url(&gate)], script));
    assert!(
        code == 76 && printed.contains("$STORE: the gate refuses a request: stale-token"),
        "{printed}"
    );
    for lock in ["redis://127.0.0.1:1/x", "exec:no-such-command"] {
        let (code, printed) = run(hold(lock, &["--wait", "1s"], "true"));
        assert!(
            code == 125 && printed.contains("can't be taken"),
            "{lock}: {code}: {printed}"
        );
    }
}

// ---- claims

#[test]
fn a_claim_shuts_older_holders_out_before_the_command_starts() {
    let etcd = Etcd::one();
    let (stub, gate) = start_with(Setup::default());
    let claim = |path: &str| format!("http://127.0.0.1:{}{path}", gate.port);
    let lock = nightly(&etcd);
    let old = ask("PUT", "/orders/1").token(1).body("v");
    gate.send(old.clone()).assert_ok();
    assert_eq!(run(hold(&lock, &["--claim", &claim("/orders/1")], "true")).0, 0);
    gate.send(old).assert_status(412, "stale-token");
    let (code, printed) = run(hold(&lock, &["--claim", &claim("/orders")], "echo ran"));
    assert!(code == 125 && !printed.contains("ran"), "{code}: {printed}");
    gate.send(ask("PUT", "/orders/1").token(1_000_000).body("v"))
        .assert_ok();
    let (code, printed) = run(hold(&lock, &["--claim", &claim("/orders/1")], "echo ran"));
    assert!(code == 76 && printed.contains("stale-token"), "{code}: {printed}");
    let direct = format!("http://127.0.0.1:{}/orders/1", stub.port);
    let (code, printed) = run(hold(&lock, &["--claim", &direct], "echo ran"));
    assert!(code == 125 && printed.contains("no gate"), "{code}: {printed}");
}

// ---- other locks

#[test]
fn a_lock_in_redis_has_a_number_that_outlives_the_servers_memory() {
    let server = Server::start();
    let lock = format!("redis://127.0.0.1:{}/nightly", server.port);
    let number = || {
        let (code, printed) = run(hold(&lock, &["--try"], "echo $FENCING_TOKEN"));
        assert_eq!(code, 0, "{printed}");
        printed.trim().parse::<u64>().unwrap()
    };
    let (first, second) = (number(), number());
    assert!(first < second);
    server.client().ask("FLUSHALL");
    assert!(
        second < number(),
        "the number must grow after the server has lost all its data"
    );
    let folder = tempfile::tempdir().unwrap();
    let began = folder.path().join("began");
    let script = format!("echo $$ > {}; sleep 60", began.display());
    let mut held = hold(&lock, &["--ttl", SHORT_TTL], &script).spawn().unwrap();
    let job = text_of(&began);
    assert_eq!(run(hold(&lock, &["--try"], "true")).0, 75);
    std::thread::sleep(LONGER_THAN_SHORT_TTL);
    assert_eq!(
        run(hold(&lock, &["--try"], "true")).0,
        75,
        "the lease must be renewed"
    );
    // Another client has taken the lock.
    server.client().ask("SET nightly other");
    assert_eq!(held.wait().unwrap().code(), Some(76));
    assert!(!is_alive(&job));
    assert_eq!(
        server.client().ask("GET nightly"),
        "other",
        "the other client must keep the lock"
    );
}
