//! Jobs as they are: with a proxy in the environment, as another user, or with an address that is no URL.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use super::{assert_ends, hold, run};
use crate::harness::gate::{RULE, RawBackend, Setup, start_with, wait_until};
use crate::harness::processes::is_alive;
use crate::harness::skip;

const PUT: &str = "curl -qsf -o /dev/null -XPUT -d x";

#[test]
fn a_proxy_gets_no_write_for_the_local_port_and_keeps_the_others() {
    let (store, gate) = start_with(Setup::rules(RULE));
    let (proxy, requests) = RawBackend::answering("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
    let script = format!(
        "{PUT} $V/orders/1 && {PUT} http://127.0.0.2:{}/ && echo $no_proxy",
        proxy.port
    );
    for (name, exempt) in [("http_proxy", ""), ("ALL_PROXY", "other.test")] {
        let mut job = hold(7, &format!("http://127.0.0.1:{}", gate.port), &script);
        job.env(name, format!("http://127.0.0.1:{}", proxy.port));
        assert_ends(run(job.env("NO_PROXY", exempt)), 0, exempt);
        assert_eq!(requests.try_iter().count(), 1);
    }
    assert_eq!(store.tokens(), [7, 7]);
}

#[test]
fn a_job_of_another_user_has_its_port_and_dies_with_hold() {
    const CAP_SYS_PTRACE: libc::c_ulong = 19;
    let as_user = |id: u32| format!("exec setpriv --reuid {id} --regid {id} --clear-groups");
    let shell = |script: String| run(Command::new("/bin/sh").args(["-c", &script]).env_clear()).0;
    if shell(format!("{} true", as_user(4001))) != 0 {
        return skip("only root can change a job's user");
    }
    for may_trace in [true, false] {
        let (store, gate) = start_with(Setup::rules(RULE));
        let script = format!(
            "{} sh -c '{PUT} $V/orders/1; echo $$ $V; exec sleep 600'",
            as_user(4001)
        );
        let mut job = hold(7, &format!("http://127.0.0.1:{}", gate.port), &script);
        if !may_trace {
            // SAFETY: the function makes only a system call.
            unsafe {
                job.pre_exec(|| {
                    libc::prctl(libc::PR_CAPBSET_DROP, CAP_SYS_PTRACE, 0, 0, 0);
                    Ok(())
                })
            };
        }
        let mut held = job.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let line = BufReader::new(held.stdout.take().unwrap())
            .lines()
            .next()
            .unwrap()
            .unwrap();
        let (pid, url) = line.split_once(' ').unwrap();
        let stranger = shell(format!("{} {PUT} {url}/orders/1", as_user(4001)));
        held.kill().unwrap();
        held.wait().unwrap();
        assert_ne!(stranger, 0);
        assert_eq!(store.tokens(), [7]);
        wait_until("the end of the job", || !is_alive(pid));
    }
}

#[test]
fn a_job_that_does_not_fit_is_told_of_catch() {
    for address in [
        "me:hunter2@tcp(db:3306)/app",
        "host=db password=hunter2",
        "db:5432",
    ] {
        assert_ends(run(&mut hold(7, address, "true")), 125, "--catch");
    }
    let (_store, gate) = start_with(Setup::rules(RULE));
    let url = format!("http://127.0.0.1:{}", gate.port);
    assert_ends(
        run(&mut hold(7, &url, "! curl -sk https${V#http}")),
        0,
        "--catch HOST:PORT=tcp://",
    );
}
