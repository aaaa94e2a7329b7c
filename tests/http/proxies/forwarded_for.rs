//! A proxy names the client of each request in `X-Forwarded-For`.

use std::io::Write;

use super::{JOB, Scene, TRUSTED, UNKNOWN, behind_proxy, only_for_job, write_for};
use crate::harness::gate::{Conn, Front, RULE, RawBackend, Setup, ask, h2, put, read_request, rule_with};
use crate::harness::secrets::Secrets;

const CLIENTS: &[(&[&str], &str)] = &[
    (&["192.0.2.7"], JOB),
    (&[], "127.0.0.1"),
    (&["198.51.100.1, 192.0.2.7"], JOB),
    (&["198.51.100.1,192.0.2.7 ,\t10.0.0.1"], JOB),
    (&["198.51.100.1", "192.0.2.7, 10.0.0.2", "10.0.0.1"], JOB),
    (&["10.0.0.2", "10.0.0.1"], "10.0.0.2"),
    (&["192.0.2.7:4711, 10.0.0.1:80"], JOB),
    (&["::ffff:192.0.2.7, [::ffff:10.0.0.1]:80"], JOB),
    (&["2001:db8::7"], "2001:db8::7"),
    (&["[2001:DB8::7]"], "2001:db8::7"),
    (&["[2001:db8::7]:4711"], "2001:db8::7"),
    (&["unknown, , 192.0.2.7"], JOB),
    (&["192.0.2.7, unknown"], UNKNOWN),
    (&["192.0.2.7, unknown, 10.0.0.1"], UNKNOWN),
    (&["192.0.2.7,"], UNKNOWN),
    (&["192.0.2.7", ""], UNKNOWN),
    (&["192.0.2.7 10.0.0.1"], UNKNOWN),
    (&["\"192.0.2.7\""], UNKNOWN),
    (&["[192.0.2.7]"], UNKNOWN),
    (&["192.0.2.7:99999"], UNKNOWN),
    (&["192.0.2.07"], UNKNOWN),
];

#[test]
fn each_request_on_a_connection_has_the_last_address_outside_the_list_as_its_client() {
    let scene = Scene::start(behind_proxy());
    let mut first = Conn::open(scene.gate.port);
    let second = h2::Client::open(scene.gate.port);
    for (lines, client) in CLIENTS {
        let by_http1 = scene.client_of(lines, |request| first.send(request.bytes()).reply());
        assert_eq!(by_http1, *client, "{lines:?}");
        let by_http2 = scene.client_of(lines, |request| second.send(request));
        assert_eq!(by_http2, *client, "{lines:?}");
    }
}

#[test]
fn a_peer_outside_the_list_is_not_believed() {
    for key in ["trusted_proxies: [10.0.0.0/8]", ""] {
        let scene = Scene::start(only_for_job(Setup::default().listener(key)));
        scene.gate.send(write_for(JOB)).assert_status(403, "not-allowed");
        scene.gate.wait_for_log("client=127.0.0.1");
    }
}

#[test]
fn the_listeners_allow_checks_the_peer_and_a_rules_allow_the_client() {
    let mut scene = Scene::start(only_for_job(
        behind_proxy().listener("allow: { cidr: [127.0.0.1] }"),
    ));
    scene.gate.send(write_for(JOB)).assert_ok();
    scene
        .gate
        .send(write_for("192.0.2.7, 192.0.2.8"))
        .assert_status(403, "not-allowed");
    scene.gate.send(put("/b/k", 5)).assert_status(403, "not-allowed");
    scene.gate.setup = only_for_job(behind_proxy().listener("allow: { cidr: [192.0.2.7] }"));
    scene.gate.reload();
    scene
        .gate
        .send(write_for(JOB))
        .assert_status(403, "host-not-allowed");
}

#[test]
fn an_unknown_client_is_neither_the_proxy_nor_an_earlier_address() {
    let rules = rule_with(RULE, "allow: { cidr: [127.0.0.1, 192.0.2.7] }");
    for list in [TRUSTED, "trusted_proxies: [0.0.0.0/0]"] {
        let scene = Scene::start(Setup::rules(&rules).listener(list));
        scene
            .gate
            .send(write_for("192.0.2.7, unknown"))
            .assert_status(403, "not-allowed");
        scene.gate.send(write_for(JOB)).assert_ok();
    }
}

