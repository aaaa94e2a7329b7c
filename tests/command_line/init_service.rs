//! `init --service`, in namespaces that have their own processes, `/etc`, `/var/lib` and `/var/log`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::chown;
use std::process::Command;

use crate::harness::backends::{self, ProgramOutput, free_port, run};
use crate::harness::gate::{Pki, program};
use crate::harness::skips::skip;
use crate::harness::{pages, redis};

#[test]
fn the_units_user_can_start_the_gate_and_a_second_job_is_added() {
    let Some(host) = Host::new() else { return };
    let init = host.run(&format!("umask 077; {INIT}"));
    assert_eq!(init.assert_success().err, "");
    for command in [
        "    systemctl enable --now fencegate\n",
        "    fencegate hold -f nightly.yaml\n",
        "    fencegate verify -f nightly.yaml --store redis://127.0.0.1:",
        "    fencegate lock-down -c /etc/fencegate/fencegate.yaml --run redis\n",
        "`fencegate lock-down -c /etc/fencegate/fencegate.yaml`",
    ] {
        assert!(init.out.contains(command), "{command}: {}", init.out);
    }
    let places = "/etc/fencegate{,/*.yaml,/*.admin-token} /var/l{ib,og}/fencegate /var/lib/fencegate/marks nightly.yaml";
    assert_eq!(
        host.run(&format!("stat -c '%U:%G %a' {places}"))
            .assert_success()
            .out,
        "root:fencegate 750\nroot:fencegate 640\nfencegate:root 600\nfencegate:fencegate 750\nfencegate:fencegate 750\n\
         fencegate:fencegate 700\nanna:anna 644\n"
    );
    host.run(&format!("! grep {PASSWORD} nightly.yaml {FILE}"))
        .assert_success();

    let second = store();
    let add = format!(
        "fencegate init --service --add --name team/billing redis://job@127.0.0.1:{}",
        second.port
    );
    let added = host.run(&format!("{}; {add}", serve()));
    assert!(
        added
            .assert_success()
            .out
            .contains("    systemctl reload fencegate\n"),
        "{added:?}"
    );
    host.run(&format!(
        "grep 'name: \"team/billing\"' team-billing.yaml; {AS_GATE} check -c {FILE}"
    ))
    .assert_success();
}

#[test]
fn the_jobs_file_runs_as_written_and_names_only_the_variables_that_init_had() {
    let Some(host) = Host::new() else { return };
    let locks = redis::Server::with(&["appendonly yes", "appendfsync always"]);
    let lock = format!("export LOCK_URL=redis://127.0.0.1:{}", locks.port);
    for (own, wanted) in [
        ("REDISCLI_AUTH=of-another-job", "# env_file: nightly.env"),
        ("REDISCLI_AUTH=$(cat password)", "# env_file: nightly.env"),
        (&*lock, "env_file: job.env"),
    ] {
        host.clear();
        let job = host.run(&format!(
            "{lock}; echo '{own}' > job.env; {INIT} > /dev/null; cat nightly.yaml"
        ));
        assert!(
            job.assert_success().out.contains(&format!("\n{wanted} ")),
            "{job:?}"
        );
    }
    let job = "echo 'redis-cli -u ${REDIS_URL/job@/job:$OF_JOB@} --no-auth-warning SET a b' > job; sed -i '1i #!/bin/bash' job; chmod +x job";
    let via = "sed -i s/@127.0.0.1:[0-9]*/@127.0.0.1:$PORT/ nightly.yaml";
    let timer = "sed -i -E 's/^# (if_busy|at_most)/\\1/' nightly.yaml";
    let hold = "OF_JOB=$REDISCLI_AUTH; export OF_JOB; unset REDISCLI_AUTH; fencegate hold -f nightly.yaml";
    let held = host.run(&format!("{}; {job}; {via}; {timer}; {hold}", serve()));
    assert_eq!((&*held.assert_success().out, &*held.err), ("OK\n", ""));
}

#[test]
fn a_further_store_of_a_job_leaves_its_file_alone() {
    let Some(host) = Host::new() else { return };
    let job = host.run(&format!("{INIT} >/dev/null; cat nightly.yaml")).out;
    let second = store();
    let added = host.run(&format!(
        "STORE=redis://job@127.0.0.1:{}; {INIT} --add",
        second.port
    ));
    assert!(
        added
            .assert_success()
            .out
            .contains("\n    REDIS_URL: \"redis://job@127.0.0.1:"),
        "{added:?}"
    );
    assert_eq!(host.run("cat nightly.yaml").out, job);
}

/// If this fails after a change of the example, add its hash to those that `init` knows.
#[test]
fn the_packages_example_is_replaced_and_the_marks_of_its_gate_stay() {
    let Some(host) = Host::new() else { return };
    let marks = "fencegate store export --folder /var/lib/fencegate/marks -";
    let raise = format!("fencegate fences raise -c {FILE} --new share/a 34");
    host.run(&format!("{PACKAGE}; {}; {raise}", serve()))
        .assert_success();
    let init = host.run(&format!("{PACKAGE}; {INIT}"));
    assert!(
        init.assert_success().out.contains("The marks of an earlier gate"),
        "{init:?}"
    );
    host.run(&format!("{marks} | grep share/a; {}", serve()))
        .assert_success();
}

