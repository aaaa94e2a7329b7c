//! The recipes of `docs/lock-down.md` with real servers. As it stands on the page, a recipe shuts this host
//! out. With this host's address in place of the gate's, it lets this host write. `tests/protection/guides.py`
//! runs the recipe for PostgreSQL.

use std::fs;

use crate::clients::bypass::{assert_verdict, bypass};
use crate::harness::backends::{Apache, Nginx, installed, program, run};
use crate::harness::gate::{self, Setup, ask, put};
use crate::harness::locks::{PASSWORD, Service};
use crate::harness::{pages, redis};

const GATE: &str = "10.0.0.5";
const HERE: &str = "127.0.0.1";

#[test]
fn nginx_takes_writes_only_from_the_gate() {
    let [far, near] = [GATE, HERE].map(|gate| Nginx::with(&recipe("nginx", gate)));
    assert_eq!(ask("MKCOL", "/orders/").send(near.port).status, 201);
    assert_only_the_gate_writes(far.port, near.port);
}

#[test]
fn apache_takes_writes_only_from_the_gate() {
    let [far, near] = [GATE, HERE].map(|gate| Apache::with(&recipe("Apache", gate)));
    assert_only_the_gate_writes(far.port, near.port);
}

fn assert_only_the_gate_writes(far: u16, near: u16) {
    assert_verdict(
        &bypass(&format!("http://{HERE}:{far}/orders"), &[]),
        "closed",
        "403",
    );
    for method in ["DELETE", "MKCOL", "MOVE", "COPY", "PROPPATCH", "LOCK", "POST"] {
        assert_eq!(
            ask(method, "/orders/a")
                .field("X-Forwarded-For", GATE)
                .send(far)
                .status,
            403,
            "{method}"
        );
    }
    assert_eq!(ask("GET", "/orders/a").send(far).status, 404);
    assert_verdict(
        &bypass(&format!("http://{HERE}:{near}/orders"), &[]),
        "open",
        "removed again",
    );
    assert_eq!(Setup::default().start(near).send(put("/orders/a", 1)).status, 201);
}

#[test]
fn redis_takes_writes_only_with_the_password_of_the_gate() {
    let server = redis::Server::with(&[&recipe("Redis", GATE)]);
    let address = format!("{HERE}:{}", server.port);
    assert_verdict(
        &bypass(&format!("redis://{address} --anonymous"), &[]),
        "closed",
        "without credentials",
    );
    assert_verdict(
        &bypass(&format!("redis://job@{address}"), &[("REDISCLI_AUTH", PASSWORD)]),
        "closed",
        "refuses",
    );
    assert_verdict(
        &bypass(
            &format!("redis://gate@{address}"),
            &[("REDISCLI_AUTH", "GATE_PASSWORD")],
        ),
        "open",
        "login",
    );
}

#[test]
fn mariadb_takes_logins_only_from_the_gate() {
    let accounts = [("far", GATE), ("near", HERE)].map(|(user, gate)| {
        let recipe = recipe("MySQL and MariaDB", gate).replace("job", user);
        format!("GRANT ALL ON app.* TO {user} IDENTIFIED BY '{PASSWORD}';\n{recipe}")
    });
    let server = Service::mariadb_with(&[], &[], &accounts.concat());
    let attempt = |user: &str| {
        bypass(
            &format!("mysql://{user}@{HERE}:{}/app", server.port),
            &[("MYSQL_PWD", PASSWORD)],
        )
    };
    assert_verdict(&attempt("near"), "open", "DROP TABLE");
    assert_verdict(&attempt("far"), "closed", "Access denied");
}

/// In a network namespace of its own. There, a connection to a local address also comes from that address.
#[test]
fn nftables_lets_only_the_gate_connect() {
    const SCRIPT: &str = "
import socket, subprocess, sys
store = socket.create_server(('', 9000))
def attempt(host):
    subprocess.run([sys.argv[1], 'bypass', '--store', f'tcp://{host}:9000'])
for words in ['link set lo up', 'address add 10.0.0.5/32 dev lo', 'address add 10.0.0.6/32 dev lo']:
    subprocess.check_call(['/usr/sbin/ip', *words.split()])
attempt('10.0.0.6')
subprocess.check_call(['/usr/sbin/nft', '-f', 'rules'])
attempt('10.0.0.6')
attempt('10.0.0.5')
";
    let folder = tempfile::tempdir().unwrap();
    let unshare = || program("/usr/bin/unshare", folder.path());
    let allowed = run(unshare().args(["-rn", installed("/usr/sbin/nft"), "add table inet empty"]));
    if allowed.code != Some(0) {
        // Many containers forbid this.
        return crate::harness::skips::skip_without_namespaces("unshare -rn nft add table inet empty");
    }
    fs::write(folder.path().join("rules"), recipe("nftables", GATE)).unwrap();
    let output = run(unshare()
        .args(["-rn", installed("/usr/bin/python3"), "-c", SCRIPT])
        .arg(gate::program()));
    let verdicts: Vec<_> = output
        .assert_success()
        .out
        .lines()
        .filter_map(|line| line.split(':').next())
        .collect();
    assert_eq!(verdicts, ["open", "closed", "open"], "{output:?}");
}

/// A block of the page, for a gate at this address.
fn recipe(heading: &str, gate: &str) -> String {
    let page = pages::page("docs/lock-down.md");
    pages::blocks(pages::section(&page, &format!("### {heading}")))[0]
        .text
        .replace(GATE, gate)
        + "\n"
}
