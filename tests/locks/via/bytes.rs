//! Names, arguments and variables that aren't UTF-8.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use super::{assert_ends, hold, run};
use crate::harness::backends::installed;
use crate::harness::gate::{RULE, Setup, program, start_with, wait_until};
use crate::harness::ports::free_port;

/// The job makes the file `ready`, and the file `ended` when it gets TERM.
fn assert_gets_term(folder: &Path, job: &[&OsStr]) {
    let lock = "exec:test -e ready && exit 75; echo 1";
    let mut hold = Command::new(program());
    hold.args(["hold", "--no-via", "--ttl=12s", "--lock", lock, "--"]);
    let status = hold
        .args(job)
        .current_dir(folder)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .status();
    assert_eq!(status.unwrap().code(), Some(76));
    wait_until("the job's TERM", || folder.join("ended").exists());
}

#[test]
fn a_program_whose_name_is_cut_inside_a_letter_ends_with_its_lock() {
    let folder = tempfile::tempdir().unwrap();
    let shell = folder.path().join("monatsbericht-über");
    symlink("/bin/bash", &shell).unwrap();
    // With a child that has a plain name, the whole group would get the signal anyway.
    let script = "mkfifo pipe; trap '>ended; exit' TERM; >ready; read -t 60 <>pipe";
    assert_gets_term(folder.path(), &[shell.as_ref(), "-c".as_ref(), script.as_ref()]);
}

#[test]
fn a_program_whose_first_thread_has_ended_ends_with_its_lock() {
    let script = "import ctypes, os, signal, threading
def wait():
    open('ready', 'w')
    if signal.sigtimedwait([signal.SIGTERM], 60):
        open('ended', 'w')
    os._exit(0)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
threading.Thread(target=wait).start()
ctypes.CDLL(None).pthread_exit(None)";
    let folder = tempfile::tempdir().unwrap();
    assert_gets_term(
        folder.path(),
        &[installed("/usr/bin/python3"), "-c", script].map(OsStr::new),
    );
}

#[test]
fn the_job_gets_its_arguments_and_variables_byte_for_byte() {
    let odd = OsStr::from_bytes(b"b\xFCro");
    let (_store, gate) = start_with(Setup::rules(RULE));
    let script = "curl -qsf -o /dev/null -XPUT -d x $V/orders/1 && echo $0 $HOME $no_proxy $NO_PROXY";
    let proxy = [b"http://b\xFCro@127.0.0.1:", free_port().to_string().as_bytes()].concat();
    let mut job = hold(7, &format!("http://127.0.0.1:{}", gate.port), script);
    job.arg0(odd)
        .arg(odd)
        .env(odd, odd)
        .env("HOME", odd)
        .env("no_proxy", odd);
    let output = job.env("http_proxy", OsStr::from_bytes(&proxy)).output().unwrap();
    assert_eq!(
        output.stdout, b"b\xFCro b\xFCro b\xFCro,127.0.0.1 b\xFCro,127.0.0.1\n",
        "{output:?}"
    );
}

#[test]
fn a_variable_names_a_file_byte_for_byte() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join(OsStr::from_bytes(b"b\xFCro"));
    fs::write(&file, "current-context: from-this-file").unwrap();
    let mut hold = Command::new(program());
    hold.args(["hold", "--try", "--lock=kubernetes://jobs/nightly", "--", "true"]);
    assert_ends(
        run(hold.env_clear().env("KUBECONFIG", file)),
        125,
        "from-this-file",
    );
}
