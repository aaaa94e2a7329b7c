//! The names of resources outlast a restart, a take-over and a move of the marks.

use super::{Stage, assert_says, renamed, run, wait_for_standby};
use crate::harness::gate::{Gate, RULE, Setup, program, put, rule_with, start_with};
use crate::harness::released::older_program;
use crate::http::standby::wait_active;

/// Only the old name has the mark 34 after this.
fn rename_after_34(gate: &mut Gate) {
    gate.send(put("/a/k", 34)).assert_ok();
    gate.setup.rules = renamed();
    gate.reload();
}

fn restart(gate: &mut Gate) {
    assert_eq!(gate.stop(), Some(0));
    gate.start();
    wait_active(gate);
}

#[track_caller]
fn assert_refuses_33(gate: &Gate) {
    gate.send(put("/a/k", 33)).assert_status(412, "stale-token");
}

#[test]
fn old_names_outlast_restarts_until_they_are_forgotten_in_each_store() {
    let stage = Stage::new();
    let mut all = stage.setup("all", RULE);
    all.store = all.store.replace("/test/", "/all/");
    for setup in [Setup::default(), stage.setup("one", RULE), all] {
        let mut gate = setup.start(stage.stub.port);
        wait_active(&gate);
        rename_after_34(&mut gate);
        for _ in 0..2 {
            restart(&mut gate);
            assert_refuses_33(&gate);
            gate.wait_for_log("--forget-old-names");
            gate.reload();
        }
        assert_says(&gate.try_reload(&["--forget-old-names"]), 0, &[]);
        restart(&mut gate);
        gate.send(put("/a/k", 33)).assert_ok();
    }
}

#[test]
fn a_crash_and_a_start_with_other_rules_keep_the_old_names() {
    let (_stub, mut gate) = start_with(Setup::default());
    gate.send(put("/a/k", 34)).assert_ok();
    gate.setup.rules = rule_with(RULE, "mode: observe");
    gate.start();
    for rules in [renamed(), RULE.replace("bucket/", "third/")] {
        gate.setup.rules = rules;
        gate.start();
        assert_refuses_33(&gate);
    }
    gate.send(put("/a/k", 34)).assert_ok();
}

#[test]
fn a_standby_with_other_rules_takes_over_the_names_of_the_active_gate() {
    let stage = Stage::new();
    let mut first = stage.start("one", RULE);
    wait_active(&first);
    let second = stage.start("one", &renamed());
    second.reload();
    first.send(put("/a/k", 34)).assert_ok();
    first.stop();
    wait_active(&second);
    assert_refuses_33(&second);
}

#[test]
fn gates_that_restart_in_the_middle_of_a_rename_go_on_with_it() {
    let stage = Stage::new();
    let (mut a, mut b) = (stage.ready(RULE), stage.ready(RULE));
    rename_after_34(&mut a);
    for gate in [&mut a, &mut b] {
        restart(gate);
        assert_refuses_33(gate);
    }
    b.setup.rules = renamed();
    restart(&mut b);
    assert_refuses_33(&b);
    for gate in [&a, &b] {
        assert_says(&gate.try_reload(&["--forget-old-names"]), 0, &[]);
    }
    wait_for_standby(&stage.start("all", RULE), &["names some resources"]);
}

#[test]
fn old_names_move_with_the_marks() {
    let stage = Stage::new();
    let mut gate = Setup::default().start(stage.stub.port);
    rename_after_34(&mut gate);
    for (file, store) in [
        ("1", stage.setup("all", RULE).store),
        ("2", "{ kind: file, path: ./other }".into()),
    ] {
        gate.stop();
        assert_says(&run(&gate, &format!("store export {file}")), 0, &[]);
        let config = gate.folder.path().join("fencegate.yaml");
        let text = std::fs::read_to_string(&config).unwrap();
        std::fs::write(config, text.replace(&gate.setup.store, &store)).unwrap();
        assert_says(&run(&gate, &format!("store import {file}")), 0, &[]);
        gate.setup.store = store;
        gate.start();
        wait_active(&gate);
        assert_refuses_33(&gate);
    }
    gate.stop();
    assert_says(
        &run(&gate, "store inspect"),
        0,
        &["earlier names of the listener store"],
    );
    assert_says(&run(&gate, "store export"), 0, &["\"export\",\"format\":3"]);
    assert_says(
        &run(&gate, "store export --without-memos"),
        0,
        &["\"export\",\"format\":1"],
    );
}

#[test]
fn a_gate_does_not_serve_with_a_damaged_metadata_list() {
    let stage = Stage::new();
    let mut gate = Setup::default().start(stage.stub.port);
    gate.stop();
    let file = gate.folder.path().join("data/memo-names");
    let damaged = std::fs::read_to_string(&file)
        .unwrap()
        .replace("bucket/", "basket/");
    std::fs::write(file, &damaged).unwrap();
    assert!(!gate.try_start());
    gate.wait_for_log("memo-names can't be read: its checksum is wrong");
    stage.etcd.control().put("/test/memo:names", &damaged);
    for active in ["one", "all"] {
        let mut gate = stage.start(active, RULE);
        assert_eq!(gate.wait().code(), Some(1));
        gate.wait_for_log("/test/memo:names in etcd can't be read");
    }
}

#[test]
fn names_that_can_not_be_saved_give_a_warning_and_are_saved_later() {
    let (_stub, mut gate) = start_with(Setup::default());
    gate.limit_files(Some(10));
    gate.setup.rules = renamed();
    assert_says(&gate.try_reload(&[]), 0, &["not saved yet"]);
    gate.limit_files(None);
    gate.wait_for_log("are saved now");
}

#[test]
fn the_last_release_runs_on_a_store_with_metadata_lists_and_leaves_them() {
    let Some(older) = older_program() else { return };
    let stage = Stage::new();
    for setup in [
        Setup::default(),
        stage.setup("one", RULE),
        stage.setup("all", RULE),
    ] {
        let mut gate = setup.start(stage.stub.port);
        wait_active(&gate);
        gate.send(put("/b/k", 7)).assert_ok();
        gate.raise("bucket/a", 34);
        gate.setup.rules = renamed();
        gate.reload();
        for (program, rules) in [(older.clone(), RULE.into()), (program(), renamed())] {
            (gate.setup.program, gate.setup.rules) = (program, rules);
            restart(&mut gate);
            assert_refuses_33(&gate);
            gate.send(put("/b/k", 7)).assert_ok();
        }
        gate.stop();
    }
}
