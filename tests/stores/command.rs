//! `fencegate store`: inspect and export change nothing. An import is complete or has no effect, and never
//! lowers a mark.

use crate::stores::ledger;
use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use crate::stores::configured_store::{ConfiguredStore, SETTLE};
use crate::stores::ledger::{change, open, open_with, raise, reset};
use fencegate::internals::marks::ledger::Ledger;

#[test]
fn inspect_and_export_leave_a_store_as_they_found_it() {
    for clean in [true, false] {
        let store = ConfiguredStore::new();
        store.fill(SETTLE, clean);
        let before = store.bytes();
        let text = store.run_ok(&["inspect"]);
        assert!(text.contains("marks    3\nresets   2\n"), "{text}");
        let marker = if clean {
            "clean (settle_after 60s)"
        } else {
            "not clean, settle_after 60s"
        };
        assert!(text.contains(marker), "{text}");
        store.run_ok(&["export"]);
        store.run_ok(&["export", "marks.jsonl"]);
        assert_eq!(store.bytes(), before);
        assert_eq!(open(&store.folder()).unwrap().found.clean, clean);
    }
}

#[test]
fn a_store_left_by_a_kill_is_read_without_being_repaired() {
    let (running, store) = (ConfiguredStore::new(), ConfiguredStore::new());
    let opened = open_with(&running.folder(), SETTLE).unwrap();
    for n in 0..200 {
        change(&opened.ledger, raise(&format!("r/{n}"), 7)).unwrap();
    }
    // The state after a kill: the database file was not closed.
    fs::create_dir(store.folder()).unwrap();
    for (file, bytes) in running.bytes() {
        fs::write(store.folder().join(file.file_name().unwrap()), bytes).unwrap();
    }
    drop(opened);
    let before = store.bytes();
    let contents = store.contents();
    assert_eq!(contents.marks.len(), 200);
    assert!(!contents.found.clean);
    assert_eq!(contents.found.settle_after, SETTLE);
    assert!(
        store
            .run_ok(&["inspect", "--limit", "1"])
            .contains("marks    200")
    );
    assert_eq!(store.bytes(), before);
}

#[test]
fn an_export_that_is_killed_leaves_the_store_as_it_was() {
    for clean in [true, false] {
        let store = ConfiguredStore::new();
        store.fill(SETTLE, true);
        let opened = open_with(&store.folder(), SETTLE).unwrap();
        let responses: Vec<_> = (0..2000)
            .map(|n| ledger::submit(&opened.ledger, raise(&format!("more/{n}"), 1)))
            .collect();
        responses
            .into_iter()
            .for_each(|response| response.recv().unwrap().unwrap());
        opened.ledger.close(clean).unwrap();
        drop(opened);
        let before = store.bytes();
        // The output is larger than a pipe's buffer, so the export is still running when its first byte
        // arrives.
        let mut child = store.command(&["export"]).stdout(Stdio::piped()).spawn().unwrap();
        let mut first = [0];
        child.stdout.as_mut().unwrap().read_exact(&mut first).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(store.bytes(), before);
        assert_eq!(open(&store.folder()).unwrap().found.clean, clean);
    }
}

#[test]
fn a_move_from_file_to_file_keeps_everything() {
    for clean in [true, false] {
        let (from, to) = (ConfiguredStore::new(), ConfiguredStore::new());
        from.fill(SETTLE, clean);
        let export = from.run_ok(&["export"]);
        to.write("marks.jsonl", &export);
        let text = to.run_ok(&["import", "marks.jsonl"]);
        assert!(text.contains("marks    3 new, 0 raised"), "{text}");
        assert!(text.contains("resets   2 added, 0 there already"), "{text}");
        assert_eq!(to.contents(), from.contents());
        // The second export is the same, except for its time and its checksum.
        let lines = |text: &str| -> Vec<String> { text.lines().skip(1).take(5).map(String::from).collect() };
        assert_eq!(lines(&to.run_ok(&["export"])), lines(&export));
        let opened = open(&to.folder()).unwrap();
        assert_eq!(opened.found.clean, clean);
        assert_eq!(opened.marks["b"], 9);
    }
}

