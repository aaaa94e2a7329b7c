//! `store.path: ~/marks` is in the home folder, and marks in a folder that is named `~` are never left behind
//! silently. `check`, `serve` and `store` agree about it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use fencegate::internals::base::Token;
use fencegate::internals::marks::ledger::Ledger as _;
use fencegate::internals::marks::ledger::file::OfflineLedger;

use crate::harness::gate::{Gate, Setup, Stub, program, put};
use crate::stores::ledger::{change, fast_folder, open_with, raise};

/// A home folder, a configuration, and the folders `a` and `b` to start in.
struct Machine(tempfile::TempDir);

impl Machine {
    fn with(store_path: &str) -> Machine {
        let machine = Machine(fast_folder());
        for folder in ["my home's", "a", "b"] {
            fs::create_dir(machine.path(folder)).unwrap();
        }
        let text = format!(
            "store: {{ path: {store_path} }}\nadmin: {{ bind: \"127.0.0.1:0\" }}\nlisteners:\n  - {{ name: a, bind: \"127.0.0.1:0\", \
             upstream: {{ url: \"unix:/none\" }}, rules: [{{ name: r, match: {{}}, resource: r, token: {{ header: T }} }}] }}\n"
        );
        fs::write(machine.path("gate.yaml"), text).unwrap();
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs a line of the shell in a folder. Gives the exit code and all output.
    fn run(&self, folder: &str, line: &str) -> (Option<i32>, String) {
        let output = Command::new("sh")
            .args([
                "-c",
                &format!("fencegate() {{ \"$0\" \"$@\"; }}; exec 2>&1; {line}"),
            ])
            .arg(program())
            .current_dir(self.path(folder))
            .env("HOME", self.path("my home's"))
            .output()
            .unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    }

    /// What `check` says in a folder. `store` must say the same, and so must `serve` if it is a refusal.
    fn check(&self, folder: &str) -> (Option<i32>, String) {
        let (code, said) = self.run(folder, "fencegate check -c ../gate.yaml");
        let first = said.lines().next().unwrap().to_owned();
        let (_, of_store) = self.run(folder, "fencegate store inspect -c ../gate.yaml");
        assert!(
            first.contains(": ok") || of_store.starts_with(&first),
            "{said}{of_store}"
        );
        if code != Some(0) {
            assert_eq!(self.run(folder, "fencegate serve -c ../gate.yaml"), (code, said));
        }
        (code, first)
    }
}

fn fill(folder: &Path, token: u64) {
    let opened = open_with(folder, Duration::from_secs(1)).unwrap();
    change(&opened.ledger, raise("bucket/a", token.into())).unwrap();
    opened.ledger.close(true).unwrap();
}

#[test]
fn marks_in_a_folder_named_like_the_home_folder_are_told_and_the_command_unites_them() {
    type Stores = &'static [(&'static str, u64)];
    let table: [(&str, Stores, i32); 8] = [
        ("~/marks", &[("a/~/marks", 34)], 0),
        ("~/marks", &[("a/~/marks", 34), ("a/~/marks.moved", 33)], 0),
        ("$HOME/marks/", &[("a/$HOME/marks", 34)], 0),
        ("\"%h/marks\"", &[("a/%h/marks", 34)], 0),
        ("~/marks", &[("b/~/marks", 34)], 2),
        ("~/marks", &[("a/~/marks", 34), ("my home's/marks", 33)], 2),
        ("~/marks", &[("~/marks", 33), ("my home's/marks", 34)], 2),
        ("~/marks", &[("a/~/marks", 33), ("b/~/marks", 34)], 2),
    ];
    for (path, stores, expected) in table {
        let machine = Machine::with(path);
        for (folder, token) in stores {
            fill(&machine.path(folder), *token);
        }
        let (code, said) = machine.check("a");
        assert_eq!(code, Some(expected), "{stores:?}: {said}");
        let (_, command) = said.split_once("stop the gate and run: ").expect(&said);
        let (code, output) = machine.run("b", command);
        assert_eq!(code, Some(0), "{command}: {output}");
        let marks = OfflineLedger::read(&machine.path("my home's/marks"))
            .unwrap()
            .0
            .marks;
        assert_eq!(marks["bucket/a"].token, Token(34), "{stores:?}");
        assert!(machine.check("b").1.contains(": ok"), "{stores:?}");
    }
}

