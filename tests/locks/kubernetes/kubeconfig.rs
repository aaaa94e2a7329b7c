//! The forms of a kubeconfig. A stub notes the first request of `hold`, which must agree with that of kubectl.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::harness::gate::{ListenOn, Pki, Request, Stub};
use crate::harness::locks::Kubernetes;
use crate::harness::programs::write_script;
use crate::locks::hold::hold;
use crate::locks::names::{Running, assert_ends};

const TRUST: &str = "server: 'https://ADDRESS', certificate-authority: ca.pem";
const LOOSE: &str =
    "# by hand\n    token:\tt\n    as: 'a\n    b'\n    as-groups: [\n      c,\n      d\n    ]";

fn kubeconfig(cluster: &str, user: &str) -> String {
    format!(
        "current-context: a\ncontexts:\n- name: a\n  context: {{ cluster: a, user: a, namespace: jobs }}\n\
         clusters:\n- name: a\n  cluster: {{ {cluster} }}\nusers:\n- name: a\n  user: {{ {user} }}\n"
    )
}

/// Writes the files, and names them in KUBECONFIG. A text with a byte order mark is written in UTF-16.
fn with_files(mut command: Command, pki: &Pki, port: u16, files: &[String]) -> Command {
    let mut paths = Vec::new();
    for (at, text) in files.iter().enumerate() {
        let text = text.replace("ADDRESS", &format!("127.0.0.1:{port}"));
        let bytes = match text.starts_with('\u{feff}') {
            true => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            false => text.into_bytes(),
        };
        paths.push(pki.show(&format!("config-{at}")));
        fs::write(&paths[at], bytes).unwrap();
    }
    command
        .env_clear()
        .env("HOME", pki.path(""))
        .env("KUBECONFIG", paths.join(":"));
    command
}

fn job() -> Command {
    hold("kubernetes:///nightly", &[], "true")
}

fn server(pki: &Pki, name: &str, asks_clients: bool) -> Stub {
    Stub::start_on(ListenOn::Tls(
        Ipv4Addr::LOCALHOST.into(),
        pki.server(name, asks_clients),
    ))
}

fn first_request(command: Command, pki: &Pki, files: &[String]) -> Request {
    let name = if files[0].contains("tls-") {
        "other"
    } else {
        "server"
    };
    let stub = match files[0].contains("http://") {
        true => Stub::start(),
        false => server(pki, name, files[0].contains("client-key")),
    };
    let _client = Running::start(with_files(command, pki, stub.port, files));
    stub.wait(|state| !state.arrived.is_empty());
    stub.look(|state| state.arrived[0].clone())
}

fn credentials(request: &Request) -> Vec<String> {
    let fields = request.lines.iter().filter_map(|line| line.split_once(": "));
    let mut fields: Vec<_> = fields
        .map(|(name, value)| {
            format!(
                "{}: {value}",
                percent_decode_str(&name.to_lowercase()).decode_utf8_lossy()
            )
        })
        .filter(|field| field.starts_with("authorization") || field.starts_with("impersonate"))
        .collect();
    fields.sort();
    fields
}