#[test]
fn the_allow_of_credentials_checks_the_client() {
    let secrets = Secrets::folder();
    let token = secrets.put("token", "hush-token");
    let key = format!("credentials: {{ bearer: {{ token_file: {token} }}, allow: {{ cidr: [{JOB}] }} }}");
    let scene = Scene::start(behind_proxy().upstream(&key));
    scene.gate.send(write_for(JOB)).assert_ok();
    scene
        .gate
        .send(write_for("192.0.2.8"))
        .assert_status(403, "not-allowed");
}

#[test]
fn streams_that_are_open_together_keep_their_clients() {
    let scene = Scene::start(only_for_job(behind_proxy()));
    let proxy = h2::Client::open(scene.gate.port);
    let mut of_job = proxy.begin(&write_for(JOB).body("x"));
    proxy
        .send(write_for("192.0.2.8"))
        .assert_status(403, "not-allowed");
    proxy.send(put("/b/k", 5)).assert_status(403, "not-allowed");
    of_job.data("x").end();
    of_job.reply().assert_ok();
}

#[test]
fn the_log_shows_the_refused_client_and_the_raiser() {
    let scene = Scene::start(behind_proxy());
    scene.gate.send(write_for(JOB)).assert_ok();
    let stale = put("/b/k", 4).field("X-Forwarded-For", "192.0.2.8");
    scene.gate.send(stale).assert_status(412, "stale-token");
    scene.gate.wait_for_log("client=192.0.2.8");
    scene.gate.wait_for_log("raised_by=192.0.2.7");
}

#[test]
fn the_log_shows_the_client_of_a_failed_login() {
    let secrets = Secrets::folder();
    let token = secrets.put("token", "hush-token");
    let key = format!("clients: [{{ name: job, bearer: {{ token_file: {token} }} }}]");
    let scene = Scene::start(behind_proxy().listener(&key));
    let stranger = write_for(JOB).field("Authorization", "Bearer wrong");
    assert_eq!(scene.gate.send(stranger).status, 401);
    scene.gate.wait_for_log("client=192.0.2.7");
}

#[test]
fn a_malformed_request_is_not_logged_for_the_client_before_it() {
    let scene = Scene::start(behind_proxy());
    let mut proxy = Conn::open(scene.gate.port);
    proxy.send(write_for(JOB).bytes()).reply().assert_ok();
    proxy
        .send("GET / HTTP/1.1\r\n\r\n")
        .reply()
        .assert_status(400, "bad-request");
    scene.gate.wait_for_log("client=127.0.0.1");
}

#[test]
fn the_store_gets_each_hop_once() {
    let scene = Scene::start(behind_proxy());
    let mut proxy = Conn::open(scene.gate.port);
    for (request, hops) in [
        (write_for("192.0.2.7, 10.0.0.1"), "192.0.2.7, 10.0.0.1, 127.0.0.1"),
        (
            write_for(JOB).field("Connection", "X-Forwarded-For"),
            "192.0.2.7, 127.0.0.1",
        ),
        (put("/b/k", 5), "127.0.0.1"),
    ] {
        proxy.send(request.bytes()).reply().assert_ok();
        assert_eq!(scene.next_hops(), hops);
    }
}

#[test]
fn a_connection_that_the_store_has_authenticated_serves_no_other_client() {
    let backend = RawBackend::start(|number, mut reader, mut stream| {
        while let Ok(Some(_)) = read_request(&mut reader) {
            let fields = format!("WWW-Authenticate: NTLM abcd\r\nNumber: {number}\r\nContent-Length: 0");
            write!(stream, "HTTP/1.1 401 Unauthorized\r\n{fields}\r\n\r\n").unwrap();
        }
    });
    let gate = Setup::default()
        .front(Front::Http1)
        .listener(TRUSTED)
        .start(backend.port);
    let mut proxy = Conn::open(gate.port);
    let mut connection_for = |client: &str| {
        let request = ask("GET", "/").field("X-Forwarded-For", client);
        let reply = proxy.send(request.bytes()).reply();
        reply.field("Number").unwrap().to_owned()
    };
    let of_job = connection_for(JOB);
    assert_eq!(connection_for(JOB), of_job);
    assert_ne!(connection_for("192.0.2.8"), of_job);
}
