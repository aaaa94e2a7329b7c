//! The gate as a child process. It runs with a generated configuration, and is killed when [`Gate`] is
//! dropped.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use tempfile::TempDir;

use super::{Ask, Front, Reply, TIMEOUT};
use crate::harness::backends::free_port;
use crate::harness::poll::retry;
use crate::harness::processes::{all_threads_wait, send_signal, tied_to_thread};

/// The rules of most tests: each bucket is one resource.
pub const RULE: &str = r#"
      - name: bucket
        match: { path: "/{bucket}/{*key}" }
        resource: "bucket/{bucket}"
        token: { header: Fencing-Token }
"#;

/// The rule with one more line.
pub fn rule_with(rule: &str, line: &str) -> String {
    format!("{rule}        {line}\n")
}

/// The options of a gate.
#[derive(Clone, Debug)]
pub struct Setup {
    /// What runs `serve`.
    pub program: PathBuf,
    /// A command with its arguments, which runs the program.
    pub wrapper: Vec<&'static str>,
    pub rules: String,
    /// If it is empty, the key is left out.
    pub settle_after: String,
    /// The URL of the backend. `{host}` and `{port}` are replaced.
    pub url: String,
    /// The host of the gate's listener and of the backend.
    pub host: String,
    /// Lines inside `upstream`.
    pub upstream: Vec<String>,
    /// Lines inside the listener.
    pub listener: Vec<String>,
    /// Lines at the top level.
    pub top: Vec<String>,
    pub store: String,
    /// More keys of `admin`: text that follows its `bind`.
    pub admin: String,
    /// The soft and the hard limit of open files.
    pub files: Option<(u64, u64)>,
    pub front: Front,
    /// More environment variables.
    pub environment: Vec<(&'static str, String)>,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            program: program(),
            wrapper: Vec::new(),
            rules: RULE.into(),
            settle_after: "2s".into(),
            url: "http://{host}:{port}".into(),
            host: "127.0.0.1".into(),
            upstream: Vec::new(),
            listener: Vec::new(),
            top: Vec::new(),
            store: "{ kind: file, path: ./data }".into(),
            admin: String::new(),
            files: None,
            environment: Vec::new(),
            front: Front::chosen(),
        }
    }
}

impl Setup {
    pub fn rules(rules: &str) -> Setup {
        Setup {
            rules: rules.into(),
            ..Setup::default()
        }
    }

    pub fn settle_after(mut self, settle_after: &str) -> Setup {
        self.settle_after = settle_after.into();
        self
    }

    pub fn url(mut self, url: &str) -> Setup {
        self.url = url.into();
        self
    }

    pub fn upstream(mut self, line: &str) -> Setup {
        self.upstream.push(line.into());
        self
    }

    pub fn listener(mut self, line: &str) -> Setup {
        self.listener.push(line.into());
        self
    }

    pub fn top(mut self, line: &str) -> Setup {
        self.top.push(line.into());
        self
    }

    pub fn front(mut self, front: Front) -> Setup {
        self.front = front;
        self
    }

    /// Starts a gate in front of the backend at `port`, and waits until it is ready.
    pub fn start(self, port: u16) -> Gate {
        let mut gate = Gate {
            folder: tempfile::tempdir().unwrap(),
            setup: self,
            backend: port,
            port: 0,
            listens: 0,
            admin: 0,
            run: None,
        };
        gate.start();
        gate
    }

