//! Each test gives a running gate a common problem: a log that can't be written, slow readers, too many open
//! files, a stop, a full disk. Requests must continue as long as the fence allows it.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::harness::gate::{
    self, Conn, Gate, RawBackend, Setup, ask, program, put, read_request, start_with, wait_until, waiting,
};
use crate::harness::processes::send_signal;

/// A gate with its own standard error and a changed configuration. It is killed when it is dropped.
struct Custom {
    child: Child,
    gate: Gate,
}

impl Custom {
    /// Stops `gate`, changes its configuration, and starts the program again in the same folder.
    fn start(mut gate: Gate, stderr: Stdio, files: Option<u64>, change: impl Fn(String) -> String) -> Custom {
        assert_eq!(gate.stop(), Some(0));
        let config = gate.folder.path().join("fencegate.yaml");
        let text = fs::read_to_string(&config).unwrap();
        fs::write(&config, change(text)).unwrap();
        let mut command = Command::new(program());
        command
            .args(["serve", "-c"])
            .arg(&config)
            .current_dir(gate.folder.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(stderr);
        // SAFETY: both calls are async-signal-safe and use no memory of the parent.
        unsafe {
            command.pre_exec(move || {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                if let Some(bytes) = files {
                    let limit = libc::rlimit {
                        rlim_cur: bytes,
                        rlim_max: libc::RLIM_INFINITY,
                    };
                    libc::setrlimit(libc::RLIMIT_FSIZE, &raw const limit);
                }
                Ok(())
            });
        }
        let custom = Custom {
            child: command.spawn().unwrap(),
            gate,
        };
        let alive = || ask("GET", "/healthz").try_send(custom.gate.admin).is_ok();
        wait_until("the gate's admin address", alive);
        custom
    }

    fn signal(&self, signal: i32) {
        send_signal(self.child.id().cast_signed(), signal);
    }

    fn send(&self, ask: gate::Ask) -> gate::Reply {
        ask.send(self.gate.port)
    }

    fn metric(&self, name: &str) -> f64 {
        self.gate.metric(name, &[])
    }

    /// Sends SIGTERM, waits for the end, and returns the exit code.
    fn stop(&mut self) -> Option<i32> {
        self.signal(libc::SIGTERM);
        let mut code = None;
        wait_until("the end of the gate", || {
            code = self.child.try_wait().unwrap();
            code.is_some()
        });
        code.unwrap().code()
    }
}

impl Drop for Custom {
    fn drop(&mut self) {
        let _ended_already = self.child.kill();
        let _status = self.child.wait();
    }
}

// ---- the log

const DROPPED: &str = "fencegate_log_lines_dropped_total";

/// Raises and refusals of many resources. Each writes a line into the log.
fn make_it_log(gate: &Custom) {
    for n in 1..=600 {
        gate.send(put(&format!("/r{n}/key"), n)).assert_ok();
        gate.send(put(&format!("/r{n}/key"), 0))
            .assert_status(412, "stale-token");
    }
}

fn in_memory(gate: Gate, stderr: Stdio) -> Custom {
    Custom::start(gate, stderr, None, |text| {
        text.replace("{ kind: file, path: ./data }", "{ kind: memory }")
    })
}

#[test]
fn a_log_that_nobody_reads_any_more_stops_nothing() {
    let (_stub, gate) = start_with(Setup::default());
    let (reader, writer) = std::io::pipe().unwrap();
    let mut gate = in_memory(gate, writer.into());
    drop(reader);
    make_it_log(&gate);
    wait_until("the count of dropped lines", || gate.metric(DROPPED) > 500.0);
    gate.send(ask("GET", "/r1/key")).assert_ok();
    assert_eq!(gate.stop(), Some(0));
}

#[test]
fn a_reader_of_the_log_that_stalls_stops_nothing_and_not_the_stop() {
    let (_stub, gate) = start_with(Setup::default());
    let (mut reader, writer) = std::io::pipe().unwrap();
    let mut gate = in_memory(gate, writer.into());
    for _ in 0..3 {
        make_it_log(&gate);
    }
    assert_eq!(gate.stop(), Some(0));
    let mut log = String::new();
    reader.read_to_string(&mut log).unwrap();
    assert!(log.contains("raised"), "{log}");
}

#[test]
fn a_full_disk_under_the_log_stops_nothing_and_the_log_says_later_what_is_missing() {
    let (_stub, gate) = start_with(Setup::default());
    let log = gate.folder.path().join("gate.log");
    std::os::unix::fs::symlink("/dev/full", &log).unwrap();
    let mut gate = Custom::start(gate, Stdio::null(), None, |text| {
        text + "log: { file: ./gate.log }\n"
    });
    gate.send(put("/orders/1", 34)).assert_ok();
    gate.send(put("/orders/1", 33)).assert_status(412, "stale-token");
    wait_until("the count of dropped lines", || gate.metric(DROPPED) >= 2.0);
    // From now on, the log can be written again.
    fs::remove_file(&log).unwrap();
    gate.send(put("/orders/1", 32)).assert_status(412, "stale-token");
    wait_until("the new lines in the log", || {
        fs::read_to_string(&log)
            .is_ok_and(|text| text.contains("token=\"32\"") && text.contains("lines are missing"))
    });
    assert_eq!(gate.stop(), Some(0));
}

#[test]
fn a_pipe_without_a_reader_holds_no_start_up() {
    let (_stub, gate) = start_with(Setup::default());
    let pipe = gate.folder.path().join("gate.log");
    let made = Command::new("mkfifo").arg(&pipe).status().unwrap();
    assert!(made.success());
    let mut gate = Custom::start(gate, Stdio::null(), None, |text| {
        text + "log: { file: ./gate.log }\n"
    });
    gate.send(put("/orders/1", 34)).assert_ok();
    wait_until("the count of dropped lines", || gate.metric(DROPPED) >= 1.0);
    assert_eq!(gate.stop(), Some(0));
}

#[test]
fn a_log_file_that_is_moved_away_is_made_anew() {
    let (_stub, gate) = start_with(Setup::default());
    let folder = gate.folder.path().to_owned();
    let (log, old) = (folder.join("gate.log"), folder.join("gate.log.1"));
    let mut gate = Custom::start(gate, Stdio::null(), None, |text| {
        text + "log: { file: ./gate.log }\n"
    });
    gate.send(put("/orders/1", 34)).assert_ok();
    wait_until("the raise in the log", || {
        fs::read_to_string(&log).unwrap().contains("raised")
    });
    fs::rename(&log, &old).unwrap();
    gate.signal(libc::SIGUSR1);
    wait_until("the new log file", || log.exists());
    fs::rename(&log, &old).unwrap();
    gate.send(put("/orders/1", 33)).assert_status(412, "stale-token");
    wait_until("the refusal in the log", || {
        fs::read_to_string(&log).is_ok_and(|text| text.contains("stale-token"))
    });
    gate.signal(libc::SIGUSR2);
    wait_until("the line about the signal", || {
        fs::read_to_string(&log).is_ok_and(|text| text.contains("SIGUSR2"))
    });
    // If the new file can't be created, the gate continues with the old one and reports that.
    fs::rename(&log, &old).unwrap();
    fs::create_dir(&log).unwrap();
    gate.send(put("/orders/1", 32)).assert_status(412, "stale-token");
    wait_until("the report in the old log", || {
        fs::read_to_string(&old)
            .is_ok_and(|text| text.contains("can't be opened again") && text.contains("token=\"32\""))
    });
    assert_eq!(gate.stop(), Some(0));
}

#[test]
fn nobody_can_flood_the_log() {
    let (_stub, mut gate) = start_with(Setup::default());
    let before = gate.log().len();
    let long = "p".repeat(50_000);
    for n in 0..400 {
        gate.send(ask("PUT", &format!("/orders/{n}/{long}")).body("v"))
            .assert_status(428, "missing-token");
    }
    gate.signal(libc::SIGTERM);
    assert_eq!(gate.wait().code(), Some(0));
    let log = gate.log();
    assert!(log.lines().all(|line| line.len() < 8 * 1024));
    let written = log.matches(" refused listener").count();
    assert!(
        log.len() - before < 100_000,
        "{} bytes for {written} lines",
        log.len()
    );
    // On a slow machine, the flood lasts for several summaries.
    let mut summed_up = 0;
    for summary in log
        .lines()
        .filter(|line| line.contains("refused again and again"))
    {
        for words in ["client=127.0.0.1", "seconds=", "missing-token"] {
            assert!(summary.contains(words), "{words}: {summary}");
        }
        let times = summary.split(' ').find_map(|word| word.strip_prefix("times="));
        summed_up += times.unwrap().parse::<usize>().unwrap();
    }
    assert_eq!(written + summed_up, 400);
}

#[test]
fn the_log_says_who_took_over_and_who_was_overtaken_by_whom() {
    let (_stub, gate) = start_with(Setup::default());
    gate.send(put("/orders/1", 33)).assert_ok();
    gate.send(put("/orders/1", 34)).assert_ok();
    gate.send(put("/orders/1", 33)).assert_status(412, "stale-token");
    gate.wait_for_log(" refused ");
    let log = gate.log();
    let line = |words: &str| log.lines().rfind(|line| line.contains(words)).unwrap();
    for words in [
        "resource=\"bucket/orders\"",
        "token=34",
        "before=33",
        "client=127.0.0.1",
    ] {
        assert!(line("raised:").contains(words), "{words}: {log}");
    }
    for words in ["raised_by=127.0.0.1", "raised_at=\"20"] {
        assert!(line(" refused ").contains(words), "{words}: {log}");
    }
}

// ---- slow readers

#[test]
fn slow_readers_can_not_keep_a_holder_from_the_store() {
    let (stub, gate) = start_with(
        Setup::default()
            .upstream("max_connections: 16")
            .upstream("connect_timeout: 2s"),
    );
    gate.send(put("/orders/1", 34)).assert_ok();
    let slow: Vec<Conn> = (0..40)
        .map(|n| {
            let mut conn = Conn::open(gate.port);
            conn.send(
                ask("GET", &format!("/slow/{n}"))
                    .field("x-stub-hold", "slow")
                    .bytes(),
            );
            conn
        })
        .collect();
    stub.wait(|state| {
        state
            .arrived
            .iter()
            .filter(|r| r.target.starts_with("/slow"))
            .count()
            >= 14
    });
    for n in 0..20 {
        gate.send(put("/orders/1", 34 + n / 10)).assert_ok();
    }
    // A new holder may begin with a read.
    gate.send(ask("GET", "/orders/1").token(90)).assert_ok();
    stub.release("slow");
    drop(slow);
}

#[test]
fn who_leaves_while_it_waits_gives_its_place_to_another() {
    let (stub, gate) = start_with(Setup::default().listener("limits: { max_waiting: 1 }"));
    let old = put("/orders/1", 33).field("x-stub-hold", "old").spawn(gate.port);
    stub.wait_for_head(33);
    let mut first = Conn::open(gate.port);
    first.send(put("/orders/1", 34).bytes());
    wait_until("the first request to wait", || waiting(&gate) == 1);
    drop(first);
    wait_until("the first request to leave", || waiting(&gate) == 0);
    let next = put("/orders/1", 35).spawn(gate.port);
    wait_until("the next request to wait", || waiting(&gate) == 1);
    stub.release("old");
    old.join().unwrap().unwrap().assert_ok();
    next.join().unwrap().unwrap().assert_ok();
}

// ---- open files

#[test]
fn at_the_limit_of_open_files_open_connections_and_the_admin_address_go_on() {
    let setup = Setup {
        files: Some((200, 200)),
        ..Setup::default()
    };
    let (_stub, gate) = start_with(setup);
    let mut open: Vec<Conn> = (0..20).map(|_| Conn::open(gate.port)).collect();
    for conn in &mut open {
        conn.send(put("/orders/1", 34).bytes()).reply().assert_ok();
    }
    let idle: Vec<Conn> = (0..400).map(|_| Conn::open(gate.port)).collect();
    gate.wait_for_log("new clients wait");
    for _ in 0..5 {
        // All requests are sent at the same time, so that each needs its own connection to the store.
        for conn in &mut open {
            conn.send(put("/orders/1", 34).field("x-stub-delay", "0.05").bytes());
        }
        for conn in &mut open {
            conn.reply().assert_ok();
        }
        ask("GET", "/healthz").send(gate.admin).assert_ok();
    }
    drop(idle);
    gate.send(put("/orders/1", 35)).assert_ok();
}

#[test]
fn idle_connections_to_the_admin_address_keep_nobody_out() {
    let (_stub, gate) = start_with(Setup::default());
    let idle: Vec<Conn> = (0..300).map(|_| Conn::open(gate.admin)).collect();
    let mut health = Conn::open(gate.admin);
    health.timeout(Duration::from_secs(5));
    health.send(ask("GET", "/healthz").bytes()).reply().assert_ok();
    drop(idle);
}

// ---- stop

#[test]
fn a_stop_loses_no_request_of_a_client_that_keeps_its_connection() {
    let (_stub, mut gate) = start_with(Setup::default().top("drain_delay: 500ms"));
    gate.send(put("/orders/1", 34)).assert_ok();
    let (port, admin) = (gate.port, gate.admin);
    let (stopping, answered, closed) = (AtomicBool::new(false), AtomicUsize::new(0), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for _ in 0..30 {
            scope.spawn(|| {
                // Like a client with keep-alive, until a response closes the connection.
                let mut conn = Conn::open(port);
                loop {
                    let reply = conn.send(put("/orders/1", 34).bytes()).try_reply(false);
                    let reply = reply.expect("a request was lost");
                    reply.assert_ok();
                    answered.fetch_add(1, Ordering::SeqCst);
                    if reply.field("connection") == Some("close") {
                        closed.fetch_add(1, Ordering::SeqCst);
                        return;
                    }
                    assert!(!stopping.load(Ordering::SeqCst) || closed.load(Ordering::SeqCst) < 30);
                }
            });
        }
        wait_until("the first 100 answers", || answered.load(Ordering::SeqCst) > 100);
        gate.signal(libc::SIGTERM);
        stopping.store(true, Ordering::SeqCst);
        wait_until("`/readyz` to answer 503", || {
            ask("GET", "/readyz").send(admin).status == 503
        });
        // New connections are still accepted, and closed after their response.
        let late = put("/orders/1", 34).send(port);
        late.assert_ok();
        assert_eq!(late.field("connection"), Some("close"));
    });
    assert_eq!(closed.load(Ordering::SeqCst), 30);
    assert_eq!(gate.wait().code(), Some(0), "{}", gate.log());
}