#[test]
fn an_export_comes_through_pipes() {
    let (from, to) = (ConfiguredStore::new(), ConfiguredStore::new());
    from.fill(SETTLE, true);
    let export = from.run_ok(&["export", "-"]);
    let mut child = to
        .command(&["import", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(export.as_bytes()).unwrap();
    assert!(child.wait_with_output().unwrap().status.success());
    assert_eq!(to.contents(), from.contents());
}

#[test]
fn an_import_only_raises_and_says_what_stays() {
    let (from, to) = (ConfiguredStore::new(), ConfiguredStore::new());
    from.fill(SETTLE, true);
    from.run_ok(&["export", "marks.jsonl"]);
    fs::copy(from.path("marks.jsonl"), to.path("marks.jsonl")).unwrap();
    let opened = open_with(&to.folder(), Duration::from_secs(5)).unwrap();
    for each in [raise("a", 6), raise("b", 8), reset("d", 1, "its own")] {
        change(&opened.ledger, each).unwrap();
    }
    opened.ledger.close(true).unwrap();
    drop(opened);
    let before = to.bytes();
    let dry_run = to.run_ok(&["import", "--dry-run", "marks.jsonl"]);
    assert_eq!(to.bytes(), before);
    let done = to.run_ok(&["import", "marks.jsonl"]);
    assert_eq!(dry_run.replace("would be imported", "imported"), done);
    for words in [
        "raised  b: 8 -> 9",
        "stays   a: 6, which is higher than the export's 5",
        "1 new, 1 raised, 0 there already, 1 higher here",
        "2 added, 0 there already",
    ] {
        assert!(done.contains(words), "{done}");
    }
    let after = to.contents();
    let tokens: Vec<(&str, u128)> = after
        .marks
        .iter()
        .map(|(name, mark)| (&**name, mark.token.0))
        .collect();
    assert_eq!(tokens, [("a", 6), ("b", 9), ("c", 7 << 64 | 1), ("d", 1)]);
    let reasons: Vec<&str> = after.resets.iter().map(|entry| &*entry.audit.reason).collect();
    assert_eq!(reasons, ["its own", "a typo", "another\none"]);
    assert!(after.found.clean);
    // A second import has nothing to do.
    let again = to.run_ok(&["import", "marks.jsonl"]);
    assert!(
        again.contains("0 new, 0 raised, 2 there already, 1 higher"),
        "{again}"
    );
    assert!(again.contains("0 added, 2 there already"), "{again}");
    assert_eq!(to.contents(), after);
}

#[test]
fn an_unclean_side_makes_the_target_unclean_with_its_time() {
    let seconds = Duration::from_secs;
    for (from_clean, to_clean, expected) in [
        (true, true, (true, 90)),
        (false, true, (false, 60)),
        (true, false, (false, 90)),
        (false, false, (false, 90)),
    ] {
        let (from, to) = (ConfiguredStore::new(), ConfiguredStore::new());
        from.fill(seconds(60), from_clean);
        to.fill(seconds(90), to_clean);
        from.run_ok(&["export", "marks.jsonl"]);
        fs::copy(from.path("marks.jsonl"), to.path("marks.jsonl")).unwrap();
        to.run_ok(&["import", "marks.jsonl"]);
        let found = to.contents().found;
        assert_eq!(
            (found.clean, found.settle_after),
            (expected.0, seconds(expected.1))
        );
        let opened = open_with(&to.folder(), seconds(1)).unwrap();
        assert_eq!(opened.found, found);
    }
}

#[test]
fn an_export_that_is_not_whole_changes_nothing() {
    let (from, to) = (ConfiguredStore::new(), ConfiguredStore::new());
    from.fill(SETTLE, true);
    let export = from.run_ok(&["export"]);
    let cut: String = export.lines().take(4).map(|line| format!("{line}\n")).collect();
    let changed = export.replace("\"token\":\"9\"", "\"token\":\"8\"");
    for (bad, position, words) in [
        (&*cut, "bad.jsonl:5: ", "the end of the export is missing"),
        (
            &*changed,
            "bad.jsonl:7: ",
            "the checksum or the number of lines is wrong",
        ),
        ("", "bad.jsonl:1: ", "the end of the export is missing"),
        ("{\"fences\":[]}\n", "bad.jsonl:1: ", "not a line of an export"),
    ] {
        to.write("bad.jsonl", bad);
        let (text, code) = to.run_refused(&["import", "bad.jsonl"]);
        assert!(text.starts_with(position) && text.contains(words), "{text}");
        assert_eq!(code, 1);
        assert!(!to.folder().exists());
    }
    to.fill(SETTLE, false);
    let before = to.bytes();
    to.write("bad.jsonl", &cut);
    to.run_refused(&["import", "bad.jsonl"]);
    assert_eq!(to.bytes(), before);
}

#[test]
fn tokens_of_another_kind_are_refused_whole() {
    let (from, to) = (ConfiguredStore::new(), ConfiguredStore::new());
    from.fill(SETTLE, true);
    from.run_ok(&["export", "marks.jsonl"]);
    let opened = open(&to.folder()).unwrap();
    change(&opened.ledger, raise("c", 1)).unwrap();
    opened.ledger.close(true).unwrap();
    drop(opened);
    let before = to.contents();
    fs::copy(from.path("marks.jsonl"), to.path("marks.jsonl")).unwrap();
    let (text, code) = to.run_refused(&["import", "marks.jsonl"]);
    assert!(text.contains("c: integer here, pair in the export"), "{text}");
    assert_eq!(code, 1);
    assert_eq!(to.contents(), before);
}

#[test]
fn a_store_that_an_instance_has_open_is_left_alone() {
    let (from, store) = (ConfiguredStore::new(), ConfiguredStore::new());
    from.fill(SETTLE, true);
    from.run_ok(&["export", "marks.jsonl"]);
    fs::copy(from.path("marks.jsonl"), store.path("marks.jsonl")).unwrap();
    let opened = open(&store.folder()).unwrap();
    change(&opened.ledger, raise("a", 1)).unwrap();
    for verb in [
        &["inspect"][..],
        &["export"],
        &["import", "marks.jsonl"],
        &["import", "--dry-run", "marks.jsonl"],
    ] {
        let (text, code) = store.run_refused(verb);
        assert!(text.contains("a gate has these marks open; stop it"), "{text}");
        assert_eq!(code, 1);
    }
    // This also holds without the lock file, because the marks file itself is locked too.
    fs::remove_file(store.folder().join("lock")).unwrap();
    let (text, _) = store.run_refused(&["export"]);
    assert!(text.contains("a gate has these marks open"), "{text}");
}

#[test]
fn where_no_store_was_made_none_is_made_by_looking() {
    let store = ConfiguredStore::new();
    for verb in ["inspect", "export"] {
        let (text, code) = store.run_refused(&[verb]);
        assert!(text.contains("no gate has ever kept marks here"), "{text}");
        assert_eq!(code, 1);
    }
    let from = ConfiguredStore::new();
    from.fill(SETTLE, false);
    from.run_ok(&["export", "marks.jsonl"]);
    fs::copy(from.path("marks.jsonl"), store.path("marks.jsonl")).unwrap();
    let text = store.run_ok(&["import", "--dry-run", "marks.jsonl"]);
    assert!(text.starts_with("would be imported into file "), "{text}");
    assert!(text.contains("marks    3 new"), "{text}");
    assert!(!store.folder().exists());
    // If the marks of a used store are missing, the error is another one.
    store.fill(SETTLE, true);
    fs::remove_file(store.folder().join("marks")).unwrap();
    for verb in [
        &["inspect"][..],
        &["import", "marks.jsonl"],
        &["import", "--dry-run", "marks.jsonl"],
    ] {
        let (text, _) = store.run_refused(verb);
        assert!(
            text.contains("the file is missing, but this folder was in use"),
            "{text}"
        );
    }
}

#[test]
fn an_earlier_export_is_never_written_over() {
    let store = ConfiguredStore::new();
    store.fill(SETTLE, true);
    store.run_ok(&["export", "marks.jsonl"]);
    let before = fs::read(store.path("marks.jsonl")).unwrap();
    let (text, code) = store.run_refused(&["export", "marks.jsonl"]);
    assert!(text.contains("name a new file"), "{text}");
    assert_eq!(code, 1);
    assert_eq!(fs::read(store.path("marks.jsonl")).unwrap(), before);
    let (text, _) = store.run_refused(&["export", "nowhere/marks.jsonl"]);
    assert!(text.contains("nowhere/marks.jsonl can't be made"), "{text}");
}

#[test]
fn an_import_that_is_killed_is_found_whole_or_not_at_all() {
    let from = ConfiguredStore::new();
    let opened = open(&from.folder()).unwrap();
    let responses: Vec<_> = (0..3000)
        .map(|n| ledger::submit(&opened.ledger, raise(&format!("r/{n}"), 7)))
        .collect();
    responses
        .into_iter()
        .for_each(|response| response.recv().unwrap().unwrap());
    opened.ledger.close(true).unwrap();
    drop(opened);
    from.run_ok(&["export", "marks.jsonl"]);
    let rounds: u64 = if ledger::is_long_run() { 200 } else { 12 };
    let (mut whole, mut none) = (0, 0);
    for round in 0..rounds {
        let to = ConfiguredStore::new();
        to.fill(SETTLE, false);
        let before = to.contents();
        fs::copy(from.path("marks.jsonl"), to.path("marks.jsonl")).unwrap();
        let mut child = to
            .command(&["import", "marks.jsonl"])
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        kill_after_changes(&mut child, &to.folder(), round);
        let after = to.contents();
        if after == before {
            none += 1;
        } else {
            assert_eq!(after.marks.len(), 3003);
            assert_eq!(after.found, before.found);
            whole += 1;
        }
    }
    println!("{whole} imports were complete, {none} had no effect");
}

/// Waits until the store's file has changed `changes` times or the process has ended, and then kills the
/// process.
fn kill_after_changes(child: &mut std::process::Child, folder: &Path, changes: u64) {
    let look = || fs::metadata(folder.join("marks")).map(|meta| (meta.len(), meta.modified().unwrap()));
    let (mut last, mut seen) = (look().unwrap(), 0);
    while child.try_wait().unwrap().is_none() && seen < changes {
        let now = look().unwrap();
        if now != last {
            (last, seen) = (now, seen + 1);
        }
    }
    let _ended_already = child.kill();
    child.wait().unwrap();
}

#[test]
fn inspect_shows_what_is_asked_for() {
    let store = ConfiguredStore::new();
    store.fill(SETTLE, true);
    let text = store.run_ok(&["inspect", "--prefix", "b"]);
    assert!(
        text.contains("b         9      integer  2023-11-14T22:13:20.000Z"),
        "{text}"
    );
    assert!(!text.contains("7.1"), "{text}");
    assert!(text.contains("another\\u{a}one"), "{text}");
    let text = store.run_ok(&["inspect", "--limit", "1"]);
    assert!(text.contains("there are more marks"), "{text}");
    assert!(text.contains("another") && !text.contains("a typo"), "{text}");
    let value: serde_json::Value = serde_json::from_str(&store.run_ok(&["inspect", "--json"])).unwrap();
    assert_eq!(value["kind"], "file");
    assert_eq!(value["format"], 1);
    assert_eq!(value["clean"], true);
    assert_eq!(value["settle_after_ms"], 60_000);
    assert_eq!(
        (&value["mark_count"], &value["reset_count"]),
        (&3.into(), &2.into())
    );
    assert_eq!(value["marks"][2]["token"], "7.1");
    assert_eq!(value["resets"][0]["reason"], "another\none");
    assert_eq!(value["more"], false);
}

#[test]
fn a_store_in_memory_has_nothing_to_look_at() {
    let store = ConfiguredStore::new();
    let config = fs::read_to_string(store.path("gate.yaml")).unwrap();
    store.write(
        "gate.yaml",
        config.replace("kind: file, path: ./data", "kind: memory"),
    );
    let (text, code) = store.run_refused(&["inspect"]);
    assert!(text.contains("fencegate fences list"), "{text}");
    assert_eq!(code, 2);
}

#[test]
fn a_damaged_store_is_not_written_out() {
    let store = ConfiguredStore::new();
    store.fill(SETTLE, true);
    let file = store.folder().join("marks");
    let mut bytes = fs::read(&file).unwrap();
    for at in (4096..bytes.len()).step_by(64) {
        bytes[at] ^= 0x55;
    }
    fs::write(&file, &bytes).unwrap();
    let (text, code) = store.run_refused(&["export", "marks.jsonl"]);
    assert!(text.contains("the marks are damaged"), "{text}");
    assert_eq!(code, 1);
    assert!(!store.path("marks.jsonl").exists());
    assert_eq!(fs::read(&file).unwrap(), bytes);
}
