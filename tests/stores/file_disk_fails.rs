//! The disk fails or is full while the ledger runs. The ledger runs in a child process, which reads commands
//! from its standard input. A small library, `tests/harness/failing_disk.c`, makes system calls of this
//! process fail.

use crate::harness::poll::{PAUSE_MAX, retry};
use crate::harness::preload::failing_disk_library;
use crate::stores::ledger;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command};
use std::time::Duration;

use crate::stores::ledger::{
    SeededRandom, all_marks, change, folder_from_parent, is_long_run, open, raise, spawn_child,
};
use fencegate::internals::marks::ledger::file::FileOpenError;
use fencegate::internals::marks::ledger::{Ledger as _, LedgerError};

/// A ledger in a child process.
struct LedgerProcess {
    process: Child,
    responses: Lines<BufReader<ChildStdout>>,
    control: PathBuf,
    folder: PathBuf,
    acknowledged: BTreeMap<String, u128>,
}

impl LedgerProcess {
    fn start(place: &Path) -> LedgerProcess {
        let mut ledger_process = LedgerProcess::launch(place, "-");
        assert_eq!(ledger_process.answer().as_deref(), Some("opened"));
        ledger_process
    }

    /// Starts the process with system calls that fail from the beginning. See [`LedgerProcess::fail`].
    fn launch(place: &Path, failing_calls: &str) -> LedgerProcess {
        let (folder, control) = (place.join("store"), place.join("shim-control"));
        fs::write(&control, failing_calls).unwrap();
        let mut process = spawn_child(
            "file_disk_fails::takes_orders",
            &folder,
            &[
                ("LD_PRELOAD", failing_disk_library().to_owned()),
                ("FENCEGATE_SHIM", control.clone()),
            ],
        );
        let responses = BufReader::new(process.stdout.take().unwrap()).lines();
        LedgerProcess {
            process,
            responses,
            control,
            folder,
            acknowledged: BTreeMap::new(),
        }
    }

    /// Selects which system calls fail from now on. `failing_disk.c` explains the letters. `-` means none.
    fn fail(&self, failing_calls: &str) {
        fs::write(&self.control, failing_calls).unwrap();
    }

    fn send_command(&mut self, command: &str) -> String {
        let sent = writeln!(self.process.stdin.as_mut().expect("it is piped"), "{command}");
        let response = sent.ok().and_then(|()| self.answer());
        response.unwrap_or_else(|| "died".into())
    }

    /// The next response, or `None` if the process has died.
    fn answer(&mut self) -> Option<String> {
        let mut lines = self.responses.by_ref().map_while(Result::ok);
        lines.find_map(|line| line.strip_prefix("> ").map(str::to_owned))
    }

    fn raise(&mut self, name: &str, token: u128) -> String {
        let response = self.send_command(&format!("raise {name} {token}"));
        if response == "ok" {
            self.acknowledged.insert(name.to_owned(), token);
        }
        response
    }

    /// Repeats the raise until it succeeds.
    fn raise_until_ok(&mut self, name: &str, token: u128) {
        let raise = || match self.raise(name, token) {
            response if response == "ok" => Ok(()),
            response => Err(response),
        };
        assert_eq!(
            retry(Duration::from_secs(60), PAUSE_MAX, raise),
            Ok(()),
            "{name} can't be raised"
        );
    }

    /// Kills the process. Then checks the marks that the next start finds.
    fn kill_and_check(mut self) {
        self.process.kill().unwrap();
        self.check();
    }

    /// Waits for the end of the process. Checks and returns the marks that the next start finds.
    fn check(mut self) -> BTreeMap<String, u128> {
        self.process.wait().unwrap();
        let opened = open(&self.folder).unwrap_or_else(|e| panic!("{e}"));
        for (name, token) in &self.acknowledged {
            let found = opened.marks.get(name);
            assert!(
                found >= Some(token),
                "{name} acknowledged {token}, found {found:?}"
            );
        }
        assert_eq!(all_marks(&opened.ledger), opened.marks);
        opened.marks
    }

    fn inode(&self) -> u64 {
        fs::metadata(self.folder.join("marks")).unwrap().ino()
    }
}