#[test]
fn the_example_of_an_earlier_package_is_replaced_too() {
    let to_0_11_0 = r"s/^store:/version: 2\n&/";
    let to_0_10_0 = r"s/^store:/version: 1\n&/; /^admin:/d";
    for change in [to_0_11_0, to_0_10_0] {
        let Some(host) = Host::new() else { return };
        host.run(&format!(
            "{PACKAGE}; sed -i '/^version:/d; {change}' {FILE}; {INIT}"
        ))
        .assert_success();
    }
}

#[test]
fn a_refusal_names_its_hint_and_changes_nothing() {
    let pki = Pki::new();
    let tls = |folder: &str| format!("{INIT} --tls-cert {folder}/server.pem --tls-key {folder}/server.key");
    let copy = |folder: &str| {
        format!(
            "install -Dm600 -t {folder} {} {}",
            pki.show("server.pem"),
            pki.show("server.key")
        )
    };
    let as_anna = INIT.replace("fencegate", AS_ANNA);
    let open = redis::Server::start();
    let by_sudo = format!("unset REDISCLI_AUTH; SUDO_COMMAND='{INIT}' {INIT}");
    let asks_for_login = TcpListener::bind("127.0.0.1:0").unwrap();
    let without_password = format!("STORE=http://job@{}/files", asks_for_login.local_addr().unwrap());
    std::thread::spawn(move || asks_for_login.incoming().flatten().for_each(ask_for_login));
    let table: [(&str, &str, &str); 16] = [
        (&without_password, INIT, "the store asks for a login"),
        (":", &by_sudo, "Without -E"),
        (
            &format!("STORE=redis://127.0.0.1:{}", open.port),
            &by_sudo,
            "after `sudo -i`",
        ),
        (":", &as_anna, "sudo -E"),
        (
            "sed -i /fencegate/d /etc/passwd",
            INIT,
            "Install the Debian package",
        ),
        (":", &format!("{INIT} -o other.yaml"), "cannot be used with"),
        (PACKAGE, &format!("{INIT} --add"), "leave out --add"),
        (
            &format!("{PACKAGE}; echo >> {FILE}"),
            INIT,
            "add to it with --add",
        ),
        (&format!("{PACKAGE}; chmod 600 {FILE}"), INIT, "chmod 644"),
        (
            &format!("{PACKAGE}; touch nightly.yaml"),
            INIT,
            "overwrites no job's file",
        ),
        (
            &format!("{PACKAGE}; mkdir /var/lib/fencegate/marks"),
            INIT,
            "chown -R fencegate: /var/lib/fencegate/marks",
        ),
        ("mkdir /var/lib/fencegate", INIT, "systemd-tmpfiles"),
        (&copy("keys"), &tls("keys"), "can't see /tmp"),
        (
            &format!("{}; ln -s $PWD/keys /etc/keys", copy("keys")),
            &tls("/etc/keys"),
            "can't see /tmp",
        ),
        (
            &copy("/etc/keys"),
            &tls("/etc/keys"),
            "install -m 640 -g fencegate /etc/keys/server.",
        ),
        // This fails last of all, when the marks are there.
        (
            &format!("{PACKAGE}; mount --bind -o ro {FILE} {FILE}"),
            INIT,
            "can't be written",
        ),
    ];
    let Some(host) = Host::new() else { return };
    let all = "find /etc /var/lib /var/log . -printf '%p %u %m\\n' -type f -exec cksum {} ';'";
    for (before, init, hint) in table {
        host.clear();
        let refused = host.run(&format!(
            "{before}; OLD=$({all}); {init} && exit 1; diff <(echo \"$OLD\") <({all})"
        ));
        assert!(refused.assert_success().err.contains(hint), "{hint}: {refused:?}");
    }
}

fn ask_for_login(mut client: TcpStream) {
    let head = BufReader::new(&client).lines().map_while(Result::ok);
    head.take_while(|line| !line.is_empty()).for_each(drop);
    let response =
        "HTTP/1.1 401 No\r\nWWW-Authenticate: Basic\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    let _may_have_left = client.write_all(response.as_bytes());
}

#[test]
fn a_gate_that_runs_with_the_example_is_left_alone() {
    let Some(host) = Host::new() else { return };
    let refused = host.run(&format!("{PACKAGE}; {}; {PACKAGE}; {INIT}", serve()));
    assert!(
        refused.assert_failure().err.contains("systemctl stop fencegate"),
        "{refused:?}"
    );
}

