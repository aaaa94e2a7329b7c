//! The second part of `fencegate demo`. The lock is a real one in etcd, and the worker is a shell script that knows
//! nothing of tokens. `fencegate hold` runs that script. This part needs `etcd` and `curl`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use super::http::HttpTarget;
use super::output::{explain, heading, print, step};
use super::setup::{free_ports, request_store, write_file};
use super::story::ensure;
use crate::cli::error::CliError;
use crate::cli::process::{signal, start_logged, this_program, wait_for, with_context};

const REPORT: &str = "/nightly/report";

/// The job. Its first line is not shown to the user: it reports the lock's token and the script's process id.
const SCRIPT: &str = r#"echo "$FENCING_TOKEN $$" > "$1.began"
until [ -e "$1.end" ]; do sleep 0.1; done  # work that takes a while
echo "report of $1" | curl -sSf -T - "$STORE/nightly/report"
"#;

/// Plays this part, or says which programs are missing for it.
pub(crate) async fn play(folder: &Path, store: SocketAddr, gate: SocketAddr) -> Result<(), CliError> {
    heading("The same with a real lock, and with a script that knows nothing of tokens");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = |name: &&str| !std::env::split_paths(&path).any(|folder| folder.join(name).is_file());
    let missing: Vec<&str> = ["etcd", "curl"].into_iter().filter(is_missing).collect();
    if !missing.is_empty() {
        explain(&format!(
            "This part needs {}, which is not installed here. docs/hold.md shows how it works.",
            missing.join(" and ")
        ));
        return Ok(());
    }
    let (_etcd, clients) = start_etcd(folder).await?;
    request_store(store, "PUT", "/nightly", "").await?;
    write_file(&folder.join("nightly.sh"), SCRIPT)?;
    explain("The lock is in etcd, and a nightly job is this script:");
    SCRIPT
        .lines()
        .skip(1)
        .for_each(|line| print(&format!("      {line}")));
    explain("It runs twice, as on two machines:");
    print("      fencegate hold --lock etcd://…/nightly --via STORE=… -- ./nightly.sh A");

    let mut old = DemoJob::start(folder, gate, clients, "A").await?;
    let number = old.token;
    step(
        "A",
        &format!("has the lock, its token is {number}, and works on its report"),
    );
    old.signal(Signal::STOP)?;
    step("--", "A's machine freezes: the lock's lease runs out.");
    let mut new = DemoJob::start(folder, gate, clients, "B").await?;
    step(
        "B",
        &format!("gets the lock with token {}, and writes its report", new.token),
    );
    write_file(&folder.join("B.end"), "")?;
    new.ends_with(0).await?;

    step("--", "A's machine goes on, and the script wants to write.");
    write_file(&folder.join("A.end"), "")?;
    old.signal(Signal::CONT)?;
    old.ends_with(76).await?;
    step(
        "A",
        "`fencegate hold` sees that the lock is lost, and ends the script: exit code 76",
    );
    let late = HttpTarget::new(gate, REPORT, Some(number));
    let response = late.request("PUT", b"report of A").await;
    let status = response.map_err(with_context("the gate does not answer"))?.status;
    ensure("a write with A's token is refused", status == 412, &status)?;
    let text = format!("and a write with token {number} that is sent to the gate all the same: {status}");
    step("A", &text);
    let stored = request_store(store, "GET", REPORT, "").await?;
    ensure("the store has B's report", stored == "report of B\n", &stored)?;
    step("store", &format!("{REPORT}: {}", stored.trim()));
    step("ok", "B's report stands.");
    Ok(())
}

/// A script that runs under `fencegate hold`.
struct DemoJob {
    hold: Child,
    log: PathBuf,
    /// The lock's token.
    token: u64,
    /// The script's process, which is the leader of its process group.
    script: Pid,
}

impl DemoJob {
    /// Starts the job, and returns when it holds the lock.
    async fn start(
        folder: &Path,
        gate: SocketAddr,
        etcd: SocketAddr,
        name: &str,
    ) -> Result<DemoJob, CliError> {
        let log = folder.join(format!("{name}.log"));
        let mut command = this_program()?;
        command
            .current_dir(folder)
            .args(["hold", "--ttl=6s"])
            .arg(format!("--lock=etcd://{etcd}/nightly"))
            .arg(format!("--via=STORE=http://{gate}"))
            .args(["--", "/bin/sh", "nightly.sh", name]);
        let mut hold = start_logged(&mut command, &log)?;
        let began = folder.join(format!("{name}.began"));
        let numbers = async || {
            let text = std::fs::read_to_string(&began).ok()?;
            let (number, script) = text.strip_suffix('\n')?.split_once(' ')?;
            Some((number.parse().ok()?, Pid::from_raw(script.parse().ok()?)?))
        };
        let (number, script) = wait_for("the job", &mut hold, &log, numbers).await?;
        Ok(DemoJob {
            hold,
            log,
            token: number,
            script,
        })
    }

    /// Sends a signal to `hold` and to all processes of the script, to pause or to resume them.
    fn signal(&self, number: Signal) -> Result<(), CliError> {
        signal(&self.hold, number)?;
        // No other process group can get this id until `hold` has reaped the script.
        let _may_have_ended = kill_process_group(self.script, number);
        Ok(())
    }

    async fn ends_with(&mut self, code: i32) -> Result<(), CliError> {
        let ended = tokio::time::timeout(super::process::TIMEOUT, self.hold.wait()).await;
        let status = ended.ok().and_then(Result::ok);
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let is_so = status.and_then(|status| status.code()) == Some(code);
        ensure(
            &format!("the job ends with exit code {code}"),
            is_so,
            &(status, log),
        )
    }
}

async fn start_etcd(folder: &Path) -> Result<(Child, SocketAddr), CliError> {
    let (clients, peers) = free_ports()?;
    let mut command = Command::new("etcd");
    command
        .arg("--data-dir")
        .arg(folder.join("etcd"))
        .args(["--listen-client-urls", &format!("http://{clients}")])
        .args(["--advertise-client-urls", &format!("http://{clients}")])
        .args(["--listen-peer-urls", &format!("http://{peers}")])
        .args(["--initial-advertise-peer-urls", &format!("http://{peers}")])
        .args(["--initial-cluster", &format!("default=http://{peers}")]);
    let log = folder.join("etcd.log");
    let mut etcd = start_logged(&mut command, &log)?;
    let is_there = async || TcpStream::connect(clients).await.ok();
    wait_for("etcd", &mut etcd, &log, is_there).await?;
    Ok((etcd, clients))
}
