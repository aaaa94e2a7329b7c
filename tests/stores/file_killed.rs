//! The process is killed at random moments. The next start must find every acknowledged mark, and none may be
//! lower. `FENCEGATE_LONG=1` runs many more rounds.

use crate::stores::ledger;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::time::{Duration, Instant};

use crate::stores::ledger::{
    SeededRandom, fast_folder, folder_from_parent, is_long_run, open, raise, spawn_child,
};
use fencegate::internals::marks::ledger::Ledger as _;

const NAMES: u128 = 5;

#[test]
fn every_acknowledged_mark_survives_kill_at_any_moment() {
    let rounds = if is_long_run() { 2_000 } else { 40 };
    let folder = fast_folder();
    let mut random = SeededRandom(0x5eed);
    let mut acknowledged: BTreeMap<String, u128> = BTreeMap::new();
    let mut total = 0;
    for round in 0..rounds {
        // Every tenth round uses a new folder, so that a kill can also hit the first start.
        if round % 10 == 9 {
            std::fs::remove_dir_all(folder.path()).unwrap();
            acknowledged.clear();
        }
        // Every third process is killed in its first milliseconds, while it opens the ledger.
        let kill_after = if round % 3 == 1 { 0 } else { random.below(60) };
        let mut raising = spawn_child("file_killed::raises_until_it_is_killed", folder.path(), &[]);
        let mut lines = BufReader::new(raising.stdout.take().unwrap()).lines();
        let mut acknowledgements = 0;
        let mut read_line = |line: String| {
            if let Some((name, token)) = line.strip_prefix("ack ").and_then(|ack| ack.split_once(' ')) {
                acknowledged.insert(name.to_owned(), token.parse().unwrap());
                return 1;
            }
            0
        };
        while acknowledgements < kill_after {
            let line = lines
                .next()
                .expect("the child writes lines until it is killed")
                .unwrap();
            acknowledgements += read_line(line);
        }
        if kill_after == 0 {
            let begun = |line: &Result<String, _>| line.as_ref().is_ok_and(|line| line == "begin");
            assert!(lines.by_ref().any(|line| begun(&line)));
            let moment = Instant::now() + Duration::from_micros(random.below(12_000));
            while Instant::now() < moment {
                std::hint::spin_loop();
            }
        }
        raising.kill().unwrap();
        raising.wait().unwrap();
        for line in lines {
            // The last line may be incomplete. A complete line is an acknowledgement.
            acknowledgements += line.map_or(0, &mut read_line);
        }
        total += acknowledgements;
        let opened = open(folder.path()).unwrap_or_else(|e| panic!("round {round}: {e}"));
        for (name, token) in &acknowledged {
            let found = opened.marks.get(name);
            assert!(
                found >= Some(token),
                "round {round}: {name} acknowledged {token}, found {found:?}"
            );
        }
        // This process has read these marks, so they count as acknowledged too.
        acknowledged = opened.marks.clone();
        if round % 3 == 0 {
            opened.ledger.close(true).unwrap();
        }
    }
    println!("{rounds} kills, {total} acknowledged raises");
    assert!(total > rounds);
}

#[test]
#[ignore = "the child process of other tests in this file"]
fn raises_until_it_is_killed() {
    println!("begin");
    let Some(folder) = folder_from_parent() else {
        return;
    };
    let opened = open(&folder).unwrap();
    let highest = opened.marks.values().max().copied().unwrap_or(0);
    // At most 20 changes are unanswered at a time.
    let (start, end) = std::sync::mpsc::sync_channel(20);
    let end = std::sync::Arc::new(std::sync::Mutex::new(end));
    for token in highest + 1..u128::MAX {
        start.send(()).unwrap();
        let (name, end) = (format!("r/{}", token % NAMES), end.clone());
        opened.ledger.submit(
            raise(&name.clone(), token),
            Box::new(move |result| {
                result.unwrap();
                writeln!(std::io::stdout().lock(), "ack {name} {token}").unwrap();
                end.lock().unwrap().recv().unwrap();
            }),
        );
    }
}

#[test]
fn a_killed_run_is_found_as_unclean_with_its_settle_after() {
    let folder = fast_folder();
    let mut raising = spawn_child("file_killed::raises_until_it_is_killed", folder.path(), &[]);
    let mut lines = BufReader::new(raising.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("ack ")));
    // The lock belongs to the running process. The kernel releases it when the process ends.
    assert!(open(folder.path()).is_err());
    raising.kill().unwrap();
    raising.wait().unwrap();
    let opened = open(folder.path()).unwrap();
    assert!(!opened.found.clean);
    assert_eq!(opened.found.settle_after, ledger::SETTLE);
}
