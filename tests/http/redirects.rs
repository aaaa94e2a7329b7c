//! A store that answers a write with a redirect: no client is sent past the gate.

use std::io::Write;
use std::process::Command;
use std::sync::Mutex;
use std::sync::mpsc::channel;

use crate::harness::backends::run;
use crate::harness::gate::sessions::wait_for_metric;
use crate::harness::gate::{
    Ask, Conn, Gate, RULE, RawBackend, Reply, Setup, Stub, ask, h2, pattern, program, put, read_head,
    read_rest, rule_with, wait_until, waiting,
};
use crate::harness::programs::with_clients;

const NODE: &str = "http://node.test:9864/a/x?secret";

/// A store that answers with the status in `x-status`, and with a Location for each word in `x-to`. `HOST`
/// stands for the request's Host there. With `x-early` it doesn't read the body. The path `/a/end` gets a 201.
fn start(setup: Setup) -> (RawBackend, Gate) {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        while let Ok(Some(request)) = read_head(&mut reader) {
            if request.field("x-early").is_none() {
                read_rest(&mut reader, &request).unwrap();
            }
            let status = request.field("x-status").filter(|_| request.target != "/a/end");
            let mut response = format!("HTTP/1.1 {} X\r\nContent-Length: 0\r\n", status.unwrap_or("201"));
            for to in request.field("x-to").unwrap_or_default().split_whitespace() {
                response += &format!(
                    "lOcation: {}\r\n",
                    to.replace("HOST", request.field("host").unwrap())
                );
            }
            writer.write_all((response + "\r\n").as_bytes()).unwrap();
            if request.field("x-early").is_some() {
                let _until_the_reset = std::io::copy(&mut reader, &mut std::io::sink());
            }
        }
    });
    let gate = setup.settle_after("10m").start(backend.port);
    (backend, gate)
}

fn redirected(ask: Ask, status: u16, to: &str) -> Ask {
    ask.field("x-status", status).field("x-to", to)
}

#[track_caller]
fn assert_withheld(reply: &Reply, applied: &str) {
    let problem = reply.assert_status(403, "not-allowed").json();
    assert_eq!(
        (reply.field("location"), &problem["applied"]),
        (None, &applied.into())
    );
    let detail = problem["detail"].as_str().unwrap();
    assert!(
        detail.contains("hold --catch")
            && detail.contains("`redirects: pass` is safe only")
            && !detail.contains("secret"),
        "{detail}"
    );
}

#[test]
fn redirect_past_the_gate_is_refused_in_both_versions_of_http() {
    let (backend, gate) = start(Setup::default());
    let (mut one, two) = (Conn::open(gate.port), h2::Client::open(gate.port));
    let several = format!("/a/y {NODE} /a/z");
    let cases = [
        (307, NODE, "no"),
        (308, "//node.test/a/x", "no"),
        (307, "https://HOST/a/x", "no"),
        (307, "http://HOST@node.test/", "no"),
        (307, "/\\node.test/a/x", "no"),
        (307, &several, "no"),
        (307, "", "no"),
        (301, "", "unknown"),
        (300, NODE, "unknown"),
        (301, NODE, "unknown"),
        (302, NODE, "unknown"),
        (305, NODE, "unknown"),
    ];
    // Each raise shows that the write before it has left no doubt.
    for (token, (status, to, applied)) in (1..).zip(cases) {
        let write = redirected(put("/a/x", token).body("text"), status, to);
        assert_withheld(&one.send(write.bytes()).reply(), applied);
        assert_withheld(&two.send(write), applied);
    }
    assert_eq!(gate.decided("bucket", "unmatched"), 2.0 * cases.len() as f64);
    gate.wait_for_log("redirects this write (307)");
    assert!(backend.connections() < cases.len());
}