    fn text(&self, gate: &Gate) -> String {
        let indented = |lines: &[String], by: &str| -> String {
            lines.iter().map(|line| format!("{by}{line}\n")).collect()
        };
        format!(
            "{}store: {}\nadmin: {{ bind: \"127.0.0.1:{}\"{} }}\n\
             {}listeners:\n  - name: store\n    bind: \"{}:{}\"\n    upstream:\n{}{}\
             {}{}    rules:{}",
            match std::env::var_os("FENCEGATE_OLD").is_some_and(|old| self.program == old) {
                // The last release needs this key.
                true => "version: 2\n",
                false => "",
            },
            self.store,
            gate.admin,
            self.admin,
            indented(&self.top, "")
                + match self.top.iter().any(|line| line.starts_with("drain_delay")) {
                    true => "",
                    // Otherwise, each stop takes longer, and no test needs that.
                    false => "drain_delay: 0s\n",
                },
            self.host,
            gate.listens,
            match &*self.url {
                "" => String::new(),
                url => format!("      url: \"{url}\"\n")
                    .replace("{host}", &self.host)
                    .replace("{port}", &gate.backend.to_string()),
            },
            match &*self.settle_after {
                "" => String::new(),
                time => format!("      settle_after: {time}\n"),
            },
            indented(&self.upstream, "      "),
            indented(&self.listener, "    "),
            self.rules
        )
    }
}

/// The program under test: that of this build, or the one that `FENCEGATE_BIN` names.
pub fn program() -> PathBuf {
    let other = std::env::var_os("FENCEGATE_BIN");
    other.map_or_else(|| env!("CARGO_BIN_EXE_fencegate").into(), PathBuf::from)
}

/// A gate and its configuration. The process can be stopped and started again.
#[derive(Debug)]
pub struct Gate {
    pub folder: TempDir,
    pub setup: Setup,
    /// The port for clients: that of the gate, or that of the translator in front of it ([`Front`]).
    pub port: u16,
    listens: u16,
    pub admin: u16,
    backend: u16,
    run: Option<Run>,
}

#[derive(Debug)]
struct Run {
    child: Child,
    log: Arc<Log>,
}

/// The standard error of the child process.
#[derive(Debug, Default)]
struct Log {
    text: Mutex<(String, bool)>,
    changed: Condvar,
}

impl Log {
    /// Waits for a line with this text. False if the output ended before, or if time ran out.
    fn wait_for(&self, text: &str, timeout: Duration) -> bool {
        let state = self.text.lock().unwrap();
        let (state, _) = self
            .changed
            .wait_timeout_while(state, timeout, |(all, ended)| !*ended && !all.contains(text))
            .unwrap();
        state.0.contains(text)
    }
}

impl Gate {
    /// Starts the gate on new ports, and waits until it is ready. It tries again if another process has taken
    /// a port.
    #[track_caller]
    pub fn start(&mut self) {
        for _ in 0..20 {
            if self.try_start() {
                return;
            }
            assert!(
                self.log().contains("can't listen on"),
                "the gate did not start: {}",
                self.log()
            );
        }
        panic!("the gate found no free port: {}", self.log());
    }

    /// Starts the gate, and waits until it is ready. False if it exited before.
    pub fn try_start(&mut self) -> bool {
        self.kill();
        self.listens = free_port();
        self.admin = free_port();
        self.launch()
    }

    /// Starts the gate again on the ports of its last run.
    #[track_caller]
    pub fn start_on_its_ports(&mut self) {
        self.kill();
        assert!(self.launch(), "the gate did not start: {}", self.log());
    }

    fn launch(&mut self) -> bool {
        let config = self.folder.path().join("fencegate.yaml");
        std::fs::write(&config, self.setup.text(self)).unwrap();
        let mut command = tied_to_thread(&self.setup.program);
        if let Some((at_first, at_most)) = self.setup.files {
            command = tied_to_thread("prlimit");
            command
                .arg(format!("--nofile={at_first}:{at_most}"))
                .arg(&self.setup.program);
        }
        if let [wrapper, arguments @ ..] = &self.setup.wrapper[..] {
            command = tied_to_thread(wrapper);
            command.args(arguments).arg(&self.setup.program);
        }
        command
            .args(["serve", "-c"])
            .arg(&config)
            .current_dir(self.folder.path())
            .envs(self.setup.environment.clone())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let log = Arc::new(Log::default());
        let (for_reader, stderr) = (Arc::clone(&log), child.stderr.take().unwrap());
        std::thread::spawn(move || {
            for line in BufReader::new(stderr).split(b'\n').map_while(Result::ok) {
                for_reader.text.lock().unwrap().0 += &(String::from_utf8_lossy(&line) + "\n");
                for_reader.changed.notify_all();
            }
            for_reader.text.lock().unwrap().1 = true;
            for_reader.changed.notify_all();
        });
        let is_json = self.setup.top.iter().any(|line| line.contains("format: json"));
        let ready = log.wait_for(if is_json { "\"ready\"" } else { " ready " }, 3 * TIMEOUT);
        self.run = Some(Run { child, log });
        self.port = self.setup.front.start(self.listens);
        ready
    }

