//! The participants of `fencegate demo`: the store, the gate and the workers, which are child processes, and a
//! simulated lock service.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::time::{Instant, sleep_until, timeout};

use super::http::HttpTarget;
use crate::cli::error::CliError;
use crate::cli::process::{TIMEOUT, start, start_logged, this_program, wait_for, with_context};

/// How long a lease lasts.
pub(crate) const LEASE: Duration = Duration::from_secs(1);

/// A process that listens.
pub(crate) struct ServerProcess {
    pub(crate) process: Child,
    pub(crate) address: SocketAddr,
}

/// The demo's lock service. It grants leases, each with a token that is higher than all earlier tokens. It can end a
/// lease, but it can't recall the requests that a holder has sent.
pub(crate) struct DemoLock {
    token: u64,
    /// When the current lease ends.
    pub(crate) ends: Instant,
}

impl DemoLock {
    /// A lock that is free.
    pub(crate) fn new() -> DemoLock {
        DemoLock {
            token: 0,
            ends: Instant::now(),
        }
    }

    /// Waits until the previous lease has ended, and returns the next token.
    pub(crate) async fn acquire(&mut self) -> u64 {
        sleep_until(self.ends).await;
        self.token += 1;
        self.ends = Instant::now() + LEASE;
        self.token
    }

    /// Makes the lease last for `time` from now. Returns `false` if the lock has been acquired again. Before that, even
    /// an expired lease can be renewed safely. The demo needs this on a busy machine.
    pub(crate) fn renew(&mut self, token: u64, time: Duration) -> bool {
        let is_held = self.token == token;
        if is_held {
            self.ends = Instant::now() + time;
        }
        is_held
    }
}

