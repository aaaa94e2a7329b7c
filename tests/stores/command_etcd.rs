//! `fencegate store` with marks in etcd: a move to etcd and back keeps everything, an import is refused
//! while an instance owns the prefix, and inspect and export change nothing.

use crate::stores::ledger;
use std::fs;
use std::process::Stdio;
use std::time::Duration;

use crate::harness::etcd::{Etcd, Instance, raise, reset, settings, wait_for};
use crate::stores::configured_store::{ConfiguredStore, SETTLE};
use fencegate::internals::marks::ledger::Ledger;
use fencegate::internals::marks::ledger::SettleAfter;
use fencegate::internals::marks::ledger::etcd::EtcdLedgerSettings;
use serde_json::Value;

const PREFIX: &str = "/fencegate/moved/";

fn etcd_store(etcd: &Etcd) -> ConfiguredStore {
    ConfiguredStore::with(&format!(
        "{{ kind: etcd, endpoints: [\"{}\"], prefix: {PREFIX}, owner_ttl: 3s }}",
        etcd.endpoint(0)
    ))
}

/// An instance with the same prefix.
fn instance(etcd: &Etcd) -> Instance {
    Instance::start(EtcdLedgerSettings {
        prefix: PREFIX.to_owned(),
        settle_after: SettleAfter::new(Duration::from_secs(7)),
        ..settings(etcd.endpoints())
    })
}

fn inspect(store: &ConfiguredStore) -> Value {
    serde_json::from_str(&store.run_ok(&["inspect", "--json", "--limit", "1000"])).unwrap()
}

/// The lines of an export without the first and the last one, which contain the time and the checksum.
fn lines(export: &str) -> Vec<&str> {
    let lines: Vec<&str> = export.lines().collect();
    lines[1..lines.len() - 1].to_vec()
}

#[test]
fn a_move_from_file_to_etcd_and_back_keeps_everything() {
    for clean in [true, false] {
        let etcd = Etcd::one();
        let (from, shared, back) = (ConfiguredStore::new(), etcd_store(&etcd), ConfiguredStore::new());
        from.fill(SETTLE, clean);
        let export = from.run_ok(&["export"]);
        shared.write("marks.jsonl", &export);
        let text = shared.run_ok(&["import", "marks.jsonl"]);
        assert!(text.contains("marks    3 new, 0 raised"), "{text}");
        assert!(text.contains("resets   2 added"), "{text}");
        let there = shared.run_ok(&["export"]);
        assert_eq!(lines(&there), lines(&export));
        let first: Value = serde_json::from_str(there.lines().next().unwrap()).unwrap();
        assert_eq!((&first["kind"], &first["clean"]), (&"etcd".into(), &clean.into()));
        assert_eq!(first["settle_after_ms"], 60_000);
        back.write("marks.jsonl", &there);
        back.run_ok(&["import", "marks.jsonl"]);
        assert_eq!(back.contents(), from.contents());
        // An instance that takes over finds the same state.
        let mut instance = instance(&etcd);
        let owner = instance.elected();
        assert_eq!(owner.marks["b"], 9);
        assert_eq!(owner.found.clean, clean);
        assert!(clean || owner.found.settle_after == SETTLE);
    }
}

#[test]
fn looking_changes_nothing() {
    let etcd = Etcd::one();
    let (from, shared) = (ConfiguredStore::new(), etcd_store(&etcd));
    for verb in ["inspect", "export"] {
        let (text, code) = shared.run_refused(&[verb]);
        assert!(text.contains("no gate has ever kept marks here"), "{text}");
        assert_eq!(code, 1);
    }
    from.fill(SETTLE, true);
    shared.write("marks.jsonl", from.run_ok(&["export"]));
    shared.run_ok(&["import", "--dry-run", "marks.jsonl"]);
    let (text, _) = shared.run_refused(&["inspect"]);
    assert!(text.contains("no gate has ever kept marks here"), "{text}");
    shared.run_ok(&["import", "marks.jsonl"]);
    let before = inspect(&shared);
    assert_eq!(
        (&before["owner"], &before["clean"]),
        (&"none".into(), &true.into())
    );
    shared.run_ok(&["export"]);
    shared.run_ok(&["import", "--dry-run", "marks.jsonl"]);
    assert_eq!(inspect(&shared), before);
    assert!(before["revision"].as_str().unwrap().parse::<u64>().unwrap() > 1);
}

#[test]
fn an_owner_is_named_and_keeps_an_import_out() {
    let etcd = Etcd::one();
    let (from, shared) = (ConfiguredStore::new(), etcd_store(&etcd));
    from.fill(SETTLE, true);
    shared.write("marks.jsonl", from.run_ok(&["export"]));
    let mut instance = instance(&etcd);
    let owner = instance.elected();
    owner.insist(&raise("a", 1));
    let before = inspect(&shared);
    assert_eq!(before["clean"], false);
    assert_ne!(before["owner"], "none");
    let output = shared.run(&["export"]);
    assert!(output.status.success());
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(
        said.contains("owns the marks and can still change them"),
        "{said}"
    );
    let (text, code) = shared.run_refused(&["import", "marks.jsonl"]);
    assert!(text.contains("owns the prefix; stop every gate"), "{text}");
    assert_eq!(code, 1);
    assert_eq!(inspect(&shared)["marks"], before["marks"]);
    owner.ledger.close(true).unwrap();
    drop(instance);
    shared.run_ok(&["import", "marks.jsonl"]);
}

