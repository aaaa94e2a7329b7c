//! Service accounts, kubeconfigs and rights.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::{job_of, number_of, slowly, start, url_with, wait_for_renewal};
use crate::harness::gate::{Conn, ask, program};
use crate::harness::locks::Kubernetes;
use crate::harness::locks::kubernetes::{ACCOUNTS, LEASES, Scenario};
use crate::locks::hold::hold;
use crate::locks::names::assert_ends;

pub const ALL: &[Scenario] = &[
    ("a pod's token rotates", rotation),
    ("the least rights are enough, and a missing one is named", rights),
    ("client certificates", certificates),
    (
        "a credential plugin is run again after a 401, and before its token ends",
        plugin,
    ),
];

fn rotation(cluster: &Kubernetes) {
    let unshare = || {
        let mut command = Command::new("/usr/bin/unshare");
        command
            .arg("-rm")
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", cluster.pki.path(""));
        command
    };
    if !unshare()
        .arg("true")
        .status()
        .is_ok_and(|status| status.success())
    {
        return crate::harness::skips::skip_without_namespaces("unshare -rm");
    }
    let folder = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| {
        cluster.account(name, &["get", "create", "update"], &[]);
        cluster.token(name)
    });
    fs::copy(cluster.pki.path("ca.pem"), folder.path().join("ca.crt")).unwrap();
    fs::write(folder.path().join("namespace"), "default").unwrap();
    fs::write(folder.path().join("token"), &old).unwrap();
    let script = "mount -t tmpfs none /var/run; at=/var/run/secrets/kubernetes.io; mkdir -p $at; ln -s $1 $at/serviceaccount; \
        exec $0 hold --lock kubernetes:///rotation --ttl 10s -- sh -c 'echo $FENCING_TOKEN; exec cat'";
    let mut pod = unshare();
    pod.args(["sh", "-ec", script]).arg(program()).arg(folder.path());
    pod.env("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        .env("KUBERNETES_SERVICE_PORT", cluster.port.to_string());
    let (job, _) = start(pod);
    fs::write(folder.path().join("token"), new + "\n").unwrap();
    cluster
        .request("DELETE", &format!("{ACCOUNTS}/old"), &Value::Null)
        .assert_ok();
    slowly("the end of the old token", || {
        let request =
            ask("GET", &format!("{LEASES}/rotation")).field("Authorization", format!("Bearer {old}"));
        Conn::open_tls(cluster.port, &cluster.pki.client(None))
            .send(request.bytes())
            .reply()
            .status
            == 401
    });
    wait_for_renewal(cluster, "rotation");
    assert_eq!(job.finish(), Some(0));
}

fn rights(cluster: &Kubernetes) {
    let least = url_with("least", &cluster.account("least", &["get", "update"], &["least"]));
    assert_ends(hold(&least, &[], "true"), 125, &["the verb create", "beforehand"]);
    cluster.put_lease("least", &json!({}));
    number_of(&least, &[]);
    let reader = url_with("least", &cluster.account("reader", &["get"], &["least"]));
    assert_ends(hold(&reader, &["--try"], "true"), 125, &["the verb update"]);
    let stranger = url_with(
        "least",
        &cluster.kubeconfig_with("stranger", &json!({ "token": "hunter2" })),
    );
    assert_ends(hold(&stranger, &[], "true"), 125, &["401"]);
    let mistyped = cluster.kubeconfig_with("mistyped", &json!({ "tokn": "hunter2" }));
    assert_ends(
        hold(&url_with("least", &mistyped), &[], "true"),
        125,
        &["no credentials"],
    );
}

fn certificates(cluster: &Kubernetes) {
    cluster.pki.issue_with("client", &[], |params| {
        params
            .distinguished_name
            .push(rcgen::DnType::OrganizationName, "system:masters");
    });
    let user = json!({ "client-certificate": "client.pem", "client-key": "client.key" });
    let file = cluster.kubeconfig_with("certificate", &user);
    number_of(&url_with("certificate", &file), &[]);

    let read = |name| fs::read_to_string(cluster.pki.path(name)).unwrap();
    let issued = json!({ "status": { "clientCertificateData": read("client.pem"), "clientKeyData": read("client.key") } });
    let user = plugin_user("printf %s \"$0\"", &issued.to_string());
    number_of(
        &url_with("certificate", &cluster.kubeconfig_with("issued", &user)),
        &[],
    );

    fs::write(
        &file,
        fs::read_to_string(&file).unwrap().replace("ca.pem", "client.pem"),
    )
    .unwrap();
    assert_ends(
        hold(&url_with("certificate", &file), &[], "true"),
        125,
        &["certificate-authority"],
    );
}

fn plugin(cluster: &Kubernetes) {
    // The first token is wrong, the second one has ended by its own word, and the third run hangs.
    let script = format!(
        r#"echo $$ >> $0; case $(wc -l < $0) in 1) token=wrong;; 2) token={};; *) exec sleep 60;; esac
        echo '{{"status": {{"token": "'$token'", "expirationTimestamp": "2020-01-01T00:00:00Z"}}}}'"#,
        Kubernetes::ADMIN
    );
    let runs = cluster.pki.show("runs");
    let (job, _) = start(job_of(
        &url_with(
            "plugin",
            &cluster.kubeconfig_with("plugin", &plugin_user(&script, &runs)),
        ),
        "10s",
    ));
    let third = || {
        fs::read_to_string(&runs)
            .unwrap()
            .lines()
            .nth(2)
            .map(str::to_owned)
    };
    slowly("the third run", || third().is_some());
    wait_for_renewal(cluster, "plugin");
    assert_eq!(job.finish(), Some(0));
    slowly("the end of the plugin", || {
        !crate::harness::processes::is_alive(third().unwrap())
    });

    for (script, text) in [
        ("echo hunter2; exit 3", "has failed"),
        ("echo hunter2", "no ExecCredential"),
    ] {
        let file = cluster.kubeconfig_with("failing", &plugin_user(script, "hunter2"));
        assert_ends(hold(&url_with("plugin", &file), &[], "true"), 125, &[text]);
    }
}

fn plugin_user(script: &str, argument: &str) -> Value {
    json!({ "exec": { "apiVersion": "client.authentication.k8s.io/v1", "command": "sh", "args": ["-c", script, argument] } })
}