impl Drop for LedgerProcess {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "the child process of the other tests in this file"]
fn takes_orders() {
    let Some(folder) = folder_from_parent() else {
        return;
    };
    let opened = open(&folder).unwrap();
    println!("> opened");
    for line in std::io::stdin().lines() {
        let line = line.unwrap();
        let result = match line.split(' ').collect::<Vec<_>>()[..] {
            ["raise", name, token] => change(&opened.ledger, raise(name, token.parse().unwrap())),
            ["scan"] => opened.ledger.scan("", None, usize::MAX).map(drop),
            ["close"] => opened.ledger.close(true),
            ["limit", bytes] => {
                limit_file_size(bytes.parse().unwrap());
                Ok(())
            }
            _ => panic!("unknown command {line:?}"),
        };
        match result {
            Ok(()) => println!("> ok"),
            Err(LedgerError::Full(_)) => println!("> full"),
            Err(LedgerError::Failed(_)) => println!("> failed"),
            Err(LedgerError::Closed) => println!("> closed"),
            Err(error @ (LedgerError::Unavailable(_) | LedgerError::NotOwner)) => {
                panic!("a file ledger never gives this error: {error}")
            }
        }
    }
}

#[test]
fn after_a_failed_fsync_nothing_is_acknowledged_until_a_new_file_holds_everything() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    assert_eq!(ledger_process.raise("a", 1), "ok");
    let inode = ledger_process.inode();
    ledger_process.fail("S");
    for token in 2..5 {
        assert_eq!(ledger_process.raise("a", token), "failed");
        assert_eq!(ledger_process.raise("b", token), "failed");
    }
    assert_eq!(ledger_process.send_command("scan"), "failed");
    ledger_process.fail("-");
    ledger_process.raise_until_ok("a", 6);
    assert_ne!(
        ledger_process.inode(),
        inode,
        "the ledger continues in a new file"
    );
    assert_eq!(ledger_process.raise("c", 1), "ok");
    assert_eq!(ledger_process.send_command("scan"), "ok");
    ledger_process.kill_and_check();
}

#[test]
fn a_close_brings_the_store_back_without_waiting_for_the_next_try() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    ledger_process.fail("S");
    for token in 1..4 {
        assert_eq!(ledger_process.raise("a", token), "failed");
    }
    ledger_process.fail("-");
    assert_eq!(ledger_process.send_command("close"), "ok");
    assert_eq!(ledger_process.raise("a", 9), "closed");
    ledger_process.process.kill().unwrap();
    ledger_process.process.wait().unwrap();
    assert!(open(&ledger_process.folder).unwrap().found.clean);
}

#[test]
fn one_failed_fsync_is_enough() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    assert_eq!(ledger_process.raise("a", 42), "ok");
    let inode = ledger_process.inode();
    ledger_process.fail("s");
    // The failed fsync may be the one that the ledger makes when it is idle. Then the ledger has already
    // continued in a new file, and this raise succeeds.
    let response = ledger_process.raise("a", 43);
    assert!(
        response == "failed" || ledger_process.inode() != inode,
        "{response}"
    );
    ledger_process.raise_until_ok("a", 43);
    assert_ne!(
        ledger_process.inode(),
        inode,
        "the ledger continues in a new file"
    );
    ledger_process.kill_and_check();
}

#[test]
fn what_a_failed_fsync_has_lost_was_never_acknowledged() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    for token in 1..20 {
        assert_eq!(ledger_process.raise(&format!("r/{}", token % 3), token), "ok");
    }
    for token in 20..24 {
        ledger_process.fail("L");
        assert_eq!(ledger_process.raise("r/0", token), "failed");
        assert_eq!(ledger_process.raise("r/1", token), "failed");
        ledger_process.fail("-");
        ledger_process.raise_until_ok("r/2", token);
    }
    ledger_process.kill_and_check();
}

#[test]
fn a_failed_write_is_like_a_failed_fsync() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    assert_eq!(ledger_process.raise("a", 1), "ok");
    ledger_process.fail("W");
    assert_eq!(ledger_process.raise("a", 2), "failed");
    ledger_process.fail("-");
    ledger_process.raise_until_ok("a", 3);
    ledger_process.kill_and_check();
}

#[test]
fn a_disk_that_lost_what_was_acknowledged_is_never_trusted_again() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    assert_eq!(ledger_process.raise("a", 1), "ok");
    ledger_process.fail("R");
    assert_eq!(ledger_process.raise("a", 2), "failed");
    ledger_process.fail("-");
    for token in 3..50 {
        assert_eq!(ledger_process.raise("a", token), "failed");
    }
    assert_eq!(ledger_process.send_command("scan"), "failed");
    assert_eq!(ledger_process.send_command("close"), "failed");
    ledger_process.process.kill().unwrap();
    ledger_process.process.wait().unwrap();
    assert!(matches!(
        open(&ledger_process.folder),
        Err(FileOpenError::Damaged { .. })
    ));
}

