//! With `store.id`, a gate serves only from the marks that have this id.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::process::Command;

use regex::Regex;

use crate::harness::backends::run;
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, RULE, Setup, Stub, ask, program, put, rule_with, start_with};
use crate::harness::redis::Server;
use crate::http::standby::wait_active;

/// The keys of `store` for a place with this name.
type Place<'a> = &'a dyn Fn(&str) -> String;

fn folder(name: &str) -> String {
    format!("path: {name}")
}

fn prefix(etcd: &Etcd, active: &str) -> impl Fn(&str) -> String {
    move |name| {
        format!(
            "kind: etcd, endpoints: {:?}, active: {active}, prefix: /{name}/",
            etcd.endpoints()
        )
    }
}

#[track_caller]
fn assert_says(gate: &Gate, words: &str, code: i32, text: &str) -> String {
    let (found, said) = gate.command(words);
    assert!(
        found == Some(code) && said.contains(text),
        "{words}: {found:?} {said}"
    );
    said
}

fn id_in(text: &str) -> String {
    Regex::new("marks-[0-9a-f]{16}")
        .unwrap()
        .find(text)
        .unwrap()
        .as_str()
        .to_owned()
}

/// A stopped gate whose marks have the token 34, and their id.
fn identified(place: Place) -> (Stub, Gate, String) {
    let store = format!("{{ {} }}", place("first"));
    let rules = rule_with(RULE, "drain_timeout: 2s");
    let (stub, mut gate) = start_with(
        Setup {
            store,
            ..Setup::rules(&rules)
        }
        .settle_after("60s"),
    );
    wait_active(&gate);
    gate.raise("bucket/a", 34);
    let id = id_in(&assert_says(&gate, "store identify", 0, "id: "));
    assert_says(&gate, "store identify", 0, &id);
    assert_eq!(gate.stop(), Some(0));
    (stub, gate, id)
}

fn assert_refuses_33(gate: &mut Gate) {
    gate.start();
    wait_active(gate);
    gate.send(put("/a/1", 33)).assert_status(412, "stale-token");
    assert_eq!(gate.stop(), Some(0));
}

/// Gives the gate that has begun anew.
fn only_the_marks_of_the_id_serve(place: Place) -> Gate {
    let (_stub, mut gate, id) = identified(place);
    gate.setup.store = format!("{{ {}, id: {id} }}", place("first"));
    assert_refuses_33(&mut gate);
    assert_says(&gate, "store inspect", 0, &id);
    assert_says(&gate, "store create", 1, "nothing was changed");

    gate.setup.store = format!("{{ {}, id: another }}", place("first"));
    assert_says(&gate, "serve", 1, "belong to another gate");
    assert_says(&gate, "store identify", 1, "belong to another gate");

    gate.setup.store = format!("{{ {}, id: {id} }}", place("lost"));
    for words in ["serve", "serve", "store identify"] {
        assert_says(&gate, words, 1, "fencegate store create");
    }
    assert!(!gate.folder.path().join("lost").exists());
    assert_says(&gate, "store create", 0, &id);
    assert_says(&gate, "store create", 1, "nothing was changed");
    gate.start();
    wait_active(&gate);
    gate.send(put("/a/1", 35)).assert_status(503, "draining");
    let said = gate.log() + &assert_says(&gate, "fences waiting", 0, "may still take effect");
    assert!(
        !said.contains("cleanly") && !said.contains("active alone"),
        "{said}"
    );
    gate
}

#[test]
fn a_lost_folder_stops_the_start_until_the_operator_begins_anew() {
    let mut gate = only_the_marks_of_the_id_serve(&folder);
    gate.start();
    gate.wait_for_log("did not stop cleanly");
}

#[test]
fn a_wrong_prefix_stops_the_start_in_both_modes() {
    for active in ["one", "all"] {
        only_the_marks_of_the_id_serve(&prefix(&Etcd::one(), active));
    }
}

