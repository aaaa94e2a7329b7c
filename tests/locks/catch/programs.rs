//! Static programs, 32-bit calls, other users, and a service with its own election.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use super::{assert_ends, echo, gate_for, hold, run, sessions};
use crate::harness::etcd::Etcd;
use crate::harness::gate::program;
use crate::harness::skip;

/// With a second argument, it uses the `connect` of 32-bit programs.
const IN_C: &str = r#"
#include <arpa/inet.h>
#include <stdlib.h>
#include <unistd.h>
static struct sockaddr_in node = {AF_INET};
int main(int count, char **words) {
    int session = socket(AF_INET, SOCK_STREAM, 0), failed = 1;
    node.sin_port = htons(atoi(words[1]));
    if (count == 2) failed = connect(session, (void *)&node, sizeof node);
#ifdef __x86_64__
    else asm volatile("int $0x80" : "=a"(failed) : "a"(362), "b"(session), "c"(&node), "d"(sizeof node) : "memory");
#endif
    return failed || write(session, "c", 1) != 1 || read(session, words[1], 1) != 1;
}
"#;

#[test]
fn a_static_program_is_caught_and_a_32_bit_call_fails() {
    let (node, folder) = (echo(), tempfile::tempdir().unwrap());
    let (gate, catch) = gate_for(&[node.port]);
    fs::write(folder.path().join("job.c"), IN_C).unwrap();
    let script = format!("cc -static job.c; ./a.out {0}; ! ./a.out {0} 32", node.port);
    assert_ends(run(hold(1, &catch, &script).current_dir(&folder)), 0, "");
    assert_eq!((sessions(&gate), node.came().len()), (1, 1));
}

#[test]
fn hold_or_only_its_job_can_run_as_another_user() {
    const AS_USER: &str = "setpriv --reuid 4001 --regid 4001 --clear-groups";
    let (node, folder) = (echo(), tempfile::tempdir().unwrap());
    let shell = |script: &str| {
        let mut shell = Command::new("/bin/sh");
        run(shell
            .args(["-c", script])
            .arg(program())
            .current_dir(&folder)
            .env_clear()
            .env("JOB", include_str!("job.py")))
    };
    if shell(&format!("{AS_USER} true")).0 != 0 {
        return skip("only root can change a job's user");
    }
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).unwrap();
    let (gate, catch) = gate_for(&[node.port]);
    // That user may not be able to reach the program by its path.
    let hold = format!("/proc/self/fd/9 9<\"$0\" hold --ttl 10m --lock 'exec:echo 1' --catch {catch} --");
    let job = format!("/usr/bin/python3 -c \"$JOB\" plain {}", node.port);
    assert_eq!(shell(&format!("{AS_USER} {hold} {job}")), (0, String::new()));
    assert_eq!(shell(&format!("{hold} {AS_USER} {job}")), (0, String::new()));
    let in_container = format!("setpriv --bounding-set -sys_ptrace,-sys_admin {hold} {AS_USER} {job}");
    assert_eq!(shell(&in_container), (0, String::new()));
    let without_exec = in_container
        .replace(AS_USER, "")
        .replace("$JOB", "import os; os.setuid(4001); $JOB");
    assert_ends(shell(&without_exec), 1, "start hold as that user");
    assert_eq!((sessions(&gate), node.came().len()), (3, 3));
}

#[test]
fn a_followed_service_reaches_the_nodes_only_in_its_term() {
    let (etcd, node, folder) = (Etcd::one(), echo(), tempfile::tempdir().unwrap());
    let (gate, catch) = gate_for(&[node.port]);
    let job = format!("python3 -c \"$JOB\" plain {}", node.port);
    let script = format!(
        "{job}; etcdctl --endpoints {} elect docs B > won & until [ -s won ]; do sleep 0.1; done; {job} && exit 3",
        etcd.endpoint(0)
    );
    let election = etcd.endpoint(0).replace("http://", "etcd://") + "/docs";
    let mut command = Command::new(program());
    command
        .args([
            "hold",
            "--follow",
            &election,
            "--identity",
            "B",
            "--catch",
            &catch,
        ])
        .args(["--", "sh", "-c", &script])
        .current_dir(&folder)
        .envs([("PATH", "/usr/bin:/bin"), ("JOB", include_str!("job.py"))]);
    assert_ends(run(&mut command), 3, "missing-token. The command doesn't lead");
    assert_eq!((sessions(&gate), node.came().len()), (1, 1));
}
