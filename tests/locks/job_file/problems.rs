//! A wrong file starts nothing. Each problem has its line and its hint, and shows no secret.

use super::{Folder, LOCK, assert_ends};
use crate::harness::programs::write_script;
use crate::locks::hold::run;

#[test]
fn all_problems_come_at_once() {
    let job =
        "lock: ${UNSET}\nat_mots: 1h\nttl: 60\nstrict: maybe\nif_busy: skipp\nvia: { A: gate }\nparties: 0\n";
    let (code, printed) = Folder::with(job).hold("");
    for words in [
        "job.yaml:1:1: the job's file lacks the key \"command\"",
        "job.yaml:1:7: the environment variable UNSET is not set",
        "job.yaml:2:1: unknown key \"at_mots\"; did you mean \"at_most\"?",
        "job.yaml:3:6: ttl: \"60\" has no unit",
        "job.yaml:4:9: strict: \"maybe\" is neither true nor false",
        "job.yaml:5:10: if_busy: \"skipp\" is not known",
        "job.yaml:6:8: --via A: ",
        "job.yaml:7:10: parties: 0 is not in 1..",
    ] {
        assert_ends((code, printed.clone()), 125, words);
    }
}

#[test]
fn a_wrong_key_is_named_with_its_line() {
    for (lines, words) in [
        (
            "wait: 1s\nif_busy: skip",
            "4:1: if_busy: skip cannot be used with wait",
        ),
        (
            "try: true\nif_busy: wait",
            "4:1: try cannot be used with if_busy: wait",
        ),
        ("exact: true", "3:1: exact needs strict"),
        ("direct: none", "3:9: direct needs catch"),
        (
            "at-most: 1h\nat_most: 2h",
            "4:1: the key \"at_most\" is here twice",
        ),
        (
            "name: [a, b]\nlock_name: c",
            "4:1: lock_name at the top is for one lock",
        ),
        ("may_skip: A", "3:11: --may-skip names none"),
        ("name:", "name must be one value, or a list, and this is empty"),
        ("via: http://me:s3cret@127.0.0.1:1", "3:6: --via is not NAME=URL"),
        (
            "via: { A=http://me:s3cret@127.0.0.1:1 }",
            "each value in via must be a URL",
        ),
        ("via: { A: 'ftp://me:s3cret@127.0.0.1:1' }", "3:8: --via A: "),
        (
            "catch: { store: 'redis://:s3cret@127.0.0.1:1' }",
            "3:10: --catch needs",
        ),
        ("via: { A: ${A} }", "a value with ${NAME} needs quotes"),
        (
            "env_file: none.env",
            "none.env: the file of variables can't be read",
        ),
        ("env_file: job.env", "job.env:2:1: this value has $"),
    ] {
        let folder =
            Folder::with(format!("{LOCK}command: [echo]\n{lines}\n")).and("job.env", "A=b\nB=s3cret$A");
        assert_ends(folder.hold(""), 125, words);
    }
}

#[test]
fn a_wrong_lock_is_named_with_its_line() {
    for (lock, words) in [
        ("name: a", "1:1: the job's file lacks the key \"lock\""),
        ("lock: []", "2:1: lock is an empty list"),
        ("lock: ftp://me:s3cret@127.0.0.1:1/a", "job.yaml:2:7: "),
        ("lock: postgres://me:s3cret@127.0.0.1:port/app", "job.yaml:2:7: "),
        ("lock: { name: a }", "lock lacks the key \"url\""),
        (
            "lock: [exec:a, exec:b]\nname: a",
            "3:1: name at the top is only for a lock that is one URL",
        ),
    ] {
        assert_ends(
            Folder::with(format!("command: [echo]\n{lock}\n")).hold(""),
            125,
            words,
        );
    }
}

#[test]
fn the_command_never_gets_the_direct_value_of_a_variable_that_hold_sets() {
    let via = "via: { DB: 'postgres://127.0.0.1:1/app' }";
    for (lines, flags, name) in [
        (format!("command: [psql, '${{DB}}']\n{via}"), "", "DB"),
        (format!("command: [sh, -c, 'psql ${{DB:-x}}']\n{via}"), "", "DB"),
        (format!("command: [psql, $DB]\n{via}"), "", "DB"),
        (format!("command: psql ${{DB}}\n{via}"), "", "DB"),
        (
            "command: [psql, '${DB}']".into(),
            "--via DB=postgres://127.0.0.1:1/app",
            "DB",
        ),
        ("command: [echo, '${FENCING_TOKEN}']".into(), "", "FENCING_TOKEN"),
    ] {
        let folder = Folder::with(format!("{LOCK}env_file: job.env\n{lines}"));
        let ended = folder
            .and("job.env", "DB=postgres://me:s3cret@127.0.0.1:2/app")
            .hold(flags);
        assert_ends(ended, 125, &format!("[sh, -c, 'exec ./job \"${name}\"']"));
    }
}

#[test]
fn what_is_no_job_s_file_is_told_so_by_each_verb() {
    let folder = Folder::with("# nothing\n")
        .and("fence.yaml", "listeners: []\n")
        .and("script", "#!/bin/sh\n./job s3cret\n");
    for (verb, code) in [("hold", 125), ("verify", 2)] {
        for (file, words) in [
            (
                "job.yaml",
                "the file is empty; it needs at least lock and command",
            ),
            ("fence.yaml", "this is the configuration of a gate"),
            ("none.yaml", "none.yaml: the job's file can't be read"),
            ("script", "the job's file must be a map of keys"),
        ] {
            assert_ends(run(folder.command(&format!("{verb} -f {file}"))), code, words);
        }
    }
}

#[test]
fn the_gate_names_a_job_s_file_as_such() {
    let folder = Folder::with(format!("{LOCK}command: [echo]"));
    let ended = run(folder.command("check -c job.yaml"));
    assert_ends(ended, 2, "job.yaml:2:1: this is a job's file");
}

#[test]
fn flags_alone_must_be_complete_and_fit_together() {
    for (words, code, wanted) in [
        ("hold --lock exec:a", 125, "<COMMAND>"),
        ("hold -- echo", 125, "--lock <URL>"),
        ("hold --lock exec:a --exact -- echo", 125, "--strict"),
        (
            "hold --lock exec:a --if-busy skip --wait 1s -- echo",
            125,
            "--if-busy skip cannot be used with --wait",
        ),
        (
            "verify --lock exec:a --try --wait 1s",
            2,
            "--try cannot be used with --wait",
        ),
        ("verify --lock exec:a --if-busy skip", 2, "unexpected argument"),
    ] {
        assert_ends(run(Folder::with("").command(words)), code, wanted);
    }
}

#[test]
fn a_program_that_is_there_but_does_not_start_gets_its_hint() {
    let folder = Folder::with(format!("{LOCK}command: [nightly-job]\n")).and("nightly-job", "");
    assert_ends(folder.hold(""), 127, "write ./nightly-job");
    write_script(&folder.0.path().join("crlf"), "#!/bin/sh\r\ntrue\r\n");
    assert_ends(folder.hold("-- ./crlf"), 127, "without CRLF");
}