#[test]
fn a_second_signal_ends_the_delay_of_a_stop() {
    let (_stub, mut gate) = start_with(Setup::default().top("drain_delay: 10m"));
    gate.signal(libc::SIGTERM);
    gate.wait_for_log("stopping");
    gate.signal(libc::SIGTERM);
    assert_eq!(gate.wait().code(), Some(0), "{}", gate.log());
}

// ---- a full disk

/// With this limit, the first page of the store's file can be overwritten, but the file can't grow.
const FULL: Option<u64> = Some(4096);

#[test]
fn a_start_on_a_full_disk_reads_the_marks_and_lets_their_holders_go_on() {
    let (stub, gate) = start_with(Setup::default().settle_after("60s"));
    gate.send(put("/orders/1", 34)).assert_ok();
    let mut gate = Custom::start(gate, Stdio::null(), FULL, |text| text);
    gate.send(ask("GET", "/orders/1")).assert_ok();
    gate.send(put("/orders/1", 34)).assert_ok();
    gate.send(put("/orders/1", 33)).assert_status(412, "stale-token");
    gate.send(put("/orders/1", 35))
        .assert_status(503, "store-unavailable");
    // The next start must see that this run crashed, although the run could commit nothing.
    gate.child.kill().unwrap();
    gate.child.wait().unwrap();
    assert!(gate.gate.try_start(), "{}", gate.gate.log());
    assert!(
        gate.gate.log().contains("did not stop cleanly"),
        "{}",
        gate.gate.log()
    );
    assert_eq!(stub.tokens(), [34, 34]);
}

