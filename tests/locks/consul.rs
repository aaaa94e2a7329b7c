//! Consul as people run it: beside `consul lock`, with ACLs, and far away.

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::harness::backends::free_port;
use crate::harness::etcd::far_away;
use crate::harness::gate::{Pki, ask, sleep_until, wait_until};
use crate::harness::locks::Consul;
use crate::locks::etcd::{Job, assert_says, hold, run};

#[test]
fn hold_and_consul_lock_wait_for_each_other() {
    let Some(consul) = Consul::start() else { return };
    let url = |name: &str| format!("consul://127.0.0.1:{}/{name}", consul.port);
    let consul_lock = |options: &[&str]| {
        let mut command = Command::new(Consul::program().unwrap());
        command.args([
            "lock",
            "-pass-stdin",
            &format!("-http-addr=127.0.0.1:{}", consul.port),
        ]);
        command.args(options).arg("echo held; cat");
        Job::of(command)
    };
    let mut theirs = consul_lock(&["nightly"]);
    theirs.token();
    assert_says(&["--lock", &url("nightly/.lock"), "--try"], 75, "another process");
    assert_says(&["--lock", &url("nightly")], 0, "add /.lock to the name");
    assert_says(
        &["--lock", &url("a//b"), "--wait", "20s"],
        125,
        "can't begin with a /",
    );
    let mut ours = Job::start(&["--lock", &url("nightly/.lock")]);
    theirs.finish();
    ours.token();

    let sessions = || {
        ask("GET", "/v1/session/list")
            .send(consul.port)
            .json()
            .to_string()
    };
    wait_until("the end of its session", || !sessions().contains("Consul lock"));
    let mut theirs = consul_lock(&["nightly"]);
    wait_until("its new session", || sessions().contains("Consul lock"));
    ours.finish();
    theirs.token();
    theirs.finish();

    let mut several = consul_lock(&["-n", "2", "pool"]);
    several.token();
    assert_says(&["--lock", &url("pool/.lock")], 125, "semaphore");
    several.finish();
}

#[test]
fn refusals_and_risks_are_told_with_their_hint() {
    let config = Consul::acls() + "\nsession_ttl_min = \"12s\"";
    let Some(consul) = Consul::start_with(&config) else {
        return;
    };
    let make = |what: &str, body: serde_json::Value| {
        let order = || Consul::order("PUT", &format!("/v1/acl/{what}")).body(body.to_string());
        let mut made = None;
        wait_until("Consul's ACLs", || {
            made.insert(order().send(consul.port)).status == 200
        });
        made.unwrap().json()
    };
    let rules = r#"key "job" { policy = "write" } session "test" { policy = "write" }"#;
    make("policy", json!({ "Name": "job", "Rules": rules }));
    let token = make("token", json!({ "Policies": [{ "Name": "job" }] }));
    let token = token["SecretID"].as_str().unwrap();
    let url = format!("consul://127.0.0.1:{}", consul.port);
    let lock = format!("{url}/job");

    let sound = hold(&["--lock", &lock])
        .env("CONSUL_HTTP_TOKEN", token)
        .output()
        .unwrap();
    assert!(sound.status.success() && sound.stderr.is_empty(), "{sound:?}");
    assert_says(&["--lock", &lock], 125, "set CONSUL_HTTP_TOKEN");
    let with_token = format!("{url}?dc=dc1&token={token}");
    let named = |name, ttl| ["--lock", &with_token, "--name", name, "--ttl", ttl, "--try"];
    assert_says(&named("job", "15s"), 0, "");
    assert_says(&named("job", "2m"), 0, "set --ttl 60s or less");
    assert_says(&named("job", "10s"), 125, "session_ttl_min");
    let (code, said) = run(&named("other", "15s"));
    assert!(
        code == 125 && said.contains("policy") && !said.contains(token),
        "{said}"
    );
    for (url, hint) in [
        (format!("{url}/v1"), "part of the lock's name"),
        (format!("{url}?ns=team"), "unknown option \"ns\""),
        (with_token.replace("dc1", "far"), "No path to datacenter"),
        (url.replace("consul", "consul+https"), "CONSUL_HTTP_SSL"),
        (url.replace("//", "//me@"), "no users"),
    ] {
        assert_says(&["--lock", &url, "--name", "job", "--try"], 125, hint);
    }
}

#[test]
fn a_far_consul_with_tls_keeps_a_job() {
    let (pki, https) = (Pki::new(), free_port());
    let [ca, cert, key] = ["ca.pem", "server.pem", "server.key"].map(|name| pki.show(name));
    let config = format!(
        "ca_file = {ca:?}\ncert_file = {cert:?}\nkey_file = {key:?}\nverify_incoming_https = true\n\
         ports {{ https = {https} }}"
    );
    let Some(consul) = Consul::start_with(&config) else {
        return;
    };
    let mut jobs = [600, 1000].map(|ms| {
        let port = far_away(https, Duration::from_millis(ms));
        let mut command = hold(&["--lock", &format!("consul://127.0.0.1:{port}/job-{ms}"), "--try"]);
        command.env("CONSUL_HTTP_SSL", "true").env("CONSUL_CACERT", &ca);
        command
            .env("CONSUL_CLIENT_CERT", &cert)
            .env("CONSUL_CLIENT_KEY", &key);
        Job::of(command)
    });
    jobs.iter_mut().for_each(|job| drop(job.token()));
    // A job that isn't renewed ends within this time.
    sleep_until(Instant::now() + Duration::from_secs(15));
    jobs.into_iter().for_each(Job::finish);
    let keys = ask("GET", "/v1/kv/job?recurse")
        .send(consul.port)
        .json()
        .to_string();
    assert!(keys.contains("job-1000") && !keys.contains("Session"), "{keys}");
}
