//! `upstream.credentials`: the backend gets the gate's login and never the client's, and only the named
//! clients can use it.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use crate::harness::backends::Nginx;
use crate::harness::gate::{
    Conn, Front, OK, Pki, RULE, RawBackend, Setup, ask, fences, put, rule_with, start_with, wait_until,
    waiting,
};
use crate::harness::secrets::{Secrets, assert_hidden};

const SECRET: &str = "hush-0123456789";
const CHANGED: &str = "the gate uses the new ones";

fn bearer(secrets: &Secrets, more: &str) -> String {
    format!(
        "credentials: {{ bearer: {{ token_file: {} }}, {more} }}",
        secrets.put("token", SECRET)
    )
}

fn s3(secrets: &Secrets) -> Setup {
    let (id, secret) = (secrets.put("id", "gate"), secrets.put("secret", SECRET));
    Setup::default().top("log: { level: trace }").upstream(&format!(
        "credentials: {{ s3: {{ access_key_file: {id}, secret_key_file: {secret}, session_token_file: {secret}, host: s3.test }} }}"
    ))
}

#[test]
fn nginx_with_a_password_takes_writes_only_through_the_gate() {
    let secrets = Secrets::folder();
    let users = secrets.put("users", &format!("gate:{{PLAIN}}{SECRET}"));
    let nginx = Nginx::with(&format!(
        "auth_basic store; auth_basic_user_file {users}; create_full_put_path on;"
    ));
    let file = secrets.put("password", SECRET);
    let key = format!("credentials: {{ basic: {{ username: gate, password_file: {file} }} }}");
    let gate = Setup::default().upstream(&key).start(nginx.port);
    assert_eq!(put("/b/k", 2).send(nginx.port).status, 401);
    assert_eq!(gate.send(put("/b/k", 2).body("new")).status, 201);
    gate.send(put("/b/k", 1)).assert_status(412, "stale-token");
    assert_eq!(gate.send(ask("GET", "/b/k")).body, b"new");
    assert_hidden(&gate, SECRET);
}

#[test]
fn no_login_crosses_the_gate_in_either_direction() {
    let secrets = Secrets::folder();
    for front in [Front::Http1, Front::Http2] {
        let with_bearer = Setup::default().upstream(&bearer(&secrets, ""));
        for (setup, start) in [
            (with_bearer, "Bearer hush"),
            (s3(&secrets), "AWS4-HMAC-SHA256 Credential=gate/"),
        ] {
            let (backend, arrived) =
                RawBackend::answering("HTTP/1.1 200 OK\r\nSet-Cookie: s=1\r\nContent-Length: 0\r\n\r\n");
            let gate = setup.front(front).start(backend.port);
            let mut request = put("/b/k?X-Amz-%53ignature=mine&a=1&access_token=mine", 1).body("text");
            for name in [
                "Authorization",
                "Cookie",
                "X-Amz-Security-Token",
                "x_amz_security_token",
            ] {
                request = request.field(name, "mine");
            }
            assert_eq!(gate.send(request).assert_ok().field("set-cookie"), None);
            let (request, body) = arrived
                .iter()
                .find(|(request, _)| request.method == "PUT")
                .unwrap();
            assert_eq!((&*request.target, &*body), ("/b/k?a=1", &b"text"[..]));
            assert!(!request.lines.concat().contains("mine"), "{request:?}");
            assert!(request.field("authorization").unwrap().starts_with(start));
        }
    }
}

#[test]
fn a_login_in_a_trailer_is_refused() {
    let secrets = Secrets::folder();
    let (stub, gate) = start_with(s3(&secrets));
    let request = "PUT /b/k HTTP/1.1\r\nHost: a\r\nFencing-Token: 1\r\nTransfer-Encoding: chunked\r\n\r\n\
        1\r\nv\r\n0\r\nX-Amz-Security-Token: mine\r\n\r\n";
    Conn::open(gate.port)
        .send(request)
        .reply()
        .assert_status(400, "bad-request");
    assert!(stub.journal().is_empty());
}

#[test]
fn a_request_gets_the_secret_after_its_wait_and_a_wrong_file_changes_nothing() {
    let secrets = Secrets::folder();
    let setup = Setup::default()
        .settle_after("60s")
        .upstream("commit_point: first_byte");
    let (stub, gate) = start_with(setup.upstream(&bearer(&secrets, "")));
    let mut older = Conn::open(gate.port);
    older.send("PUT /b/k HTTP/1.1\r\nHost: a\r\nFencing-Token: 1\r\nContent-Length: 2\r\n\r\nv");
    stub.wait_for_head(1);
    let newer = put("/b/k", 2).spawn(gate.port);
    wait_until("the newer write", || waiting(&gate) == 1);
    secrets.put("token", "hush-new");
    gate.wait_for_log(CHANGED);
    secrets.put("token", "hush with spaces");
    gate.wait_for_log("the earlier ones stay in use");
    assert_eq!(
        gate.metric("fencegate_credentials_last_reload_successful", &[]),
        0.0
    );
    older.send("v").reply().assert_ok();
    newer.join().unwrap().unwrap().assert_ok();
    stub.look(|state| {
        assert_eq!(
            state.arrived.last().unwrap().field("authorization"),
            Some("Bearer hush-new")
        )
    });
    assert_hidden(&gate, "hush");
}