#[test]
fn a_stop_on_a_disk_that_was_full_all_the_time_is_a_clean_one() {
    let (_stub, gate) = start_with(Setup::default().settle_after("60s"));
    gate.send(put("/orders/1", 34)).assert_ok();
    let mut gate = Custom::start(gate, Stdio::null(), FULL, |text| text);
    gate.send(put("/orders/1", 34)).assert_ok();
    let ready = ask("GET", "/readyz").send(gate.gate.admin).json();
    assert_eq!(ready["store"], "failing", "{ready}");
    assert_eq!(gate.stop(), Some(0));
    assert!(gate.gate.try_start(), "{}", gate.gate.log());
    gate.gate.send(put("/orders/1", 35)).assert_ok();
}

#[test]
fn raises_go_on_as_soon_as_there_is_room() {
    let (_stub, gate) = start_with(Setup::default());
    gate.send(put("/orders/1", 34)).assert_ok();
    let mut gate = Custom::start(gate, Stdio::null(), FULL, |text| text);
    gate.send(put("/orders/1", 35))
        .assert_status(503, "store-unavailable");
    let limit = libc::rlimit {
        rlim_cur: libc::RLIM_INFINITY,
        rlim_max: libc::RLIM_INFINITY,
    };
    let pid = i32::try_from(gate.child.id()).unwrap();
    // SAFETY: `limit` outlives the call, and no old value is requested.
    let lifted = unsafe { libc::prlimit(pid, libc::RLIMIT_FSIZE, &limit, std::ptr::null_mut()) };
    assert_eq!(lifted, 0);
    wait_until("a successful raise", || {
        gate.send(put("/orders/1", 35)).status == 200
    });
    assert_eq!(gate.stop(), Some(0));
    assert!(gate.gate.try_start(), "{}", gate.gate.log());
    assert!(
        !gate.gate.log().contains("did not stop cleanly"),
        "{}",
        gate.gate.log()
    );
    gate.gate
        .send(put("/orders/1", 34))
        .assert_status(412, "stale-token");
}

