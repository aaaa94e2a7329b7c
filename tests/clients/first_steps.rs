//! Runs the first steps in `docs/getting-started.md` as they are written there, with real stores.
//!
//! A comment after a command says what the command does. `# 412: …` is the status of the answer, `# prints:
//! …` is the output, and `# fails: …` means an exit code other than 0.

use std::fs;
use std::path::Path;

use regex::Regex;
use tempfile::TempDir;

use crate::harness::backends::{free_port, program, run};
use crate::harness::etcd::Etcd;
use crate::harness::pages::{blocks, page, section};

#[test]
fn the_first_steps_protect_a_folder_and_run_a_job_under_a_lock() {
    let text = page("docs/getting-started.md");
    let steps = Steps::new(&[
        section(&text, "## By hand, on one machine"),
        section(&text, "## With a real lock"),
    ]);
    let etcd = free_port();
    let mut steps = steps
        .with("127.0.0.1:9000", free_port())
        .with("127.0.0.1:2379", etcd);
    // The page's command starts etcd at its usual ports. These variables move it.
    let (clients, peers) = (
        format!("http://127.0.0.1:{etcd}"),
        format!("http://127.0.0.1:{}", free_port()),
    );
    steps.script = format!(
        "export ETCD_LISTEN_CLIENT_URLS={clients} ETCD_ADVERTISE_CLIENT_URLS={clients} ETCD_LISTEN_PEER_URLS={peers}\n\
         {}wait\necho stopped # prints: stopped\n",
        steps.script
    );
    let folder = steps.run();
    assert_eq!(stored(&folder, "scratch/report"), "from 34");
    assert_eq!(stored(&folder, "reports/today"), "the report");
}

#[test]
fn with_the_first_gate_a_new_holder_waits_for_half_an_upload_that_rclone_may_still_write() {
    let mut steps = Steps::new(&[section(
        &page("docs/getting-started.md"),
        "## By hand, on one machine",
    )]);
    steps.script += "kill -STOP %rclone
curl -m 1 -X PUT -d half -H 'Content-Length: 9' -H 'Fencing-Token: 34' $URL # fails
curl -m 1 -fI -H 'Fencegate-Claim: PUT' -H 'Fencing-Token: 35' $URL # fails
kill -KILL %rclone %fencegate
";
    steps.with("127.0.0.1:9000", free_port()).run();
}

/// The content of a file in the store that the page starts.
fn stored(folder: &TempDir, path: &str) -> String {
    fs::read_to_string(folder.path().join("files").join(path)).unwrap()
}