#[test]
fn a_disk_that_went_back_to_an_earlier_commit_is_never_trusted_again() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    ledger_process.fail("K");
    assert_eq!(ledger_process.raise("a", 2), "ok");
    // A separate commit, so that the last fsync with K is over before the next letter.
    ledger_process.fail("-");
    for token in 3..6 {
        assert_eq!(ledger_process.raise("a", token), "ok");
    }
    ledger_process.fail("O");
    assert_eq!(ledger_process.raise("a", 6), "failed");
    ledger_process.fail("-");
    for token in 7..20 {
        assert_eq!(ledger_process.raise("a", token), "failed");
    }
    assert_eq!(ledger_process.send_command("scan"), "failed");
}

#[test]
fn a_commit_whose_folder_goes_away_meanwhile_is_not_acknowledged() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    // Directly after the start there is no idle fsync, so the next fsync belongs to the commit.
    ledger_process.fail("M");
    assert_eq!(ledger_process.raise("a", 1), "failed");
    assert_eq!(ledger_process.raise("a", 1), "failed");
    assert!(!ledger_process.folder.exists());
    fs::rename(place.path().join("store.away"), &ledger_process.folder).unwrap();
    assert_eq!(ledger_process.raise("a", 2), "ok");
    ledger_process.kill_and_check();
}

#[test]
fn a_recovery_never_puts_its_new_file_where_the_folder_is_another() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    assert_eq!(ledger_process.raise("a", 1), "ok");
    ledger_process.fail("S");
    assert_eq!(ledger_process.raise("a", 2), "failed");
    let moved = place.path().join("away");
    fs::rename(&ledger_process.folder, &moved).unwrap();
    fs::create_dir(&ledger_process.folder).unwrap();
    ledger_process.fail("-");
    // A close tries to recover at once.
    assert_eq!(ledger_process.raise("a", 3), "failed");
    assert_eq!(ledger_process.send_command("close"), "failed");
    assert_eq!(fs::read_dir(&ledger_process.folder).unwrap().count(), 0);
    fs::remove_dir(&ledger_process.folder).unwrap();
    fs::rename(&moved, &ledger_process.folder).unwrap();
    ledger_process.kill_and_check();
}

#[test]
fn a_recovery_goes_on_when_the_folder_is_back() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    assert_eq!(ledger_process.raise("a", 1), "ok");
    let inode = ledger_process.inode();
    ledger_process.fail("S");
    assert_eq!(ledger_process.raise("a", 2), "failed");
    let moved = place.path().join("away");
    fs::rename(&ledger_process.folder, &moved).unwrap();
    ledger_process.fail("-");
    assert_eq!(ledger_process.raise("a", 3), "failed");
    fs::rename(&moved, &ledger_process.folder).unwrap();
    ledger_process.raise_until_ok("a", 4);
    assert_ne!(
        ledger_process.inode(),
        inode,
        "the ledger continues in a new file"
    );
    // From now on, the ledger expects the new file at this path.
    fs::rename(&ledger_process.folder, &moved).unwrap();
    assert_eq!(ledger_process.raise("a", 5), "failed");
    fs::rename(&moved, &ledger_process.folder).unwrap();
    assert_eq!(ledger_process.raise("a", 6), "ok");
    ledger_process.kill_and_check();
}

#[test]
fn every_acknowledged_mark_survives_a_power_cut() {
    let place = ledger::fast_folder();
    let rounds = if is_long_run() { 500 } else { 25 };
    let mut random = SeededRandom(0xca7);
    let mut acknowledged = BTreeMap::new();
    for round in 1..=rounds {
        let mut ledger_process = LedgerProcess::start(place.path());
        ledger_process.acknowledged = acknowledged;
        // The power fails `skip` fsyncs later. These can be fsyncs of commits or of idle moments.
        let (at, seed, skip) = (random.below(6), random.below(u64::MAX), random.below(5));
        for n in 0.. {
            if n == at {
                ledger_process.fail(&format!("P {seed} {skip}"));
            }
            if ledger_process.raise(&format!("r/{}", n % 3), u128::from(round * 100 + n)) == "died" {
                break;
            }
        }
        acknowledged = ledger_process.check();
    }
    assert_eq!(acknowledged.len(), 3);
}

#[test]
fn a_power_cut_at_any_fsync_of_the_first_start_leaves_a_folder_that_starts() {
    let mut cuts = 0;
    for skip in 0.. {
        let place = ledger::fast_folder();
        let mut ledger_process = LedgerProcess::launch(place.path(), &format!("P {} {skip}", 77 + skip));
        if ledger_process.answer().as_deref() == Some("opened") {
            break;
        }
        cuts += 1;
        ledger_process.fail("-");
        let folder = ledger_process.folder.clone();
        assert!(ledger_process.check().is_empty());
        assert!(!folder.join("marks.new").exists());
    }
    assert!(cuts > 5, "{cuts} fsyncs were hit");
}

