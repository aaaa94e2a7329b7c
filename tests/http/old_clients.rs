//! Requests of old clients that have only one reading: HTTP/1.0 without `Host`, and an offer of TLS.

use crate::harness::gate::{Conn, OK, RULE, RawBackend, Reply, Setup, put};

fn put_without_host(port: u16, target: &str, token: u64) -> Reply {
    let request = format!("PUT {target} HTTP/1.0\r\nFencing-Token: {token}\r\nContent-Length: 1\r\n\r\nx");
    Conn::open(port).send(request).reply()
}

#[test]
fn http_1_0_needs_no_host_and_the_store_gets_one() {
    let (backend, received) = RawBackend::answering(OK);
    let store = format!("127.0.0.1:{}", backend.port);
    for (setup, target, host) in [
        (Setup::default(), "/orders/1", &*store),
        (Setup::default(), "http://shop.test/orders/1", "shop.test"),
        (
            Setup::default().upstream("host: site.test"),
            "/orders/1",
            "site.test",
        ),
    ] {
        let gate = setup.start(backend.port);
        put_without_host(gate.port, target, 2).assert_ok();
        let (request, body) = received.recv().unwrap();
        assert_eq!((request.field("host"), &body[..]), (Some(host), &b"x"[..]));
        put_without_host(gate.port, target, 1).assert_status(412, "stale-token");
    }
}

#[test]
fn a_request_without_host_is_refused_where_a_rule_reads_the_host() {
    let (backend, received) = RawBackend::answering(OK);
    // The last rule would take the request.
    let by_host = RULE
        .replace("name: bucket", "name: by-host")
        .replace("match: {", "match: { host: shop.test,")
        + RULE;
    for setup in [
        Setup::rules(&by_host),
        Setup::rules(&RULE.replace("bucket/{bucket}", "{host}/{bucket}")),
        Setup::default().listener("s3: { domains: [s3.test] }"),
    ] {
        let gate = setup.start(backend.port);
        let reply = put_without_host(gate.port, "/orders/1", 1);
        let text = String::from_utf8_lossy(&reply.body);
        assert!(
            reply.status == 400 && text.contains("the Host field is missing"),
            "{text}"
        );
    }
    assert!(received.try_recv().is_err());
}

#[test]
fn an_offer_of_tls_is_ignored() {
    let (backend, received) = RawBackend::answering(OK);
    for upgrades in ["upgrades: refuse", "upgrades: pass"] {
        let gate = Setup::default().listener(upgrades).start(backend.port);
        for offer in ["TLS/1.2", "tls/1.0, TLS/1.3", "h2c, TLS", "TLS/1.0, HTTP/1.1"] {
            let write = put("/orders/1", 1).field("Connection", "Upgrade");
            gate.send(write.field("Upgrade", offer)).assert_ok();
            let (request, _) = received.recv().unwrap();
            assert_eq!(
                (request.field("upgrade"), request.field("connection")),
                (None, None)
            );
        }
    }
}