#[test]
fn a_path_that_may_mean_something_else_is_told_with_its_hint() {
    for (path, expected, words) in [
        ("~/marks", 0, "find / -path '*/~/marks/marks'"),
        ("\"~\"", 0, "starts there without marks"),
        ("~", 2, "\"~\" is the home folder"),
        ("~you/marks", 2, "write the whole path"),
        ("$STATE_DIRECTORY/marks", 0, "write ${STATE_DIRECTORY}"),
        ("\"%S/marks\"", 0, "/a/%S/marks"),
        ("file:///data/marks", 0, "write /data/marks"),
        ("etcd://ann:hunter2@127.0.0.1:2379", 0, "takes no URL"),
        ("./~/marks", 0, ": ok"),
    ] {
        let (code, said) = Machine::with(path).check("a");
        assert!(code == Some(expected) && said.contains(words), "{path}: {said}");
        assert!(!said.contains("hunter2"), "{said}");
    }
}

#[test]
fn marks_are_told_before_and_after_a_doubtful_path_is_corrected() {
    for (written, corrected) in [
        ("$HOME/marks", "${HOME}/marks"),
        ("~/x/marks", "${HOME}/x/marks"),
        ("$STATE_DIRECTORY", "${HOME}/state"),
        ("%S/marks", "../b/marks"),
        ("file:../b/marks", "../b/marks"),
        ("file://HERE/b/marks", "HERE/b/marks"),
    ] {
        let machine = Machine::with("PATH");
        let text = fs::read_to_string(machine.path("gate.yaml")).unwrap();
        let here = |path: &str| path.replace("HERE", machine.0.path().to_str().unwrap());
        let check = |path| {
            fs::write(
                machine.path("gate.yaml"),
                text.replace("PATH", &format!("{:?}", here(path))),
            )
            .unwrap();
            machine.check("a")
        };
        fill(&machine.path("a").join(here(written)), 34);
        let (code, said) = check(written);
        assert!(code == Some(0) && said.contains("there are marks in"), "{said}");
        let (_, said) = check(corrected);
        let (_, command) = said.split_once("stop the gate and run: ").expect(&said);
        let (code, output) = machine.run("b", command);
        assert_eq!(code, Some(0), "{command}: {output}");
        assert!(check(corrected).1.contains(": ok"), "{written}");
        let (_, marks) = machine.run("a", "fencegate store export -c ../gate.yaml");
        assert!(marks.contains("\"34\""), "{written}: {marks}");
    }
}

#[test]
fn the_warning_about_a_variable_inside_a_path_has_the_command_that_copies_its_marks() {
    let machine = Machine::with("data/$STAGE/marks");
    fill(&machine.path("a/data/$STAGE/marks"), 34);
    let (_, said) = machine.check("a");
    let (_, command) = said.split_once("correct the path, and run: ").expect(&said);
    let text = fs::read_to_string(machine.path("gate.yaml")).unwrap();
    fs::write(machine.path("gate.yaml"), text.replace("$STAGE", "prod")).unwrap();
    let (code, output) = machine.run("a", command);
    assert_eq!(code, Some(0), "{command}: {output}");
    let marks = OfflineLedger::read(&machine.path("a/data/prod/marks"))
        .unwrap()
        .0
        .marks;
    assert_eq!(marks["bucket/a"].token, Token(34));
}

#[test]
fn a_folder_needs_no_configuration_but_one_of_both_must_be_named() {
    let machine = Machine::with("data");
    fill(&machine.path("a/old"), 34);
    for verb in ["inspect --folder old", "--folder old inspect"] {
        let (code, said) = machine.run("a", &format!("fencegate store {verb}"));
        assert!(code == Some(0) && said.contains("bucket/a"), "{said}");
    }
    let (code, said) = machine.run("a", "fencegate store inspect --folder old -c none.yaml");
    assert!(code == Some(2) && said.contains("none.yaml"), "{said}");
    let (code, said) = machine.run("a", "fencegate store inspect");
    assert!(code == Some(2) && said.contains("--config FILE"), "{said}");
}