#[test]
fn a_full_device_refuses_raises_and_recovers_by_itself() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    assert_eq!(ledger_process.raise("a", 1), "ok");
    ledger_process.fail("F");
    for token in 2..6 {
        assert_eq!(ledger_process.raise("a", token), "full");
    }
    ledger_process.fail("-");
    assert_eq!(
        ledger_process.raise("a", 7),
        "ok",
        "it succeeds as soon as there is space"
    );
    ledger_process.kill_and_check();
}

#[test]
fn a_file_at_its_size_limit_is_a_full_device() {
    let place = tempfile::tempdir().unwrap();
    let mut ledger_process = LedgerProcess::start(place.path());
    fill_up_to_size_limit(&mut ledger_process);
    ledger_process.kill_and_check();
}

/// Raises new names until the file reaches its size limit. Then removes the limit.
fn fill_up_to_size_limit(ledger_process: &mut LedgerProcess) {
    let limit = fs::metadata(ledger_process.folder.join("marks")).unwrap().len() + (64 << 10);
    assert_eq!(ledger_process.send_command(&format!("limit {limit}")), "ok");
    let refused = fill(ledger_process);
    assert_eq!(ledger_process.raise(&refused, 2), "full");
    assert_eq!(ledger_process.send_command("limit -1"), "ok");
    assert_eq!(
        ledger_process.raise(&refused, 3),
        "ok",
        "it succeeds as soon as there is space"
    );
    assert_eq!(ledger_process.send_command("scan"), "ok");
}

#[test]
fn a_full_file_system_loses_nothing_over_a_restart() {
    let place = tempfile::tempdir().unwrap();
    let mounted = place.path().join("small");
    fs::create_dir(&mounted).unwrap();
    let Some(_mount) = Mount::tmpfs(&mounted) else {
        eprintln!("NOTE: this test can't mount a tmpfs here, so it limits the size of the file instead");
        let mut ledger_process = LedgerProcess::start(place.path());
        fill_up_to_size_limit(&mut ledger_process);
        return ledger_process.kill_and_check();
    };
    let mut ledger_process = LedgerProcess::start(&mounted);
    let filler = mounted.join("filler");
    fs::write(&filler, vec![7; 300 << 10]).unwrap();
    let refused = fill(&mut ledger_process);
    assert_eq!(ledger_process.raise(&refused, 2), "full");
    fs::remove_file(&filler).unwrap();
    assert_eq!(
        ledger_process.raise(&refused, 3),
        "ok",
        "it succeeds as soon as there is space"
    );

    // The disk is full again, and the process is killed. The next start finds everything, or fails because
    // the disk is full.
    fill(&mut ledger_process);
    ledger_process.process.kill().unwrap();
    ledger_process.process.wait().unwrap();
    match open(&ledger_process.folder) {
        Ok(opened) => assert!(
            ledger_process
                .acknowledged
                .iter()
                .all(|(n, t)| opened.marks.get(n) >= Some(t))
        ),
        Err(FileOpenError::Full { .. }) => {}
        Err(other) => panic!("{other}"),
    }
    Mount::resize(&mounted, "8m");
    ledger_process.kill_and_check();
}

/// Raises new long names until the disk is full. Returns the first refused name.
fn fill(ledger_process: &mut LedgerProcess) -> String {
    for n in 0..20_000 {
        let name = format!("r/{}/{n}", "x".repeat(900));
        match ledger_process.raise(&name, 1).as_str() {
            "ok" => {}
            "full" => return name,
            other => panic!("{other}"),
        }
    }
    panic!("the disk never became full");
}

/// A mounted file system. It is unmounted on drop.
struct Mount(PathBuf);

impl Mount {
    fn tmpfs(at: &Path) -> Option<Mount> {
        let done = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=1m", "none"])
            .arg(at)
            .status();
        done.is_ok_and(|status| status.success())
            .then(|| Mount(at.to_owned()))
    }

    fn resize(at: &Path, size: &str) {
        let option = format!("remount,size={size}");
        assert!(
            Command::new("mount")
                .args(["-o", &option])
                .arg(at)
                .status()
                .unwrap()
                .success()
        );
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

fn limit_file_size(bytes: i64) {
    let soft = u64::try_from(bytes).unwrap_or(libc::RLIM_INFINITY);
    // SAFETY: plain system calls on this process's own limits.
    unsafe {
        libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
        let mut limit = libc::rlimit {
            rlim_cur: 0,
            rlim_max: 0,
        };
        assert_eq!(libc::getrlimit(libc::RLIMIT_FSIZE, &mut limit), 0);
        limit.rlim_cur = soft.min(limit.rlim_max);
        assert_eq!(libc::setrlimit(libc::RLIMIT_FSIZE, &limit), 0);
    }
}
