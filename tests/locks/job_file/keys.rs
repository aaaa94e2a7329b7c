//! What the keys mean, and how flags override them.

use super::{Folder, LOCK, assert_ends, assert_prints};
use crate::harness::gate::program;
use crate::harness::pages::page;
use crate::harness::redis::Server;
use crate::locks::hold::run;

fn durable_redis(more: &str) -> Server {
    Server::with(&["appendonly yes", "appendfsync always", more])
}

#[test]
fn numbers_and_words_of_yaml_keep_their_text() {
    let command = "command: [sh, -c, 'echo $FENCING_LOCK \"$@\"', sh, 010, 1.50, no, '', -n, $$HOME]";
    let folder = Folder::with(format!("{LOCK}name: 042\n{command}"));
    assert_prints(folder.hold(""), "042 010 1.50 no  -n $HOME\n");
}

#[test]
fn paths_count_from_the_folder_in_which_the_file_really_is() {
    let job = "lock: exec:cat token\nenv_file: job.env\ncommand: [./sh, -c, 'echo $A $FENCING_TOKEN ${PWD}']";
    let folder = Folder::with("")
        .and("real/job.yaml", job)
        .and("real/token", "7")
        .and("real/job.env", "A=inside")
        .and("job.env", "A=outside");
    let top = folder.0.path().canonicalize().unwrap();
    std::os::unix::fs::symlink("/bin/sh", top.join("real/sh")).unwrap();
    std::os::unix::fs::symlink("real/job.yaml", top.join("link.yaml")).unwrap();
    for (arguments, wanted) in [
        ("real/job.yaml", "inside"),
        ("link.yaml", "inside"),
        ("link.yaml --env-file job.env", "outside"),
    ] {
        let ended = run(folder.command(&format!("hold -f {arguments}")));
        assert_prints(ended, &format!("{wanted} 7 {}/real\n", top.display()));
    }
}

#[test]
fn the_env_file_wins_and_feeds_the_keys_the_login_and_the_job() {
    let server = durable_redis("requirepass s3cret");
    let job = "lock: redis://127.0.0.1:${PORT}\nname: ${JOB}\nenv_file: job.env\ncommand: [printenv, JOB, FENCING_LOCK]";
    let variables = format!("export PORT={} JOB=own\nREDISCLI_AUTH='s3cret'\n", server.port);
    let folder = Folder::with(job).and("job.env", variables);
    let mut command = folder.command("hold -f job.yaml");
    command.env("JOB", "inherited").env("REDISCLI_AUTH", "wrong");
    assert_prints(run(command), "own\nown\n");
    let flags = format!(
        "--lock redis://127.0.0.1:{}/a --no-via --env-file job.env",
        server.port
    );
    assert_prints(
        run(folder.command(&format!("hold {flags} -- printenv JOB"))),
        "own\n",
    );
}

#[test]
fn several_locks_have_their_own_names() {
    let server = durable_redis("");
    let url = format!("redis://127.0.0.1:{}", server.port);
    let folder = Folder::with(format!(
        "lock:\n- {{ url: '{url}', name: [a, b] }}\n- {url}/c\n- {{ url: '{url}', name: d, lock_name: e }}\n\
         command: [sh, -c, 'echo $FENCING_TOKENS | tr -d 0-9']"
    ));
    assert_prints(folder.hold(""), "a=,b=,c=,e=\n");
    assert_ends(
        folder.hold("--name x"),
        125,
        "--name can't tell which of the several locks",
    );
}

#[test]
fn a_flag_overrides_its_key_and_leaves_the_others() {
    let command = "command: [printenv, FENCING_LOCK, FENCING_TOKEN]";
    let folder = Folder::with(format!("{LOCK}name: a\n{command}"));
    assert_prints(folder.hold("--name b"), "b\n7\n");
    assert_prints(folder.hold("-- echo other"), "other\n");
    let nested = Folder::with(format!("lock: {{ url: 'exec:echo 7', name: a }}\n{command}"));
    assert_prints(nested.hold("--name b"), "b\n7\n");
    let unset = Folder::with(format!("lock: ${{UNSET}}\nname: a\n{command}")).and("token", "8");
    assert_prints(unset.hold("--lock exec:cat<token"), "a\n8\n");
}

#[test]
fn a_flag_overrides_a_key_that_it_excludes() {
    let server = durable_redis("");
    let lock = format!("lock: redis://127.0.0.1:{}/a\n", server.port);
    let folder = Folder::with(format!("{lock}command: ['true']"))
        .and("skip.yaml", format!("{lock}if_busy: skip\ncommand: [echo, ran]"))
        .and("fail.yaml", format!("{lock}if_busy: Fail\ncommand: [echo, ran]"))
        .and(
            "wait.yaml",
            format!("{lock}if_busy: wait\nwait: 1h\ncommand: [echo, ran]"),
        );
    for rival in [
        "hold -f fail.yaml",
        "hold -f skip.yaml --wait 1ms",
        "hold -f skip.yaml --try",
        "hold -f wait.yaml --if-busy fail",
        "hold -f wait.yaml --try",
    ] {
        let ended = folder.hold(&format!("-- {} {rival}", program().display()));
        assert_ends(ended, 75, "has the lock");
    }
    assert_prints(run(folder.command("hold -f wait.yaml")), "ran\n");
}

#[test]
fn the_ttl_is_a_minute_where_that_does_no_harm() {
    for (lock, flags, ttl) in [
        ("lock: redis://127.0.0.1:1/a", "", "--ttl 60s"),
        ("lock: redis://127.0.0.1:1/a\nttl: 1.5 min", "", "--ttl 90s"),
        ("lock: redis://127.0.0.1:1/a\nttl: 90s", "--ttl 20s", "--ttl 20s"),
        ("lock: zookeeper://127.0.0.1:1/a", "", "--ttl 15s"),
        (LOCK, "", "--ttl 15s"),
    ] {
        let folder = Folder::with(format!("grace: 1h\ncommand: [echo]\n{lock}"));
        let words = format!("job.yaml:1:8: --grace 3600s does not fit {ttl}");
        assert_ends(folder.hold(flags), 125, &words);
    }
    let election = Folder::with("follow: etcd://127.0.0.1:1/a\nidentity: me\nwait: 1ms\ncommand: [echo]");
    assert_ends(election.hold(""), 125, "the election can't be read");
}

#[test]
fn a_job_without_a_gate_gets_its_warning_only_if_it_asks() {
    let folder = Folder::with(format!("{LOCK}no_via: false\ncommand: [echo]"));
    assert_ends(folder.hold(""), 0, "warning: the job has no way to a gate");
}

#[test]
fn the_page_has_the_reference_of_the_keys() {
    let (code, table) = run(Folder::with("").command("schema --as job-reference"));
    assert!(
        code == 0 && table.contains("| `at_most` | `DURATION` |"),
        "{table}"
    );
    assert!(
        page("docs/job-file.md").ends_with(&table),
        "The table at the end of docs/job-file.md is out of date. Take that of: cargo run -- schema --as job-reference"
    );
}