#[test]
fn allow_covers_requests_without_a_token_and_rules_that_observe() {
    let (secrets, others) = (Secrets::folder(), "allow: { cidr: [10.0.0.0/8] }");
    let observing = rule_with(RULE, "mode: observe");
    let by_listener = Setup::rules(&observing).upstream(&bearer(&secrets, others));
    let by_rule = Setup::rules(&rule_with(&observing, others)).upstream(&bearer(&secrets, ""));
    for (setup, unmatched) in [(by_listener, 403), (by_rule, 200)] {
        let (backend, _arrived) = RawBackend::answering(OK);
        let gate = setup.start(backend.port);
        for request in [
            put("/b/k", 1),
            ask("PUT", "/b/k"),
            ask("PUT", "/b/k").token("x"),
            ask("GET", "/b/k"),
        ] {
            gate.send(request).assert_status(403, "not-allowed");
        }
        assert_eq!(gate.send(ask("GET", "/")).status, unmatched);
        for (from, is_refused) in [("127.0.0.1", true), ("10.0.0.1", false)] {
            let explained = gate.explain(&["--from", from, "GET", "/b/k"]);
            assert_eq!(explained.contains("not-allowed"), is_refused, "{explained}");
        }
    }
}

#[test]
fn allow_can_name_certificates() {
    let (secrets, pki) = (Secrets::folder(), Pki::new());
    let setup = Setup::default()
        .front(Front::Http1)
        .listener(&pki.listener_asking_clients("server"));
    let (backend, _arrived) = RawBackend::answering(OK);
    let gate = setup
        .upstream(&bearer(&secrets, "allow: { client_cert: CN=job }"))
        .start(backend.port);
    for (name, status) in [("job", 200), ("other", 403)] {
        pki.issue(name, &[name]);
        let mut conn = Conn::open_tls(gate.port, &pki.client(Some(name)));
        assert_eq!(conn.send(ask("GET", "/").bytes()).reply().status, status);
    }
}

#[test]
fn check_refuses_an_open_listener_and_wrong_keys() {
    let secrets = Secrets::folder();
    let problems = |key: &str| {
        let text =
            format!("listeners: [{{ name: a, bind: '0.0.0.0:1', upstream: {{ url: 'http://a', {key} }} }}]");
        fencegate::internals::protocols::parse("a.yaml", &text, &|_| None)
            .err()
            .map(|problems| problems.to_string())
    };
    assert_eq!(problems(&bearer(&secrets, "allow: { cidr: [10.0.0.0/8] }")), None);
    for (key, said) in [
        (&*bearer(&secrets, ""), "every client that reaches"),
        (
            &*bearer(&secrets, "allow: { client_cert: CN=a }"),
            "needs the listener's tls",
        ),
        ("credentials: {}", "exactly one of"),
        (
            "credentials: { bearer: { token_file: /no/file } }",
            "can't be read",
        ),
    ] {
        assert!(problems(key).unwrap().contains(said), "{:?}", problems(key));
    }
}

#[test]
fn a_request_that_the_gate_does_not_sign_raises_nothing() {
    let secrets = Secrets::folder();
    let (_stub, gate) = start_with(s3(&secrets));
    for hash in ["STREAMING-AWS4-HMAC-SHA256-EVENTS", "no hash"] {
        gate.send(put("/b/k", 9).field("x-amz-content-sha256", hash))
            .assert_status(400, "bad-request");
    }
    for (method, target) in [
        ("GET", "/?Action=AssumeRole"),
        ("GET", "/b?session"),
        ("GET", "/minio/%61dmin/v3/trace"),
        ("GET", "/rustfs/admin/v3/info"),
        ("GET", "/b/k?_method=TRACE"),
        ("TRACK", "/b/k"),
        ("POST", "/b/k"),
    ] {
        gate.send(ask(method, target).token(9))
            .assert_status(403, "not-allowed");
    }
    let form = ask("GET", "/?delete").field("Content-Type", "application/x-www-form-urlencoded");
    gate.send(form).assert_status(403, "not-allowed");
    assert!(fences(&gate).is_empty());
}

#[test]
fn the_session_token_is_in_no_s3_error_log_or_event() {
    let secrets = Secrets::folder();
    let error = |token: &str| {
        format!("<?xml version=\"1.0\"?>\n<Error><Code>ExpiredToken</Code><Token-0>{token}</Token-0></Error>")
    };
    let echo = SECRET.repeat(20_000);
    let body = error(&echo);
    let (backend, _arrived) = RawBackend::answering(format!(
        "HTTP/1.1 400 Bad\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    ));
    let gate = s3(&secrets).start(backend.port);
    let mut events = Conn::open(gate.admin);
    events
        .send("GET /api/v1/events HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        .read_head()
        .unwrap();
    let request = put("/b/k", 2).field("x-amz-server-side-encryption-customer-key", SECRET);
    assert!(gate.send(request).body == error(&"*".repeat(echo.len())).as_bytes());
    gate.send(put("/b/k", 1)).assert_status(412, "stale-token");
    let mut lines = BufReader::new(&events.stream).lines().map(Result::unwrap);
    assert!(lines.any(|line| {
        assert!(!line.contains(SECRET));
        line.contains("stale-token")
    }));
    gate.wait_for_log("stale");
    assert_hidden(&gate, SECRET);
}

#[test]
fn a_cookie_in_a_trailer_is_removed() {
    let secrets = Secrets::folder();
    let (backend, _arrived) = RawBackend::answering(
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nSet-Cookie: s=1\r\nSum: 7\r\n\r\n",
    );
    let gate = s3(&secrets).start(backend.port);
    let mut client = TcpStream::connect(("127.0.0.1", gate.port)).unwrap();
    client
        .write_all(b"GET /b/k HTTP/1.1\r\nHost: a\r\nTE: trailers\r\nConnection: close\r\n\r\n")
        .unwrap();
    let response = std::io::read_to_string(client).unwrap();
    assert!(response.ends_with("\r\n0\r\nSum: 7\r\n\r\n"), "{response}");
}
