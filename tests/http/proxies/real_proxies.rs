//! HAProxy and nginx in front of the gate. The clients are curl at other addresses of loopback.

use std::fs;
use std::os::unix::net::UnixStream;
use std::process::Command;

use super::{Scene, behind_proxy};
use crate::harness::backends::{Nginx, installed, program, run};
use crate::harness::gate::{Pki, RULE, Setup, rule_with, wait_until};
use crate::tcp::real_programs::Server;

const JOB: &str = "127.0.0.7";
const STRANGER: &str = "127.0.0.8";

/// The rule allows the proxy too, so a stranger would get in if the gate took it for the proxy.
fn start(setup: Setup) -> Scene {
    let rules = rule_with(RULE, &format!("allow: {{ cidr: [127.0.0.1, {JOB}] }}"));
    Scene::start(Setup { rules, ..setup })
}

fn haproxy(scene: &Scene, lines: &str, server_options: &str) -> Server {
    Server::start(|folder, port| {
        let file = folder.join("haproxy.cfg");
        let text = format!(
            "defaults\n  timeout connect 5s\n  timeout client 1m\n  timeout server 1m\n\
             listen gates\n  bind 127.0.0.1:{port}\n  {lines}\n  server gate 127.0.0.1:{} {server_options}\n",
            scene.gate.port
        );
        fs::write(&file, text).unwrap();
        let mut command = Command::new(installed("/usr/sbin/haproxy"));
        command.arg("-db").arg("-f").arg(&file);
        command
    })
}

/// The status of a write with these arguments of curl.
fn write(origin: &str, arguments: &[&str]) -> String {
    let folder = tempfile::tempdir().unwrap();
    let mut curl = program("/usr/bin/curl", folder.path());
    curl.args(["-s", "-o", "/dev/null", "-w", "%{http_code}"])
        .args(["-X", "PUT", "-d", "x", "-H", "Fencing-Token: 5"])
        .args(arguments)
        .arg(format!("{origin}/b/k"));
    run(&mut curl).assert_success().out.clone()
}

const AS_JOB: [&str; 2] = ["-H", "X-Forwarded-For: 127.0.0.7"];

fn assert_only_job_writes(scene: &Scene, origin: &str, options: &[&str]) {
    for _round in 0..2 {
        assert_eq!(write(origin, &[options, &["--interface", JOB]].concat()), "200");
        assert_eq!(scene.next_hops(), "127.0.0.7, 127.0.0.1");
        assert_eq!(
            write(origin, &[options, &["--interface", STRANGER], &AS_JOB].concat()),
            "403"
        );
    }
    scene.gate.wait_for_log("client=127.0.0.8");
}

fn origin(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

#[test]
fn haproxy_names_the_clients_that_share_its_connection() {
    let scene = start(behind_proxy());
    for options in ["", "proto h2"] {
        let proxy = haproxy(
            &scene,
            "mode http\n  option forwardfor\n  http-reuse always",
            options,
        );
        assert_only_job_writes(&scene, &origin(proxy.port), &[]);
    }
}

#[test]
fn haproxy_names_the_client_in_a_proxy_header() {
    let scene = start(behind_proxy().listener("accept_proxy: true"));
    for (lines, options) in [
        ("mode tcp", "send-proxy"),
        ("mode tcp", "send-proxy-v2"),
        ("mode http\n  option forwardfor", "send-proxy-v2"),
        ("mode http", "send-proxy-v2 proto h2"),
    ] {
        let proxy = haproxy(&scene, lines, options);
        assert_only_job_writes(&scene, &origin(proxy.port), &[]);
    }
}

#[test]
fn haproxy_passes_tls_through_after_its_header() {
    let pki = Pki::new();
    let scene = start(
        behind_proxy()
            .listener("accept_proxy: true")
            .listener(&pki.listener("server")),
    );
    let proxy = haproxy(&scene, "mode tcp", "send-proxy-v2");
    let origin = format!("https://localhost:{}", proxy.port);
    for version in ["--http1.1", "--http2"] {
        assert_only_job_writes(&scene, &origin, &[version, "-4", "--cacert", &pki.show("ca.pem")]);
    }
}

#[test]
fn haproxys_health_checks_reach_the_store() {
    for options in ["send-proxy check", "send-proxy-v2 check"] {
        let scene = start(behind_proxy().listener("accept_proxy: true"));
        let _proxy = haproxy(&scene, "mode http\n  option httpchk GET /", options);
        assert!(scene.next_hops().ends_with("127.0.0.1"));
    }
}

#[test]
fn a_client_at_haproxys_unix_socket_does_not_get_the_proxys_rights() {
    let scene = start(behind_proxy().listener("accept_proxy: true"));
    for options in ["send-proxy", "send-proxy-v2"] {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket").display().to_string();
        let proxy = haproxy(&scene, &format!("mode tcp\n  bind {socket}"), options);
        wait_until("HAProxy's socket", || UnixStream::connect(&socket).is_ok());
        let arguments = [["--unix-socket", &socket], AS_JOB].concat();
        assert_eq!(write(&origin(proxy.port), &arguments), "403");
    }
}

#[test]
fn nginx_names_the_client() {
    let scene = start(behind_proxy());
    let proxy = Nginx::with(&format!(
        "location / {{ proxy_pass {}; proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; }}",
        origin(scene.gate.port)
    ));
    assert_only_job_writes(&scene, &origin(proxy.port), &[]);
}