#[test]
fn a_command_without_its_file_names_that_of_the_service_and_does_not_read_it() {
    let Some(host) = Host::new() else { return };
    host.run(PACKAGE).assert_success();
    let verbs = [
        "serve",
        "check",
        "lock-down",
        "explain GET /",
        "store inspect",
        "reload -c ./fence.yaml",
    ];
    for program in ["fencegate", AS_ANNA] {
        for verb in verbs {
            let failed = host.run(&format!("{program} {verb}"));
            assert!(
                failed.assert_failure().err.contains(&format!("-c {FILE}")),
                "{verb}: {failed:?}"
            );
        }
    }
    let of_anna = host.run(&format!("{AS_ANNA} lock-down -c {FILE}"));
    assert!(
        of_anna.assert_failure().err.contains("Run this as root"),
        "{of_anna:?}"
    );
    let added = host.run("fencegate init --add $STORE");
    assert!(added.assert_failure().err.contains("add --service"), "{added:?}");
    let with_variable =
        format!("mkdir /etc/default; touch /etc/default/fencegate; sed -i 's/share/${{SHARE}}/' {FILE}");
    for command in [format!("fencegate lock-down -c {FILE}"), format!("{INIT} --add")] {
        let failed = host.run(&format!(
            "rm -rf /etc/default; {PACKAGE}; {with_variable}; {command}"
        ));
        assert!(
            failed.assert_failure().err.contains(". /etc/default/fencegate"),
            "{failed:?}"
        );
    }
}

/// A machine with the users `fencegate` and `anna`, and a store. Commands run in a folder of Anna's.
struct Host {
    folder: tempfile::TempDir,
    store: redis::Server,
}

impl Host {
    fn new() -> Option<Host> {
        let folder = tempfile::tempdir_in("/tmp").unwrap();
        let may_mount = run(Command::new("unshare").args(["--mount", "true"])).code == Some(0);
        if !may_mount || chown(&folder, Some(ANNA), None).is_err() {
            skip("only root can mount folders and give files to other users");
            return None;
        }
        let host = Host {
            folder,
            store: store(),
        };
        host.clear();
        Some(host)
    }

    fn clear(&self) {
        let path = |name: &str| self.folder.path().join(name);
        for name in ["etc", "lib", "log", "work"] {
            drop(fs::remove_dir_all(path(name)));
            fs::create_dir(path(name)).unwrap();
        }
        chown(path("work"), Some(ANNA), Some(ANNA)).unwrap();
        let accounts = [("root", 0), ("fencegate", 54_321), ("anna", ANNA)];
        let users = accounts.map(|(name, id)| format!("{name}:x:{id}:{id}::/:/bin/sh\n"));
        let groups = accounts.map(|(name, id)| format!("{name}:x:{id}:\n"));
        fs::write(path("etc/passwd"), users.concat()).unwrap();
        fs::write(path("etc/group"), groups.concat()).unwrap();
    }

    fn run(&self, script: &str) -> ProgramOutput {
        let mut command = backends::program("/usr/bin/unshare", self.folder.path());
        command
            .args(["--pid", "--kill-child", "--mount-proc"])
            .args(["bash", "-ec", &format!("{ENTER}\n{script}")])
            .env("PROGRAM", program())
            .env("EXAMPLE", pages::at("packaging/fencegate.yaml"))
            .env("STORE", format!("redis://job@127.0.0.1:{}", self.store.port))
            .env("REDISCLI_AUTH", PASSWORD);
        run(&mut command)
    }
}

fn store() -> redis::Server {
    redis::Server::with(&[
        &format!("user job on >{PASSWORD} ~* &* +@all"),
        "user default off",
    ])
}

/// Runs the gate as the unit's user until the script ends. Other tests may take the usual ports, so it gets free ones,
/// and the listener's is in `$PORT`.
fn serve() -> String {
    let (listener, admin) = (free_port(), free_port());
    format!(
        "sed -i -E '/^admin:$/,/^l/ {{ /^ /d }}; /^admin:/d; s/bind: \"[^\"]*\"/bind: \"127.0.0.1:{listener}\"/' {FILE}
         echo 'admin: {{ bind: \"127.0.0.1:{admin}\" }}' >> {FILE}
         PORT={listener}
         {AS_GATE} serve -c {FILE} & GATE=$!
         trap 'kill $GATE; wait' EXIT
         until fencegate health --ready -c {FILE} >/dev/null 2>&1; do kill -0 $GATE; sleep 0.05; done"
    )
}

/// Other users may be unable to enter the program's folder, so they get it as an open file.
const ENTER: &str = r#"mount --bind lib /var/lib; mount --bind log /var/log; mount --bind etc /etc; cd work
    exec 9<"$PROGRAM"; fencegate() { "$PROGRAM" "$@"; }"#;
const AS_GATE: &str = "setpriv --reuid fencegate --regid fencegate --init-groups /proc/self/fd/9";
const AS_ANNA: &str = "setpriv --reuid anna --regid anna --init-groups /proc/self/fd/9";
/// What the Debian package installs.
const PACKAGE: &str = "install -dm750 -g fencegate /etc/fencegate; install -m644 \"$EXAMPLE\" /etc/fencegate; \
    install -dm750 -o fencegate -g fencegate /var/l{ib,og}/fencegate";
const INIT: &str = "fencegate init --service --name nightly $STORE";
const FILE: &str = "/etc/fencegate/fencegate.yaml";
const PASSWORD: &str = "a-password-of-the-job";
const ANNA: u32 = 54_322;
