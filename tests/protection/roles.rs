//! Roles for S3. `roles.py` has the steps with MinIO's own STS.

use super::with_programs;
use crate::harness::backends::{ProgramOutput, program, run};
use crate::harness::gate;

#[test]
fn a_gates_keys_expire_and_no_write_fails_and_without_keys_no_mark_is_raised() {
    with_programs(&["minio-server"], "roles.py", "gate_with_roles");
}

#[test]
fn the_tools_find_the_role_of_a_job_and_say_why_it_gives_no_keys() {
    with_programs(&["minio-server"], "roles.py", "job_with_a_role");
}

#[test]
fn a_role_is_lent_only_to_clients_with_a_login() {
    for source in [PROCESS, &identity("http://127.0.0.1:1")] {
        for listener in ["", "allow: { cidr: [127.0.0.1/32] },"] {
            let output = with_file("check", listener, source);
            assert_ne!(output.code, Some(0));
            assert!(output.err.contains("give the listener `clients: ["), "{output:?}");
        }
        with_file("check", CLIENTS, source).assert_success();
    }
}

#[test]
fn reading_the_configuration_runs_no_command() {
    with_file("explain PUT /lake/a", CLIENTS, PROCESS).assert_success();
}

#[test]
fn a_wrong_source_is_explained() {
    for (source, words) in [
        (&*format!("{PROCESS}, access_key_file: secret"), "exactly one of"),
        (&format!("{PROCESS}, {}", identity("http://a")), "exactly one of"),
        ("region: a", "lacks the key \"access_key_file\""),
        ("credential_process: touch ran", "a list of words"),
        (&identity("http://a:hidden@b"), "without a login"),
        (
            &identity("http://a, ca_file: secret"),
            "needs an sts_url with https",
        ),
        (&identity("https://a, ca_file: secret"), "web_identity.ca_file"),
        (&identity("http://a, session_name: a b"), "2 to 64 letters"),
    ] {
        let output = with_file("check", CLIENTS, source);
        assert_ne!(output.code, Some(0), "{source}");
        assert!(output.err.contains(words), "{output:?}");
    }
}

const PROCESS: &str = "credential_process: [touch, ran]";
const CLIENTS: &str = "clients: [{ name: job, s3: { access_key_file: secret, secret_key_file: secret } }],";

fn identity(url: &str) -> String {
    format!("web_identity: {{ role_arn: role, token_file: secret, sts_url: {url} }}")
}

/// Runs a command that only reads the configuration.
fn with_file(words: &str, listener: &str, source: &str) -> ProgramOutput {
    let folder = tempfile::tempdir().unwrap();
    let text = format!(
        "listeners:\n  - {{ name: lake, bind: 127.0.0.1:8080, s3: {{}}, unmatched: {{ writes: pass }}, {listener}\n      \
         upstream: {{ url: http://127.0.0.1:1, credentials: {{ s3: {{ {source} }} }} }} }}\n"
    );
    std::fs::write(folder.path().join("gate.yaml"), text).unwrap();
    std::fs::write(folder.path().join("secret"), "long-enough-for-a-secret").unwrap();
    let mut command = program(gate::program().to_str().unwrap(), folder.path());
    let output = run(command.args(words.split(' ')).args(["-c", "gate.yaml"]));
    assert!(!folder.path().join("ran").exists());
    output
}