#[test]
fn without_a_home_folder_only_existing_marks_are_used() {
    let machine = Machine::with("~/marks");
    let run =
        |folder, verb: &str| machine.run(folder, &format!("unset HOME; fencegate {verb} -c ../gate.yaml"));
    let (code, said) = run("a", "check");
    assert!(code == Some(2) && said.contains("HOME is not set"), "{said}");
    assert_eq!(run("a", "explain GET /").0, Some(0), "it opens no store");
    fill(&machine.path("a/~/marks"), 34);
    let (code, said) = run("a", "store export");
    assert!(
        code == Some(0) && said.contains("\"34\"") && said.contains("warning"),
        "{said}"
    );
    assert_eq!(run("b", "check").0, Some(2));
}

fn start(stub: &Stub, home: &Path, path: &str) -> Gate {
    let setup = Setup {
        store: format!("{{ path: {path} }}"),
        environment: vec![("HOME", home.display().to_string())],
        ..Setup::default()
    };
    setup.start(stub.port)
}

#[test]
fn an_old_token_is_refused_after_a_start_from_another_folder() {
    let (stub, home) = (Stub::start(), fast_folder());
    let mut first = start(&stub, home.path(), "~/marks");
    first.send(put("/a/b", 34)).assert_ok();
    first.reload();
    assert_eq!(first.stop(), Some(0));
    assert!(!first.folder.path().join("~").exists());
    let second = start(&stub, home.path(), "~/marks");
    assert_eq!(second.send(put("/a/b", 33)).reason(), "stale-token");
}

#[test]
fn an_old_token_is_refused_with_the_marks_that_an_earlier_version_left() {
    let (stub, home) = (Stub::start(), fast_folder());
    let mut gate = start(&stub, home.path(), "./~/marks");
    gate.send(put("/a/b", 34)).assert_ok();
    assert_eq!(gate.stop(), Some(0));
    gate.setup.store = "{ path: ~/marks }".into();
    gate.start();
    gate.wait_for_log("below a folder that is named ~");
    assert_eq!(gate.send(put("/a/b", 33)).reason(), "stale-token");
    assert!(!home.path().join("marks").exists());
}

#[test]
fn an_empty_store_is_told_with_its_whole_path_whatever_the_log_shows() {
    for log in ["{ level: error }", "{ file: ~/gate.log }"] {
        let machine = Machine::with("data");
        // The gate ends by itself, because its admin address is taken.
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let text = fs::read_to_string(machine.path("gate.yaml")).unwrap();
        let text = format!("{text}log: {log}\n").replacen(
            "127.0.0.1:0",
            &taken.local_addr().unwrap().to_string(),
            1,
        );
        fs::write(machine.path("gate.yaml"), text).unwrap();
        let (_, said) = machine.run("a", "fencegate serve -c ../gate.yaml");
        assert!(said.contains("/a/data: the gate has no marks yet"), "{said}");
        assert_eq!(machine.path("my home's/gate.log").exists(), log.contains("file"));
    }
}

#[test]
fn the_moved_marks_of_init_are_noticed_from_any_folder() {
    let gone = fast_folder();
    let old_place = gone.path().join("old/fence.marks");
    let machine = Machine::with(old_place.to_str().unwrap());
    fill(&machine.path("fence.marks"), 34);
    for (folder, file) in [
        (".", "gate.yaml"),
        ("a", "../gate.yaml"),
        ("fence.marks", "../gate.yaml"),
    ] {
        for (verb, expected) in [("check", 0), ("serve", 2), ("store create", 2)] {
            let (code, said) = machine.run(folder, &format!("fencegate {verb} -c {file}"));
            assert_eq!(code, Some(expected), "{said}");
            assert!(
                said.contains("marks beside the configuration"),
                "{verb} in {folder}: {said}"
            );
        }
    }
    assert!(!old_place.exists());
    fill(&old_place, 33);
    let (_, said) = machine.run(".", "fencegate check -c gate.yaml");
    assert!(said.contains("there are marks both in"), "{said}");
}