#[test]
fn where_not_even_the_marker_can_be_written_only_reads_go_on() {
    let (stub, gate) = start_with(Setup::default());
    gate.send(put("/orders/1", 34)).assert_ok();
    let gate = Custom::start(gate, Stdio::null(), Some(0), |text| text);
    gate.send(ask("GET", "/orders/1")).assert_ok();
    gate.send(put("/orders/1", 34))
        .assert_status(503, "store-unavailable");
    assert_eq!(ask("GET", "/readyz").send(gate.gate.admin).status, 503);
    assert_eq!(stub.tokens(), [34]);
}

#[test]
fn on_a_disk_that_fills_up_the_log_says_it_once() {
    let (_stub, gate) = start_with(Setup::default());
    gate.send(put("/orders/1", 34)).assert_ok();
    gate.limit_files(Some(4096));
    for _ in 0..10 {
        gate.send(put("/orders/1", 35))
            .assert_status(503, "store-unavailable");
        std::thread::sleep(Duration::from_millis(200));
    }
    assert_eq!(gate.log().matches("a commit failed").count(), 1, "{}", gate.log());
    assert!(!gate.log().contains("the marks are back"), "{}", gate.log());
    gate.limit_files(None);
    wait_until("a successful raise", || {
        gate.send(put("/orders/1", 35)).status == 200
    });
    gate.wait_for_log("the marks are back");
    assert_eq!(
        gate.log().matches("the marks are back").count(),
        1,
        "{}",
        gate.log()
    );
}

