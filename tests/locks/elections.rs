//! `hold --lock exec:COMMAND`: a job runs for as long as a command says that this machine leads.

use std::fs;

use crate::harness::gate::wait_until;
use crate::harness::processes::is_alive;
use crate::locks::hold::{SHORT_TTL, hold, run, text_of};

#[test]
fn an_election_of_others_is_followed_for_one_term() {
    let folder = tempfile::tempdir().unwrap();
    let (term, began) = (folder.path().join("term"), folder.path().join("began"));
    let lock = format!("exec:cat {}", term.display());
    assert_eq!(
        run(hold(&lock, &["--try"], "true")).0,
        75,
        "there is no leader yet"
    );
    fs::write(&term, "3.7\n").unwrap();
    let script = format!("echo $FENCING_TOKEN > {}; sleep 60", began.display());
    let mut held = hold(&lock, &["--ttl", SHORT_TTL], &script).spawn().unwrap();
    assert_eq!(text_of(&began), "3.7");
    fs::write(&term, "4.1\n").unwrap();
    assert_eq!(held.wait().unwrap().code(), Some(76));
    // `hold` doesn't wait for processes that the command leaves behind, even if they keep the output open.
    let (code, printed) = run(hold(
        "exec:sleep 20 & echo 7",
        &["--ttl", SHORT_TTL],
        "echo $FENCING_TOKEN",
    ));
    assert_eq!((code, &*printed), (0, "7\n"));
    fs::write(&term, "leader\n").unwrap();
    let (code, printed) = run(hold(&lock, &[], "true"));
    assert!(
        code == 125 && printed.contains("not a token"),
        "{code}: {printed}"
    );
}

#[test]
fn a_job_outlives_single_questions_without_a_response() {
    let folder = tempfile::tempdir().unwrap();
    // The second query has no response, and the third one is killed.
    let lock = "exec:echo >> asked; case $(wc -l < asked) in 2) exit 75;; 3) kill -9 $$;; esac; echo 7";
    let script = "until [ $(wc -l < asked) -ge 4 ]; do sleep 0.1; done";
    let mut command = hold(lock, &["--ttl", "9s", "--grace", "100ms"], script);
    command.current_dir(folder.path());
    assert_eq!(run(command), (0, String::new()));
}

#[test]
fn without_any_answer_the_job_gets_term_and_may_clean_up() {
    let folder = tempfile::tempdir().unwrap();
    let lock = "exec:[ -e began ] && exit 75; echo 7";
    let script = "trap 'sleep 0.3 && echo cleaned; exit' TERM; : > began; sleep 60 & wait";
    let mut command = hold(lock, &["--ttl", "9s"], script);
    command.current_dir(folder.path());
    let (code, printed) = run(command);
    assert!(code == 76 && printed.starts_with("cleaned"), "{code}: {printed}");
    assert_eq!(run(hold("exec:exit 75", &["--try"], "true")).0, 125);
}

#[test]
fn a_try_outlasts_a_short_time_without_responses() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = hold("exec:mkdir asked 2>&- && exit 75; echo 7", &["--try"], "true");
    command.current_dir(folder.path());
    assert_eq!(run(command), (0, String::new()));
}

#[test]
fn a_question_that_hangs_leaves_no_process_behind() {
    let folder = tempfile::tempdir().unwrap();
    let left = folder.path().join("left");
    let lock = format!("exec:sleep 90 2>&- & echo $! > {}; wait", left.display());
    assert_eq!(run(hold(&lock, &["--try", "--ttl", "8s"], "true")).0, 125);
    let left = text_of(&left);
    wait_until("the end of the question's program", || !is_alive(&left));
}

#[test]
fn the_command_gets_the_name_of_the_lock() {
    let ran = run(hold(
        "exec:echo $FENCEGATE_LOCK",
        &["--name", "5"],
        "echo $FENCING_TOKEN",
    ));
    assert_eq!(ran, (0, "5\n".to_owned()));
}

#[test]
fn a_slow_command_keeps_its_job_with_the_default_ttl() {
    let folder = tempfile::tempdir().unwrap();
    let script = "until [ $(wc -l < asked) -ge 2 ]; do sleep 0.5; done";
    let mut command = hold("exec:sleep 5.5; echo >> asked; echo 7", &["--try"], script);
    command.current_dir(folder.path());
    assert_eq!(run(command), (0, String::new()));
    let (code, printed) = run(hold("exec:sleep 30; echo 7", &["--try", "--ttl", "15s"], "true"));
    assert!(
        code == 125 && printed.contains("5.0s, a third of the ttl"),
        "{printed}"
    );
}