#[test]
fn other_redirects_go_on() {
    let (_backend, gate) = start(Setup::default());
    let write = || put("/a/x", 1);
    for (request, status, to) in [
        (write(), 307, "/a/y"),
        (write(), 301, "http://HOST/a/x/"),
        (write(), 308, "//HOST/a/y y"),
        (
            write().field("X-Forwarded-Proto", "https"),
            307,
            "https://HOST/a/y",
        ),
        (
            write().field("X-Forwarded-Host", "shop.test"),
            307,
            "http://shop.test/a/y",
        ),
        (write(), 303, NODE),
        (write(), 201, NODE),
        (write(), 308, ""),
        (ask("GET", "/a/x"), 307, NODE),
        (ask("GET", "/a/x").token(1), 307, NODE),
    ] {
        let reply = gate.send(redirected(request, status, to));
        assert_eq!(
            (reply.status, reply.field("location").is_none()),
            (status, to.is_empty()),
            "{to}"
        );
    }
}

#[test]
fn only_an_enforcing_rule_refuses_and_the_listener_can_allow_it() {
    let write = || redirected(ask("PUT", "/a/x"), 307, NODE);
    let (_backend, gate) = start(Setup::rules(&rule_with(RULE, "missing: pass")));
    assert_withheld(&gate.send(write()), "no");
    for setup in [
        Setup::default().listener("redirects: pass"),
        Setup::rules(&rule_with(RULE, "mode: observe")),
        Setup::rules(&RULE.replace("/{bucket}/", "/other/{bucket}/")).listener("unmatched: { writes: pass }"),
    ] {
        let (_backend, gate) = start(setup);
        assert_eq!(gate.send(write().token(1)).field("location"), Some(NODE));
    }
}

#[test]
fn redirect_before_the_body_is_refused_at_once() {
    let (_backend, gate) = start(Setup::default());
    let write = redirected(put("/a/x", 1), 302, NODE)
        .field("x-early", 1)
        .body(pattern(1000));
    let bytes = write.bytes();
    assert_withheld(
        &Conn::open(gate.port).send(&bytes[..bytes.len() - 500]).reply(),
        "no",
    );
    let client = h2::Client::open(gate.port);
    assert_withheld(&client.begin(&write).reply(), "no");
    assert_eq!(gate.send(put("/a/end", 2)).status, 201);
}

#[test]
fn new_holder_waits_for_the_end_of_a_refused_redirect() {
    let (finish, told) = channel();
    let (began, has_begun) = channel();
    let told = Mutex::new(told);
    let backend = RawBackend::start(move |_, mut reader, mut writer| {
        while let Ok(Some(request)) = read_head(&mut reader) {
            read_rest(&mut reader, &request).unwrap();
            write!(
                writer,
                "HTTP/1.1 302 X\r\nLocation: {NODE}\r\nContent-Length: 2\r\n\r\na"
            )
            .unwrap();
            began.send(()).unwrap();
            match told.lock().unwrap().recv() {
                Ok(true) => writer.write_all(b"b").unwrap(),
                Ok(false) | Err(_) => return,
            }
        }
    });
    let gate = Setup::default().settle_after("10m").start(backend.port);
    let old = put("/a/x", 1).spawn(gate.port);
    has_begun.recv().unwrap();
    let new = put("/a/x", 2).spawn(gate.port);
    wait_until("the new holder", || waiting(&gate) == 1);
    finish.send(true).unwrap();
    assert_withheld(&old.join().unwrap().unwrap(), "unknown");
    // This response breaks off in its body.
    finish.send(false).unwrap();
    let lost = new.join().unwrap().unwrap();
    assert_eq!(
        lost.assert_status(502, "upstream-failed").json()["applied"],
        "unknown"
    );
    wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 1.0);
}

#[test]
fn curl_under_hold_follows_no_redirect_to_a_data_node() {
    let (node, (_backend, gate)) = (Stub::start(), start(Setup::default()));
    let status_after = |to: &str| {
        let curl = format!(
            "curl -sL --noproxy '*' -o /dev/null -w '%{{http_code}}' -X PUT -d x \
             -H 'x-status: 307' -H 'x-to: {to}' $STORE/a/x"
        );
        let via = format!("STORE=http://127.0.0.1:{}", gate.port);
        let words = [
            "hold",
            "--lock",
            "exec:echo 7",
            "--via",
            &via,
            "--",
            "sh",
            "-c",
            with_clients(&curl),
        ];
        run(Command::new(program()).args(words)).out
    };
    assert_eq!(
        status_after(&format!("http://127.0.0.1:{}/a/x", node.port)),
        "403"
    );
    assert!(node.journal().is_empty());
    assert_eq!(status_after("/a/end"), "201");
}