#[test]
fn an_import_into_etcd_only_raises_and_adds_nothing_twice() {
    let etcd = Etcd::one();
    let (from, shared) = (ConfiguredStore::new(), etcd_store(&etcd));
    from.fill(SETTLE, false);
    shared.write("marks.jsonl", from.run_ok(&["export"]));
    let mut instance = instance(&etcd);
    let owner = instance.elected();
    for each in [raise("a", 6), raise("b", 8), reset("d", 1, "its own")] {
        owner.insist(&each);
    }
    owner.ledger.close(true).unwrap();
    drop(instance);
    let dry_run = shared.run_ok(&["import", "--dry-run", "marks.jsonl"]);
    let done = shared.run_ok(&["import", "marks.jsonl"]);
    assert_eq!(dry_run.replace("would be imported", "imported"), done);
    for words in [
        "raised  b: 8 -> 9",
        "stays   a: 6, which is higher than the export's 5",
        "1 new, 1 raised, 0 there already, 1 higher here",
        "not clean, settle_after 60s",
    ] {
        assert!(done.contains(words), "{done}");
    }
    let after = inspect(&shared);
    let tokens: Vec<&str> = after["marks"]
        .as_array()
        .unwrap()
        .iter()
        .map(|mark| mark["token"].as_str().unwrap())
        .collect();
    assert_eq!(tokens, ["6", "9", "7.1", "1"]);
    assert_eq!(after["reset_count"], 3);
    assert_eq!(
        (&after["clean"], &after["settle_after_ms"]),
        (&false.into(), &60_000.into())
    );
    let again = shared.run_ok(&["import", "marks.jsonl"]);
    assert!(
        again.contains("0 new, 0 raised, 2 there already, 1 higher"),
        "{again}"
    );
    assert!(again.contains("0 added, 2 there already"), "{again}");
    assert_eq!(inspect(&shared)["marks"], after["marks"]);
}

#[test]
fn an_import_that_is_killed_is_unclean_and_goes_on_when_it_is_done_again() {
    let etcd = Etcd::one();
    let (from, shared) = (ConfiguredStore::new(), etcd_store(&etcd));
    let opened = ledger::open(&from.folder()).unwrap();
    let responses: Vec<_> = (0..5000)
        .map(|n| ledger::submit(&opened.ledger, raise(&format!("r/{n}"), 7)))
        .collect();
    responses
        .into_iter()
        .for_each(|response| response.recv().unwrap().unwrap());
    opened.ledger.close(false).unwrap();
    drop(opened);
    shared.write("marks.jsonl", from.run_ok(&["export"]));
    let mut child = shared
        .command(&["import", "marks.jsonl"])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    // Kills the import in the middle if it is slow enough. The checks below also hold if it has ended.
    wait_for("a mark or the end", || {
        let begun = shared.run(&["inspect", "--json"]).stdout;
        let marks =
            serde_json::from_slice(&begun).map_or(0, |seen: Value| seen["mark_count"].as_u64().unwrap());
        (marks > 0 || child.try_wait().unwrap().is_some()).then_some(())
    });
    let _ended_already = child.kill();
    child.wait().unwrap();
    let after_kill = inspect(&shared);
    assert_eq!(
        (&after_kill["clean"], &after_kill["settle_after_ms"]),
        (&false.into(), &7_000.into())
    );
    // The killed import owns the prefix until its lease ends. Until then, another import is refused.
    let done = wait_for("the end of the lease", || {
        let output = shared.run(&["import", "marks.jsonl"]);
        output
            .status
            .success()
            .then(|| String::from_utf8(output.stdout).unwrap())
    });
    assert!(done.contains("not clean, settle_after 7s"), "{done}");
    assert_eq!(inspect(&shared)["mark_count"], 5000);
}

#[test]
fn an_operators_word_is_taken_where_there_is_something_to_adopt() {
    let etcd = Etcd::one();
    let (folder, shared) = (ConfiguredStore::new(), etcd_store(&etcd));
    let (text, code) = folder.run_refused(&["adopt", "--reason", "restored"]);
    assert!(text.contains("only marks in etcd can be adopted"), "{text}");
    assert_eq!(code, 2);
    let (text, code) = shared.run_refused(&["adopt", "--reason", "restored"]);
    assert!(text.contains("there is nothing to adopt"), "{text}");
    assert_eq!(code, 1);
    folder.fill(SETTLE, true);
    shared.write("marks.jsonl", folder.run_ok(&["export"]));
    shared.run_ok(&["import", "marks.jsonl"]);
    let text = shared.run_ok(&["adopt", "--reason", "restored"]);
    assert!(text.contains("belongs to the cluster"), "{text}");
    assert_eq!(inspect(&shared)["clean"], false);
}

#[test]
fn an_etcd_that_does_not_answer_is_said_to() {
    let etcd = Etcd::one();
    let shared = etcd_store(&etcd);
    shared.write("marks.jsonl", "");
    drop(etcd);
    let (text, code) = shared.run_refused(&["inspect"]);
    assert!(
        text.to_lowercase().contains("etcd") || text.contains("http://127.0.0.1"),
        "{text}"
    );
    assert_eq!(code, 1);
    assert!(fs::metadata(shared.path("marks.jsonl")).is_ok());
}