#[test]
fn the_commands_of_the_other_pages_work_with_the_first_gate() {
    let etcd = Etcd::one();
    let mut steps = Steps::new(&[section(
        &page("docs/getting-started.md"),
        "## By hand, on one machine",
    )]);
    let block = |name: &str, start: &str| {
        let mut all = blocks(&page(&format!("docs/{name}.md"))).into_iter();
        all.find(|block| block.text.starts_with(start)).expect(start).text
    };
    fs::write(
        steps.folder.path().join("nightly.sh"),
        format!("#!/bin/sh\n{}\n", block("hold", "curl")),
    )
    .unwrap();
    let lines = [
        "chmod +x nightly.sh; echo sums > report.csv; cp fence.yaml new.yaml".to_owned(),
        "curl -X MKCOL http://127.0.0.1:9000/reports/".to_owned(),
        block("hold", "fencegate hold --lock etcd"),
        block("http", "curl -I"),
        block("events", "curl") + " --max-time 2 | cat # prints: ownership",
        block("operating", "fencegate check") + " # prints: nothing differs",
        block("troubleshooting", "fencegate explain") + " # prints: folder/scratch\n",
    ];
    let bind = Regex::new(r#"bind: "(.*?)""#).unwrap();
    let binds: Vec<_> = bind.captures_iter(&steps.config).collect();
    steps.script += &lines
        .join("\n")
        .replace("127.0.0.1:8080", &binds[0][1])
        .replace("127.0.0.1:9901", &binds[1][1]);
    let lock = etcd.endpoint(0).replace("http://", "etcd://");
    let steps = steps.with("127.0.0.1:9000", free_port());
    let folder = steps.with_text("etcd://127.0.0.1:2379", &lock).run();
    assert_eq!(stored(&folder, "reports/today"), "sums\n");
}

#[test]
fn the_python_example_for_redis_writes_with_its_token() {
    let (server, gate) = crate::harness::redis::start();
    let example = blocks(&page("docs/redis.md"))
        .into_iter()
        .find(|block| block.language == "python");
    let script = example.unwrap().text.replace("6380", &gate.port.to_string());
    let printed = run(program("/usr/bin/python3", gate.folder.path()).args(["-c", &script]));
    assert!(
        server.client().ask("GET orders:1").contains("paid"),
        "{}",
        printed.err
    );
}

/// The configuration and the commands of some sections of a page.
struct Steps {
    folder: TempDir,
    config: String,
    script: String,
}

impl Steps {
    fn new(parts: &[&str]) -> Steps {
        let (mut config, mut script) = (String::new(), String::new());
        for block in parts.iter().flat_map(|part| blocks(part)) {
            match block.language.as_str() {
                "yaml" => config = block.text + "\n",
                "sh" => script += &(block.text + "\n"),
                _ => {}
            }
        }
        let folder = tempfile::tempdir().unwrap();
        let admin = free_port();
        config += &format!("admin: {{ bind: \"127.0.0.1:{admin}\" }}\n");
        let steps = Steps {
            folder,
            config,
            script,
        };
        steps
            .with("127.0.0.1:9901", admin)
            .with("127.0.0.1:8080", free_port())
    }

    /// Replaces an address of the page by that of a server that runs in this test.
    fn with(self, address: &str, port: u16) -> Steps {
        self.with_text(address, &format!("127.0.0.1:{port}"))
    }

    fn with_text(mut self, from: &str, to: &str) -> Steps {
        assert!(self.config.contains(from) || self.script.contains(from), "{from}");
        self.config = self.config.replace(from, to);
        self.script = self.script.replace(from, to);
        self
    }

    /// Runs the commands, and checks each against its comment. Returns the folder in which they ran.
    fn run(self) -> TempDir {
        // The trap also ends the servers if the time limit ends the script.
        let mut script = String::from("set -m\ntrap 'kill $(jobs -p); wait' EXIT\n");
        let mut expected = Vec::new();
        for line in self.script.lines() {
            match line
                .split_once(" # ")
                .map(|(command, comment)| (command.trim_end(), comment))
            {
                Some((command, comment)) if says_outcome(comment) => {
                    let name = expected.len();
                    script += &format!("{command} > {name}.out 2>&1; echo \"exit code $?\" >> {name}.out\n");
                    expected.push((command, comment));
                }
                _ => script += &format!("{line}\n"),
            }
        }
        assert!(expected.len() > 2, "{}", self.script);
        fs::write(self.folder.path().join("fence.yaml"), &self.config).unwrap();
        let printed = run(self.shell().args(["-c", &script]));
        for (name, (command, comment)) in expected.into_iter().enumerate() {
            let out = fs::read_to_string(self.folder.path().join(format!("{name}.out"))).unwrap_or_default();
            assert!(
                is_as_said(&out, comment),
                "{command} # {comment}\n{out}\n{}",
                printed.err
            );
        }
        self.folder
    }

    fn shell(&self) -> std::process::Command {
        let built = Path::new(env!("CARGO_BIN_EXE_fencegate")).parent().unwrap();
        let mut shell = program("/bin/bash", self.folder.path());
        shell.env("PATH", format!("{}:/usr/bin:/bin", built.display()));
        shell
    }
}

/// Whether the comment after a command says what the command does.
fn says_outcome(comment: &str) -> bool {
    comment.starts_with(|c: char| c.is_ascii_digit())
        || comment.starts_with("prints: ")
        || comment.starts_with("fails")
}

fn is_as_said(out: &str, comment: &str) -> bool {
    if let Some(text) = comment.strip_prefix("prints: ") {
        return out.contains(text) && out.contains("exit code 0");
    }
    match comment.get(..3).and_then(|status| status.parse::<u16>().ok()) {
        Some(status) => out.contains(&format!("HTTP/1.1 {status} ")),
        None => out.contains("exit code") && !out.contains("exit code 0"),
    }
}