#[test]
fn the_id_moves_with_the_marks_and_no_import_changes_it() {
    let etcd = Etcd::one();
    let (_stub, mut gate, id) = identified(&folder);
    for (file, place) in [("one", prefix(&etcd, "all")("second")), ("two", folder("third"))] {
        assert_says(&gate, &format!("store export {file}"), 0, "1 mark");
        gate.setup.store = format!("{{ {place}, id: another }}");
        assert_says(&gate, &format!("store import {file}"), 1, "nothing was changed");
        gate.setup.store = format!("{{ {place}, id: {id} }}");
        assert_says(&gate, &format!("store import {file}"), 0, "1 new");
        assert_says(&gate, &format!("store import {file}"), 0, "0 new");
        assert_refuses_33(&mut gate);
    }
    assert_says(&gate, "store export", 0, "\"format\":4");
    assert_says(&gate, "store export --without-memos", 0, "\"format\":1");
    assert_says(&gate, "store export --without-memos plain", 0, "1 mark");

    gate.setup.store = "{ path: fourth, id: another }".into();
    assert_says(&gate, "store import plain", 0, "fencegate store identify");
    assert_says(&gate, "serve", 1, "these marks have no id");
    assert_says(&gate, "store identify", 0, "the id another");
    assert_refuses_33(&mut gate);
    gate.setup.store = "{ path: fourth }".into();
    assert_says(&gate, "store import one", 1, "nothing was changed");
}

#[test]
fn an_id_without_its_marks_does_not_count() {
    let (_stub, mut gate, id) = identified(&folder);
    for file in ["first/marks", "first/lock"] {
        fs::remove_file(gate.folder.path().join(file)).unwrap();
    }
    gate.setup.store = format!("{{ path: first, id: {id} }}");
    assert_says(&gate, "check", 0, "there are no marks here");
    assert_says(&gate, "serve", 1, "there are no marks here");
    gate.setup.store = format!("{{ kind: memory, id: {id} }}");
    assert_says(&gate, "check", 2, "store.id is for");
}

#[test]
fn only_init_with_strict_makes_the_marks_and_their_first_start_does_not_wait() {
    let (server, home) = (Server::start(), tempfile::tempdir().unwrap());
    let fencegate = |words: &str| run(Command::new(program()).args(words.split(' ')).current_dir(&home));
    let init = |options: &str| fencegate(&format!("init {options} redis://127.0.0.1:{}", server.port));
    let text = |name: &str| fs::read_to_string(home.path().join(name)).unwrap();
    assert!(
        init("-o plain.yaml")
            .assert_success()
            .out
            .contains("init --strict")
    );
    assert!(!text("plain.yaml").contains(" id:"));
    assert!(!home.path().join("plain.marks").exists());
    assert!(
        init("--add --strict -o plain.yaml")
            .assert_failure()
            .err
            .contains("store identify")
    );

    init("--strict").assert_success();
    let (id, marks) = (id_in(&text("fence.yaml")), home.path().join("fence.marks"));
    let store = format!("{{ path: {marks:?}, id: {id} }}");
    let (_stub, mut gate) = start_with(
        Setup {
            store,
            ..Setup::default()
        }
        .settle_after("60s"),
    );
    assert_eq!(ask("GET", "/readyz").send(gate.admin).json()["crash_wait_ms"], 0);
    gate.send(put("/a/1", 34)).assert_ok();
    gate.stop();

    fs::remove_file(home.path().join("fence.yaml")).unwrap();
    init("--strict").assert_success();
    assert_eq!(id_in(&text("fence.yaml")), id);
    assert_refuses_33(&mut gate);
    fs::remove_dir_all(marks).unwrap();
    assert!(
        fencegate("serve -c fence.yaml")
            .assert_failure()
            .err
            .contains("fencegate store create")
    );
}

#[test]
fn root_leaves_new_marks_to_the_owner_of_their_folder() {
    let (_stub, mut gate) = start_with(Setup::default());
    let marks = gate.folder.path().join("second");
    fs::create_dir(&marks).unwrap();
    if chown(&marks, Some(4242), None).is_err() {
        return crate::harness::skip("only root can give a folder away");
    }
    gate.setup.store = "{ path: second }".into();
    assert_says(&gate, "store create", 0, "id: ");
    let files = fs::read_dir(marks).unwrap();
    let owners: Vec<u32> = files
        .map(|file| file.unwrap().metadata().unwrap().uid())
        .collect();
    assert_eq!(owners, [4242; 3]);
}

#[test]
fn the_commands_name_the_hint_for_an_empty_prefix_and_for_a_restored_one() {
    let mut etcd = Etcd::one();
    let (_stub, mut gate, _) = identified(&prefix(&etcd, "all"));
    let copy = etcd.path("copy");
    etcd.snapshot(&copy);
    etcd.restore(&copy, "another");
    assert_says(&gate, "store inspect", 0, "fencegate store adopt");
    gate.setup.store = format!("{{ {} }}", prefix(&etcd, "all")("lost"));
    assert_says(&gate, "store adopt --reason lost", 1, "fencegate store create");
}
