//! A name whose first address is silent: the others are tried in time.

use std::net::ToSocketAddrs;
use std::process::Command;

use crate::harness::backends::{Namespace, run};
use crate::harness::gate::{ListenOn, Setup, Stub, program, put};
use crate::harness::programs::with_clients;

/// Gives the name `store.test` three addresses. Only the last one answers, and it is returned.
fn silence_all_but_the_last(namespace: &Namespace) -> String {
    namespace.name("127.0.0.2 store.test\n127.0.0.3 store.test\n127.0.0.4 store.test\n");
    let addresses = ("store.test", 1).to_socket_addrs().unwrap();
    let mut addresses: Vec<_> = addresses.map(|address| address.ip().to_string()).collect();
    let last = addresses.pop().unwrap();
    assert_eq!(addresses.len(), 2);
    namespace.drop_packets(&format!("ip daddr {{ {} }}", addresses.join(", ")));
    last
}

#[test]
fn gate_reaches_the_store() {
    Namespace::run(|namespace| {
        let last = silence_all_but_the_last(namespace);
        let stub = Stub::start_on(ListenOn::Tcp(last.parse().unwrap()));
        let gate = Setup::default().url("http://store.test:{port}").start(stub.port);
        gate.send(put("/a/x", 1)).assert_ok();
        assert_eq!(stub.tokens(), [1]);
        assert!(!gate.log().contains("connect_timeout"), "{}", gate.log());
    });
}

#[test]
fn hold_reaches_the_gate() {
    Namespace::run(|namespace| {
        let host = silence_all_but_the_last(namespace);
        let stub = Stub::start_on(ListenOn::Tcp(host.parse().unwrap()));
        let gate = Setup {
            host,
            ..Setup::default()
        }
        .start(stub.port);
        let url = format!("http://store.test:{}/a/x", gate.port);
        let mut hold = Command::new(program());
        hold.args([
            "hold",
            "--lock",
            "exec:echo 7",
            "--claim",
            &url,
            "--via",
            &format!("URL={url}"),
        ]);
        run(hold.args([
            "--",
            "sh",
            "-c",
            with_clients("curl -sf --noproxy '*' -X PUT -d x $URL"),
        ]))
        .assert_success();
        assert_eq!(stub.tokens(), [7]);
    });
}