    /// Writes the configuration from `setup` again, and lets the running gate read it.
    #[track_caller]
    pub fn reload(&self) {
        let output = self.try_reload(&[]);
        assert!(output.status.success(), "{output:?}");
    }

    /// The same with options for `fencegate reload`, which may fail.
    pub fn try_reload(&self, options: &[&str]) -> Output {
        let config = self.folder.path().join("fencegate.yaml");
        std::fs::write(&config, self.setup.text(self)).unwrap();
        let mut command = Command::new(program());
        command.args(["reload", "-c"]).arg(config).args(options);
        command.output().unwrap()
    }

    /// Runs a command with the gate's configuration, in its folder. Gives the exit code and all output.
    pub fn command(&self, words: &str) -> (Option<i32>, String) {
        std::fs::write(self.folder.path().join("fencegate.yaml"), self.setup.text(self)).unwrap();
        let mut command = Command::new("timeout");
        command.arg("60").arg(program()).args(words.split(' '));
        command
            .args(["-c", "fencegate.yaml"])
            .current_dir(self.folder.path());
        let output = command.output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code(), said)
    }

    /// The log since the last start.
    pub fn log(&self) -> String {
        self.run
            .as_ref()
            .map_or_else(String::new, |run| run.log.text.lock().unwrap().0.clone())
    }

    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        let found = self.run.as_ref().unwrap().log.wait_for(text, TIMEOUT);
        assert!(found, "{text:?} is not in the log: {}", self.log());
    }

    pub fn pid(&self) -> i32 {
        let run = self.run.as_ref().expect("the gate does not run");
        run.child.id().cast_signed()
    }

    pub fn signal(&self, signal: i32) {
        send_signal(self.pid(), signal);
    }

    /// Sends SIGSTOP at a moment at which all threads wait. A gate that is frozen between its last comparison and its
    /// last byte sends a late write, unless its kill timer ends it first.
    #[track_caller]
    pub fn freeze_while_idle(&self) {
        super::wait_until("an idle gate", || {
            self.signal(libc::SIGSTOP);
            let is_idle = all_threads_wait(self.pid());
            if !is_idle {
                self.signal(libc::SIGCONT);
            }
            is_idle
        });
    }

    pub fn kill(&mut self) {
        if let Some(mut run) = self.run.take() {
            run.child.kill().unwrap();
            run.child.wait().unwrap();
        }
    }

    /// Waits until the process has exited.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        let run = self.run.as_mut().expect("the gate does not run");
        let ended = || run.child.try_wait().unwrap().ok_or(());
        let Ok(status) = retry(2 * TIMEOUT, Duration::from_millis(20), ended) else {
            panic!("the gate did not exit: {}", self.log());
        };
        // No line has this text, so this waits until the whole log was read.
        run.log.wait_for("\0", TIMEOUT);
        status
    }

    /// Sends SIGTERM, waits for the end, and returns the exit code.
    #[track_caller]
    pub fn stop(&mut self) -> Option<i32> {
        self.signal(libc::SIGTERM);
        let code = self.wait().code();
        // The process has been waited for: `drop` must not kill it.
        self.run = None;
        code
    }

    /// Like [`Gate::stop`], while a holder has a session open. A second SIGTERM ends the wait for that session.
    #[track_caller]
    pub fn stop_despite_sessions(&mut self) -> Option<i32> {
        self.begin_patient_stop();
        self.stop()
    }

    /// Sends SIGTERM, and returns when the stop waits for a session or for a holder's request.
    #[track_caller]
    pub fn begin_patient_stop(&self) {
        self.signal(libc::SIGTERM);
        self.wait_for_log("the stop waits for a session");
    }

    #[track_caller]
    pub fn send(&self, ask: Ask) -> Reply {
        ask.send(self.port)
    }

    /// Waits until the gate refuses this token, because a higher one has raised the mark. It sends reads:
    /// they don't delay the raise.
    #[track_caller]
    pub fn wait_until_stale(&self, target: &str, token: u64) {
        super::wait_until(&format!("a raise of {target} above {token}"), || {
            super::ask("GET", target).token(token).send(self.port).status == 412
        });
    }

    /// Raises a mark as an operator. A client's raise can fail on a busy disk if `drain_timeout` is short.
    #[track_caller]
    pub fn raise(&self, resource: &str, token: u64) {
        self.try_raise(resource, token, "20s").assert_ok();
    }

    pub fn try_raise(&self, resource: &str, token: u64, timeout: &str) -> Reply {
        let body = format!(r#"{{"resource":"{resource}","token":"{token}","timeout":"{timeout}"}}"#);
        let head = "POST /api/v1/fences/raise HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json";
        let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        super::Conn::open(self.admin).send(request).reply()
    }

    /// What `fencegate explain` prints for the gate's configuration.
    pub fn explain(&self, arguments: &[&str]) -> String {
        let mut explain = Command::new(program());
        explain.args(["explain", "-c", "fencegate.yaml"]).args(arguments);
        String::from_utf8(explain.current_dir(self.folder.path()).output().unwrap().stdout).unwrap()
    }

    /// A value in KiB from `/proc/PID/status`.
    pub fn memory_kib(&self, key: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        let line = status.lines().find(|line| line.starts_with(key)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }

    /// By how much that value has grown since it was `before`. Even the peak (`VmHWM`) can fall a little, when
    /// the kernel takes pages back.
    pub fn growth_kib(&self, key: &str, before: u64) -> u64 {
        self.memory_kib(key).saturating_sub(before)
    }

    /// Limits the size of every file that the gate writes. `None` removes the limit.
    pub fn limit_files(&self, bytes: Option<u64>) {
        let limit = libc::rlimit {
            rlim_cur: bytes.unwrap_or(libc::RLIM_INFINITY),
            rlim_max: libc::RLIM_INFINITY,
        };
        // SAFETY: `limit` outlives the call, and no old value is requested.
        let result = unsafe { libc::prlimit(self.pid(), libc::RLIMIT_FSIZE, &limit, std::ptr::null_mut()) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    }

    /// How many requests of this rule had this decision.
    pub fn decided(&self, rule: &str, decision: &str) -> f64 {
        let labels = [format!("rule=\"{rule}\""), format!("decision=\"{decision}\"")];
        self.metric("fencegate_requests_total", &labels.each_ref().map(String::as_str))
    }

    /// The value of the first line of this metric that contains all `parts`, or 0 if there is none.
    pub fn metric(&self, name: &str, parts: &[&str]) -> f64 {
        let text = super::ask("GET", "/metrics").send(self.admin).body;
        let text = String::from_utf8(text).unwrap();
        text.lines()
            .find(|line| line.starts_with(name) && parts.iter().all(|part| line.contains(part)))
            .map_or(0.0, |line| {
                line.split_whitespace().last().unwrap().parse().unwrap()
            })
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<&str> = log.lines().rev().take(20).collect();
            eprintln!(
                "the end of the gate's log, the last line first:\n{}",
                tail.join("\n")
            );
        }
        self.kill();
    }
}
