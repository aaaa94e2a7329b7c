//! Caught connections in which `hold` reads the protocol.

use super::{assert_ends, hold, run};
use crate::harness::gate::{RULE, RawBackend, Setup};
use crate::harness::redis;

#[test]
fn http_gets_the_token_and_keeps_its_host() {
    let (store, requests) = RawBackend::answering("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
    let gate = Setup::rules(RULE).start(store.port);
    let host = format!("localhost:{}", store.port);
    let catch = format!("{host}=http://127.0.0.1:{}", gate.port);
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        let put = format!("curl -s {version} -XPUT -d x http://{host}/orders/1");
        assert_eq!(run(&mut hold(2, &catch, &put)), (0, String::new()));
        assert_eq!(requests.try_recv().unwrap().0.field("host"), Some(&*host));
        assert_ends(run(&mut hold(1, &catch, &put)), 76, "PUT /orders/1");
    }
    assert_ends(
        run(&mut hold(2, &catch, &format!("! curl -s https://{host}"))),
        0,
        "tcp://",
    );
    assert!(requests.try_recv().is_err());
}

#[test]
fn redis_gets_the_token() {
    let (server, gate) = redis::start();
    let catch = format!("127.0.0.1:{}=redis://127.0.0.1:{}", server.port, gate.port);
    let set = format!("redis-cli -p {} SET orders:1 $FENCING_TOKEN", server.port);
    assert_ends(run(&mut hold(2, &catch, &set)), 0, "OK");
    assert_ends(run(&mut hold(1, &catch, &set)), 76, "stale");
    assert_eq!(server.client().ask("GET orders:1"), "2");
    let with_tls = format!("redis-cli --tls -p {} PING", server.port);
    assert_ends(run(&mut hold(2, &catch, &with_tls)), 1, "tcp://");
}
