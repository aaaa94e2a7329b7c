//! `upstream.referer_file`: the store gets the secret with each admitted write, and nobody else ever does.

use crate::harness::gate::{Front, OK, RawBackend, Setup, ask, fences, put};
use crate::harness::secrets::{Secrets, assert_hidden};

const SECRET: &str = "hush0123456789abcdef";

fn with_secret(secrets: &Secrets) -> Setup {
    let key = format!("referer_file: {}", secrets.put("referer", SECRET));
    let setup = Setup::default()
        .top("log: { level: trace }")
        .listener("s3: { domains: [store.test] }");
    setup.listener("unmatched: { writes: pass }").upstream(&key)
}

#[test]
fn only_a_write_that_a_rule_has_admitted_gets_the_secret() {
    let secrets = Secrets::folder();
    for front in [Front::Http1, Front::Http2] {
        let (backend, arrived) = RawBackend::answering(OK);
        let gate = with_secret(&secrets).front(front).start(backend.port);
        let keys = "<Delete><Object><Key>k</Key></Object></Delete>";
        for (request, wanted) in [
            (put("/b/k", 2).body("text"), SECRET),
            (
                ask("POST", "/b?delete").field("Fencing-Token", "2").body(keys),
                SECRET,
            ),
            (ask("GET", "/b/k").field("Fencing-Token", "2"), "mine"),
            (put("/", 2), "mine"),
        ] {
            gate.send(request.field("Referer", "mine")).assert_ok();
            let (seen, _) = arrived
                .iter()
                .find(|(seen, _)| seen.field("referer").is_some())
                .unwrap();
            assert_eq!(seen.field("referer"), Some(wanted), "{seen:?}");
            assert_eq!(seen.lines.concat().contains("mine"), wanted == "mine", "{seen:?}");
        }
        assert_eq!(gate.send(put("/b/k", 1)).status, 412);
        assert!(arrived.try_iter().all(|(seen, _)| seen.method != "PUT"));
        assert_hidden(&gate, SECRET);
    }
}

#[test]
fn an_error_that_repeats_the_request_does_not_show_the_secret() {
    let secrets = Secrets::folder();
    let error = format!(
        "<Error><Code>SignatureDoesNotMatch</Code><CanonicalRequest>{SECRET}</CanonicalRequest></Error>"
    );
    let response = format!(
        "HTTP/1.1 403 Forbidden\r\nContent-Length: {}\r\n\r\n{error}",
        error.len()
    );
    let (backend, _arrived) = RawBackend::answering(response);
    let gate = with_secret(&secrets).start(backend.port);
    let body = String::from_utf8(gate.send(put("/b/k", 1)).body).unwrap();
    assert!(
        body.contains("SignatureDoesNotMatch") && !body.contains(SECRET),
        "{body}"
    );
}

#[test]
fn a_write_that_has_signed_its_own_referer_is_refused_with_the_hint_and_raises_nothing() {
    let secrets = Secrets::folder();
    let (backend, _arrived) = RawBackend::answering(OK);
    let gate = with_secret(&secrets).start(backend.port);
    let signature = "AWS4-HMAC-SHA256 Credential=job, SignedHeaders=host;referer, Signature=00";
    for request in [
        put("/b/k", 1).field("Authorization", signature),
        put("/b/k?X-Amz-SignedHeaders=host%3Breferer", 1),
    ] {
        let reply = gate.send(request.field("Referer", "mine"));
        assert!(
            String::from_utf8_lossy(&reply.assert_status(403, "not-allowed").body)
                .contains("referrer.enabled")
        );
    }
    assert!(fences(&gate).is_empty());
    gate.send(ask("GET", "/b/k").field("Authorization", signature))
        .assert_ok();
}
