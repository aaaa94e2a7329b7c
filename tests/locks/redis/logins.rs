//! Databases, users, passwords and TLS.

use super::{Job, assert_ends, assert_guards, gate, hold};
use crate::harness::backends::free_port;
use crate::harness::gate::Pki;
use crate::harness::redis::Server;

#[test]
fn a_lock_lies_in_the_database_that_the_url_names() {
    let server = Server::start();
    let url = |rest: &str| format!("redis://127.0.0.1:{}{rest}", server.port);
    let (_stub, gate) = gate(&url("/2"), "");
    let job = Job::start(&mut hold(&url("/2"), "docs"));
    let mut client = server.client();
    assert_eq!(client.ask("DBSIZE"), ":0");
    client.ask("SELECT 2");
    assert_eq!(
        client.ask("EXISTS docs {docs}:fencing-token {docs}:fencing-token:runs"),
        ":3"
    );
    assert_eq!(client.ask("DBSIZE"), ":3");
    let same = url("?db=2&socket_timeout=5&clientName=app");
    assert_ends(hold(&same, "docs").arg("--try"), 75, &[&job.number.to_string()]);
    assert_ends(&mut hold(&url("/99"), "docs"), 125, &["refuses the database"]);
    assert_ends(&mut hold(&url("?keyPrefix=a"), "docs"), 125, &["keyPrefix"]);
    assert_eq!(server.client().ask("DBSIZE"), ":0");
    assert_guards(&gate, "docs", job);
}

#[test]
fn a_refused_login_or_a_missing_right_ends_even_a_hold_that_waits() {
    let server = Server::with(&[
        "requirepass \"hid dén\"",
        "user least on >hidden ~job ~{job}:fencing-token +eval +get +set +pexpire +del +time",
        "user reader on >hidden ~* +mget +info",
        "user timeless on >hidden ~* +@all -time",
        "user stiff on >hidden ~* +@all -pexpire",
    ]);
    let url = |login: &str| format!("redis://{login}127.0.0.1:{}", server.port);
    for login in [":hid%20d%C3%A9n@", "default:hid dén@", "least:hidden@"] {
        assert_ends(&mut hold(&url(login), "job"), 0, &[]);
    }
    assert_ends(hold(&url(""), "job").env("REDISCLI_AUTH", "hid dén"), 0, &[]);
    assert_ends(&mut hold(&url("").replace("//", "//x@"), "job"), 125, &["NOAUTH"]);
    for (login, name, words) in [
        ("", "job", ["NOAUTH", "REDISCLI_AUTH"]),
        (":hidden@", "job", ["WRONGPASS", "REDISCLI_AUTH"]),
        ("reader:hidden@", "job", ["NOPERM", "+eval"]),
        ("least:hidden@", "other", ["NOPERM", "ACL SETUSER"]),
        ("timeless:hidden@", "job", ["NOPERM", "+time"]),
        ("stiff:hidden@", "job", ["NOPERM", "+pexpire"]),
    ] {
        let said = assert_ends(hold(&url(login), name).args(["--wait", "20s"]), 125, &words);
        assert!(
            !said.contains("doesn't answer") && !said.contains("hidden"),
            "{said}"
        );
    }
    let (_stub, gate) = gate(&url("reader:hidden@"), "");
    assert_guards(&gate, "docs", Job::start(&mut hold(&url(":hid dén@"), "docs")));
    gate.wait_for_log("+exists");
}

#[test]
fn tls_checks_the_server_and_shows_a_certificate() {
    let (pki, port) = (Pki::new(), free_port());
    pki.issue("client", &["client"]);
    let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map(|name| pki.show(name));
    let server = Server::with(&[&format!(
        "tls-port {port}\ntls-cert-file {0}.pem\ntls-key-file {0}.key\ntls-ca-cert-file {ca}",
        pki.show("server")
    )]);
    let url = format!("rediss://localhost:{port}/1?ssl_certfile={cert}&ssl_keyfile={key}");
    assert_ends(hold(&url, "docs").env("SSL_CERT_FILE", &ca), 0, &[]);
    let other = Pki::new();
    let unchecked = format!("{url}&ssl_cert_reqs=none&ssl_ca_certs={}", other.show("ca.pem"));
    assert_ends(
        &mut hold(&unchecked, "docs"),
        125,
        &["is checked although", "TLS fails"],
    );
    let anonymous = format!("rediss://localhost:{port}?ssl_ca_certs={ca}");
    assert_ends(hold(&anonymous, "docs").arg("--try"), 125, &["ssl_certfile"]);
    let plain = format!("redis://localhost:{port}");
    assert_ends(hold(&plain, "docs").arg("--try"), 125, &["rediss://"]);

    let url = format!("{url}&ssl_ca_certs={ca}");
    let (_stub, gate) = gate(&url, "");
    let job = Job::start(&mut hold(&url, "docs"));
    let without_tls = format!("redis://127.0.0.1:{}/1", server.port);
    assert_ends(hold(&without_tls, "docs").arg("--try"), 75, &[]);
    assert_guards(&gate, "docs", job);
}
