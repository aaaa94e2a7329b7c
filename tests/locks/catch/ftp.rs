//! FTP asks its socket for the server's address, and opens a connection to another port for each file.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::{assert_ends, run, without};
use crate::harness::gate::sessions::cluster;
use crate::harness::gate::{Gate, program, wait_until};
use crate::harness::poll::wait_for_start;
use crate::harness::ports::free_port;
use crate::harness::processes::tied_to_thread;
use crate::harness::programs::{installed, python_with};
use crate::locks::names::Running;

/// A server at a loopback address of its own, and its gate.
struct Site {
    host: String,
    folder: TempDir,
    gate: Gate,
    _server: Running,
}

impl Site {
    fn start() -> Site {
        let [high, low] = free_port().to_be_bytes();
        let (host, folder) = (format!("127.21.{high}.{low}"), tempfile::tempdir().unwrap());
        let mut server = tied_to_thread(python_with(&["pyftpdlib"]));
        server.args([
            "-m",
            "pyftpdlib",
            "-w",
            "-i",
            &host,
            "-p",
            "2121",
            "-r",
            "2200-2299",
        ]);
        let _server = Running(server.current_dir(&folder).stderr(Stdio::null()).spawn().unwrap());
        wait_for_start("pyftpdlib", || TcpStream::connect((&*host, 2121)).is_ok());
        let nodes = cluster(&format!("'{host}:2121', '{host}:2200-2299'"));
        let gate = nodes
            .upstream("store_may_close: true")
            .settle_after("10m")
            .start(0);
        Site {
            host,
            folder,
            gate,
            _server,
        }
    }

    fn hold(&self, token: u64, script: &str) -> Command {
        let (host, port) = (&self.host, self.gate.port);
        let catch = format!("{host}:2121,{host}:2200-2299=tcp://127.0.0.1:{port}/cluster");
        let mut command = Command::new(program());
        command
            .args([
                "hold",
                "--strict",
                "--ttl",
                "10m",
                "--lock",
                &format!("exec:echo {token}"),
            ])
            .args(["--catch", &catch, "--direct", "none", "--", "sh", "-ec", script])
            .env_clear()
            .envs([("PATH", "/usr/bin:/bin"), ("HOST", host), ("JOB", IN_PYTHON)]);
        command
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).unwrap_or_default()
    }
}

/// Uploads its input under the name in its argument.
const IN_PYTHON: &str = r#"
import ftplib, os, sys
with ftplib.FTP() as ftp:
    ftp.connect(os.environ["HOST"], 2121)
    ftp.login()
    ftp.storlines("STOR " + sys.argv[1], sys.stdin.buffer)
    assert sys.argv[1] in ftp.nlst()
"#;

#[test]
fn usual_clients_upload_through_the_gate() {
    let site = Site::start();
    let [curl, lftp] = ["curl", "lftp"].map(installed);
    let scripts = [
        "echo $NAME | python3 -c \"$JOB\" $NAME".to_owned(),
        // The server closes its data port long after the last bytes, so `--strict` asks whether it is alive.
        format!("(echo $NAME; sleep 1) | {curl} -sS -T - ftp://$HOST:2121/$NAME"),
        format!("echo $NAME | {curl} -sS --disable-epsv -T - ftp://$HOST:2121/$NAME"),
        // The pause keeps the SIGCHLD of lftp's resolver from interrupting its `connect`.
        format!(
            "echo $NAME | HOME=$OWN {lftp} -c \"set net:max-retries 1; open $HOST:2121; sleep 1; put /dev/stdin -o $NAME\""
        ),
    ];
    let (own, mut token) = (tempfile::tempdir().unwrap(), 0);
    for is_restricted in [false, true] {
        for script in &scripts {
            token += 1;
            let (name, mut command) = (format!("file-{token}"), site.hold(token, script));
            if is_restricted {
                without(libc::SYS_pidfd_getfd, &mut command);
            }
            let ended = run(command.env("NAME", &name).env("OWN", own.path()));
            assert_eq!(
                (ended, site.file(&name).trim()),
                ((0, String::new()), &*name),
                "{script}"
            );
        }
    }
    let stale = run(site.hold(1, &scripts[0]).env("NAME", "stale"));
    assert_ends(stale, 1, "stale-token");
    assert_eq!(site.file("stale"), "");
}

#[test]
fn a_new_holder_ends_the_data_connection_of_an_upload() {
    let site = Site::start();
    let mut old = Running::start(site.hold(1, "python3 -c \"$JOB\" report"));
    // More than the server's buffer for the file.
    let early = "early\n".repeat(20_000);
    old.0.stdin.as_ref().unwrap().write_all(early.as_bytes()).unwrap();
    wait_until("the upload", || !site.file("report").is_empty());
    assert_ends(
        run(&mut site.hold(2, "echo new | python3 -c \"$JOB\" report")),
        0,
        "",
    );
    let _may_have_ended = old.0.stdin.take().unwrap().write_all(b"late\n");
    assert!(!old.ended().success());
    assert_eq!(site.file("report"), "new\n");
}