/// A worker's name, and the amount that it books.
pub(crate) type Booking = (&'static str, i64);

/// A worker's process. It reports each step in a line, and then waits for a line on its standard input.
pub(crate) struct WorkerProcess {
    pub(crate) process: Child,
    pub(crate) booking: Booking,
    steps: Lines<BufReader<ChildStdout>>,
    stdin: ChildStdin,
}

impl WorkerProcess {
    /// Starts a worker that adds its booking to the account at `path`.
    pub(crate) fn start(booking: Booking, server: SocketAddr, path: &str) -> Result<WorkerProcess, CliError> {
        let name = booking.0;
        let amount = booking.1.to_string();
        let mut command = this_program()?;
        command.args(["demo-worker", name, &amount, &server.to_string(), path]);
        let mut process = start(command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let stdout = process.stdout.take().expect("it was asked to be a pipe");
        let stdin = process.stdin.take().expect("it was asked to be a pipe");
        Ok(WorkerProcess {
            process,
            booking,
            steps: BufReader::new(stdout).lines(),
            stdin,
        })
    }

    /// Waits for the step that begins with this word, and returns the rest of its line.
    pub(crate) async fn step(&mut self, word: &str) -> Result<String, CliError> {
        let line = timeout(TIMEOUT, self.steps.next_line()).await;
        let line = line.ok().and_then(Result::ok).flatten().unwrap_or_default();
        match line.strip_prefix(word) {
            Some(rest) => Ok(rest.trim().to_owned()),
            None => Err(CliError::runtime(format!(
                "worker {} should report the step {word:?}, but reported {line:?}",
                self.booking.0
            ))),
        }
    }

    /// Lets the worker continue. A stopped worker finds the line when it is resumed.
    pub(crate) async fn resume(&mut self, line: &str) -> Result<(), CliError> {
        let written = self.stdin.write_all(format!("{line}\n").as_bytes()).await;
        written.map_err(with_context(format!(
            "worker {} has ended too early",
            self.booking.0
        )))
    }
}

/// Starts the store: this program, which serves a folder over HTTP.
pub(crate) async fn start_store(folder: &Path) -> Result<ServerProcess, CliError> {
    let files = folder.join("store");
    std::fs::create_dir(&files).map_err(with_context(format!("{} can't be made", files.display())))?;
    let mut command = this_program()?;
    command.arg("demo-store").arg("--dir").arg(files);
    let mut process = start(command.stdout(Stdio::piped()))?;
    let stdout = process.stdout.take().expect("it was asked to be a pipe");
    let line = BufReader::new(stdout).lines().next_line().await.ok().flatten();
    let address = line.and_then(|line| line.strip_prefix("listening ")?.parse().ok());
    let address = address.ok_or_else(|| CliError::runtime("the store did not start"))?;
    Ok(ServerProcess { process, address })
}

/// Starts the gate in front of the store. Returns its admin address too.
pub(crate) async fn start_gate(
    folder: &Path,
    store: SocketAddr,
) -> Result<(ServerProcess, SocketAddr), CliError> {
    let config = folder.join("fencegate.yaml");
    let log = folder.join("gate.log");
    let mut tries_left = 3;
    loop {
        tries_left -= 1;
        let (address, admin) = free_ports()?;
        write_file(&config, &gate_config(folder, address, admin, store))?;
        let mut process = start_logged(this_program()?.arg("serve").arg("-c").arg(&config), &log)?;
        let readyz = HttpTarget::new(admin, "/readyz", None);
        let is_ready = async || {
            readyz
                .request("GET", b"")
                .await
                .ok()
                .filter(|response| response.status == 200)
        };
        match wait_for("the gate", &mut process, &log, is_ready).await {
            Ok(_) => return Ok((ServerProcess { process, address }, admin)),
            // Another program may have taken one of the ports meanwhile.
            Err(_) if tries_left > 0 => {}
            Err(error) => return Err(error),
        }
    }
}

/// The gate's whole configuration.
fn gate_config(folder: &Path, bind: SocketAddr, admin: SocketAddr, store: SocketAddr) -> String {
    // A JSON string is a YAML string, whatever is in the path.
    let marks = serde_json::Value::from(folder.join("marks").display().to_string());
    format!(
        r#"store: {{ kind: file, path: {marks} }}
admin: {{ bind: "{admin}" }}
listeners:
  - name: accounts
    bind: "{bind}"
    protocol: http
    upstream:
      url: "http://{store}"
      response_timeout: 2s
      settle_after: 2s
    rules:
      - name: bucket
        match: {{ path: "/{{bucket}}/{{*key}}" }}
        resource: "bucket/{{bucket}}"
        token: {{ header: Fencing-Token, format: integer }}
"#
    )
}

/// Two ports that are free now.
pub(crate) fn free_ports() -> Result<(SocketAddr, SocketAddr), CliError> {
    let listen = || std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    // Both are bound at the same time, so that they differ.
    let both = listen().and_then(|one| Ok((one.local_addr()?, listen()?.local_addr()?)));
    both.map_err(with_context("no port of 127.0.0.1 is free"))
}

/// Writes a file of the demo's own.
pub(crate) fn write_file(path: &PathBuf, text: &str) -> Result<(), CliError> {
    std::fs::write(path, text).map_err(with_context(format!("{} can't be written", path.display())))
}

/// Sends a request directly to the store, past the gate. Returns the body of the response.
pub(crate) async fn request_store(
    store: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
) -> Result<String, CliError> {
    let response = HttpTarget::new(store, path, None)
        .request(method, body.as_bytes())
        .await;
    let response = response.map_err(with_context(format!(
        "the store does not answer to {method} {path}"
    )))?;
    let text = String::from_utf8_lossy(&response.body).into_owned();
    match response.status {
        200 => Ok(text),
        status => Err(CliError::runtime(format!(
            "the store answers {status} to {method} {path}: {text}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::{DemoLock, LEASE};

    #[tokio::test(start_paused = true)]
    async fn a_late_renewal_works_only_until_the_lock_is_taken_again() {
        let mut lock = DemoLock::new();
        let first = lock.acquire().await;
        tokio::time::sleep(2 * LEASE).await;
        assert!(lock.renew(first, LEASE));
        lock.acquire().await;
        assert!(!lock.renew(first, LEASE));
    }
}