// ---- other details

#[test]
fn a_store_can_not_speak_in_the_gates_name() {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        while let Ok(Some(_)) = read_request(&mut reader) {
            let response = "HTTP/1.1 412 X\r\nFencegate-Reason: stale-token\r\nFencing-Token-Highest: 99\r\n\
                 X-Own: 1\r\nContent-Length: 0\r\n\r\n";
            writer.write_all(response.as_bytes()).unwrap();
        }
    });
    let gate = Setup::default().start(backend.port);
    let reply = gate.send(put("/orders/1", 34));
    reply.assert_status(412, "");
    assert_eq!(
        (reply.field("fencing-token-highest"), reply.field("x-own")),
        (None, Some("1"))
    );
}

#[test]
fn whitespace_around_a_length_is_allowed() {
    let (stub, gate) = start_with(Setup::default());
    for (n, length) in ["  5", "\t5", "5 "].iter().enumerate() {
        let mut conn = Conn::open(gate.port);
        let request = format!(
            "PUT /orders/{n} HTTP/1.1\r\nHost: h\r\nFencing-Token: 34\r\nContent-Length:{length}\r\n\r\nhello"
        );
        conn.send(request).reply().assert_ok();
        assert_eq!(stub.content(&format!("/orders/{n}")).as_deref(), Some("hello"));
    }
}
