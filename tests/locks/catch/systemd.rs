//! `hold` under the filters of a hardened unit. `unit.py` makes them from the lists of the installed systemd.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use super::{assert_ends, echo, gate_for, run, sessions};
use crate::harness::backends::installed;
use crate::harness::gate::{RULE, Setup, program, start_with};
use crate::harness::programs::with_clients;
use crate::harness::skip;

const SERVICE: &str = "SystemCallFilter=@system-service";
const FAMILIES: &str = "RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX";

fn in_unit(settings: &[&str], way: &str, script: &str) -> Command {
    installed("/usr/bin/systemd-analyze");
    let script = with_clients(script);
    let mut command = Command::new(installed("/usr/bin/python3"));
    command
        .args(["-c", include_str!("unit.py")])
        .args(settings)
        .arg("--")
        .arg(program())
        .args([
            "hold",
            "--strict",
            "--ttl=10m",
            "--lock=exec:echo 1",
            way,
            "--",
            "sh",
            "-ec",
            script,
        ])
        .env_clear()
        .envs([("PATH", "/usr/bin:/bin"), ("JOB", include_str!("job.py"))]);
    command
}

#[test]
fn catch_works_under_a_system_call_filter_or_names_the_line_that_it_needs() {
    const HINT: &str = "SystemCallFilter=seccomp";
    let node = echo();
    let (gate, catch) = gate_for(&[node.port]);
    let script = format!("python3 -c \"$JOB\" prepared {}", node.port);
    let job = |settings: &[&str]| run(&mut in_unit(settings, &format!("--catch={catch}"), &script));
    for more in [
        FAMILIES,
        "SystemCallErrorNumber=EPERM",
        "SystemCallFilter=~@privileged @resources",
    ] {
        // Since systemd 257, @system-service has this call.
        let mut settings = vec![SERVICE, "SystemCallFilter=~seccomp", more];
        assert_ends(job(&settings), 125, HINT);
        settings.push(HINT);
        assert_eq!(job(&settings), (0, String::new()));
    }
    let without_memory = job(&[SERVICE, HINT, "SystemCallFilter=~process_vm_readv"]);
    assert_ends(without_memory, 125, "SystemCallFilter=process_vm_readv");
    assert_eq!((sessions(&gate), node.came().len()), (3, 3));
}

#[test]
fn a_caught_ipv6_socket_needs_no_netlink() {
    let node = echo();
    let (gate, catch) = gate_for(&[node.port]);
    let script = format!("python3 -c \"$JOB\" as_java {}", node.port);
    let mut job = in_unit(&[FAMILIES], &format!("--catch={catch}"), &script);
    assert_eq!(run(&mut job), (0, String::new()));
    assert_eq!(sessions(&gate), 2);
}

#[test]
fn without_netlink_via_takes_an_ipv6_socket_unless_it_is_another_users() {
    const PUT: &str = "curl -qsf -m 60 -o /dev/null -XPUT -d x";
    let (store, gate) = start_with(Setup::rules(RULE));
    let via = format!("--via=V=http://127.0.0.1:{}", gate.port);
    let script = format!(
        "{PUT} --interface 127.0.0.2 $V/orders/1; url=http://[::ffff:127.0.0.1]:${{V##*:}}/orders/1; {PUT} $url; echo $url; cat"
    );
    let mut command = in_unit(&[SERVICE, FAMILIES], &via, &script);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut hold = command.stderr(Stdio::piped()).spawn().unwrap();
    let url = BufReader::new(hold.stdout.take().unwrap()).lines().next();
    let put = format!("{PUT} {}", url.unwrap().unwrap());
    let stranger = Command::new("/bin/sh")
        .args(["-c", &put])
        .env_clear()
        .uid(4001)
        .status();
    let ended = hold.wait_with_output().unwrap();
    assert_eq!(
        store.look(|seen| seen
            .arrived
            .iter()
            .filter(|request| request.method == "PUT")
            .count()),
        2
    );
    let Ok(stranger) = stranger else {
        return skip("only root can start a client as another user");
    };
    assert!(!stranger.success());
    assert!(
        String::from_utf8_lossy(&ended.stderr).contains("another user"),
        "{ended:?}"
    );
}