#[test]
fn a_kubeconfig_means_the_same_as_for_kubectl() {
    let Some(kubectl) = Kubernetes::program("kubectl") else {
        return;
    };
    let pki = Pki::new();
    pki.issue("other", &["api.example"]);
    fs::write(pki.path("token"), "of-file\n").unwrap();
    let plugin = r#"#!/bin/sh
printf %s "$KUBERNETES_EXEC_INFO" > "$0.info"
echo '{"apiVersion": "client.authentication.k8s.io/v1beta1", "kind": "ExecCredential", "status": {"token": "'$1-$B'"}}'"#;
    write_script(&pki.path("plugin"), plugin);
    let [ca, certificate, key] = ["ca.pem", "other.pem", "other.key"]
        .map(|name| BASE64_STANDARD.encode(fs::read(pki.path(name)).unwrap()));
    let usual = kubeconfig(TRUST, "token: t");
    let one = |cluster: &str, user: &str| vec![kubeconfig(cluster, user)];
    for (files, fields) in [
        (one(TRUST, "token: t, tokenFile: token"), 1),
        (one(TRUST, "username: me, password: !!str 007, exec: null"), 1),
        (
            one(
                TRUST,
                "token: t, as: b, as-uid: '7', as-groups: [c, d], as-user-extra: { e.example/f: [g, h] }",
            ),
            7,
        ),
        (
            one(TRUST, "client-certificate: other.pem, client-key: other.key"),
            0,
        ),
        (
            one(
                &format!("server: 'https://ADDRESS/k8s/clusters/c/', certificate-authority-data: {ca}"),
                &format!("client-certificate-data: {certificate}, client-key-data: {key}"),
            ),
            0,
        ),
        (
            one(
                "server: 'https://ADDRESS', insecure-skip-tls-verify: yes",
                "token: t",
            ),
            1,
        ),
        (vec![usual.replace("{ token: t }", LOOSE)], 4),
        (one("server: 'http://ADDRESS'", "token: t"), 0),
        (vec![format!("\u{feff}{}", usual.replace('\n', "\r\n"))], 1),
        (
            vec![format!(
                "---\nx: &x {{ token: &t t, as: *t }}\n{}",
                kubeconfig(TRUST, "<<: *x, token: u")
            )],
            2,
        ),
        (
            vec![
                "users: [{ name: a, user: { token: u } }]\nclusters:".into(),
                String::new(),
                usual,
            ],
            1,
        ),
        (
            one(
                &format!(
                    "{TRUST}, tls-server-name: api.example, \
                     extensions: [{{ name: client.authentication.k8s.io/exec, extension: {{ a: 1, b: [true, '2'] }} }}]"
                ),
                "exec: { apiVersion: client.authentication.k8s.io/v1beta1, command: ./plugin, args: [a], \
                 env: [{ name: B, value: b }], provideClusterInfo: true }",
            ),
            1,
        ),
    ] {
        println!("{files:?}");
        let mut version = Command::new(&kubectl);
        version.arg("version").stderr(std::process::Stdio::null());
        let [ours, theirs] = [
            (job(), "/apis/coordination.k8s.io/v1/namespaces/jobs/"),
            (version, "/version"),
        ]
        .map(|(command, path)| {
            let request = first_request(command, &pki, &files);
            let port = request.field("host").unwrap().strip_prefix("127.0.0.1").unwrap();
            let info = fs::read_to_string(pki.path("plugin.info")).ok();
            let info = info.map(|info| info.replace(port, "").parse::<Value>().unwrap());
            (
                credentials(&request),
                request.target.split_once(path).unwrap().0.to_owned(),
                info,
            )
        });
        assert_eq!(ours, theirs);
        assert_eq!(ours.0.len(), fields);
    }
}

#[test]
fn several_documents_numbers_as_texts_and_the_token_of_oidc_are_taken() {
    let pki = Pki::new();
    for text in [
        kubeconfig(TRUST, "token: 007").replace("users:", "---\nusers:"),
        kubeconfig(
            TRUST,
            "auth-provider: { name: oidc, config: { id-token: '007' } }",
        ),
    ] {
        assert_eq!(
            credentials(&first_request(job(), &pki, &[text])),
            ["authorization: Bearer 007"]
        );
    }
}

#[test]
fn a_wrong_kubeconfig_sends_nothing_and_shows_no_secret() {
    let pki = Pki::new();
    pki.issue("other", &[]);
    let stub = server(&pki, "server", false);
    let growing = (1..30).map(|n| format!("k{n}: &a{n} [*a{0}, *a{0}]\n", n - 1));
    let cluster = |keys: &str| kubeconfig(keys, "token: hunter2");
    for (text, hint) in [
        (
            cluster("server: 'https://ADDRESS', insecure-skip-tls-verify: false"),
            "certificate-authority",
        ),
        (
            cluster(&format!("{TRUST}, tls-server-name: api.example")),
            "tls-server-name",
        ),
        (
            cluster(&format!("{TRUST}, proxy-url: 'http://ADDRESS'")),
            "uses no proxy",
        ),
        (
            cluster(&TRUST.replace("ca.pem", "absent")),
            "absent can't be read",
        ),
        (cluster("server: 'ADDRESS'"), "https://HOST"),
        (kubeconfig(TRUST, "client-key-data: hunter2"), "not base64"),
        (kubeconfig(TRUST, "client-key: other.key"), "needs both"),
        (
            kubeconfig(TRUST, "client-certificate: server.pem, client-key: other.key"),
            "in client-certificate",
        ),
        (kubeconfig(TRUST, r#"token: "hunter2\nX: y""#), "one line"),
        (kubeconfig(TRUST, "auth-provider: { name: gcp }"), "(exec)"),
        (kubeconfig(TRUST, "token: [hunter2]"), "no valid kubeconfig"),
        (
            kubeconfig(TRUST, "token: a, token: hunter2"),
            "no valid kubeconfig",
        ),
        (
            cluster(&format!("{TRUST}, insecure-skip-tls-verify: ture")),
            "no valid kubeconfig",
        ),
        (
            kubeconfig(TRUST, "exec: { command: a, provideClusterInfo: 1 }"),
            "no valid kubeconfig",
        ),
        ("a: &a [*a]".into(), "no valid kubeconfig"),
        (
            format!("k: &a0 {}\n{}", "x".repeat(999), growing.collect::<String>()),
            "no valid kubeconfig",
        ),
    ] {
        assert_ends(with_files(job(), &pki, stub.port, &[text]), 125, &[hint]);
    }
    assert!(stub.look(|state| state.arrived.is_empty()));
}
