//! Wrong URLs and missing credentials. No server runs.

use std::fs;
use std::process::Command;

use crate::harness::gate::program;
use crate::locks::hold::hold;
use crate::locks::names::assert_ends;

fn without_credentials(mut command: Command, home: &tempfile::TempDir) -> Command {
    command.env_clear().env("HOME", home.path());
    command
}

#[test]
fn a_wrong_url_or_kubeconfig_is_refused_with_its_hint() {
    let home = tempfile::tempdir().unwrap();
    let broken = home.path().join("broken");
    fs::write(&broken, "users: [{ name: a, user: { token: hunter2 }").unwrap();
    let with_broken = format!("default/a?kubeconfig={}", broken.display());
    for (rest, hint) in [
        ("default:6443/a", "no host, port or login"),
        ("me:hunter2@default/a", "no host, port or login"),
        ("a,b/a", "no host, port or login"),
        ("api.example/a", "A namespace has"),
        ("Default/a", "A namespace has"),
        ("default", "kubernetes://NAMESPACE/nightly"),
        ("default/Nightly", "small letters"),
        ("default/a/b", "small letters"),
        ("default/..", "small letters"),
        ("default/a?lock=b", "must end after the namespace"),
        ("default/a?namespace=b", "kubeconfig, context"),
        ("default/a?context=", "need a value"),
        ("default/a", "set KUBECONFIG"),
        ("/a", "set KUBECONFIG"),
        ("default/a?kubeconfig=/no/such", "/no/such can't be read"),
        (&with_broken, "no valid kubeconfig"),
    ] {
        let command = hold(&format!("kubernetes://{rest}"), &[], "true");
        assert_ends(without_credentials(command, &home), 125, &[hint]);
    }
}

#[test]
fn check_needs_no_credentials_and_refuses_names_that_no_lease_has() {
    let home = tempfile::tempdir().unwrap();
    for (url, lock, code, text) in [
        ("kubernetes://default", "jobs-{share}", 0, ""),
        ("kubernetes://", "{share}.jobs", 0, ""),
        ("kubernetes://default?kubeconfig=/no/such", "jobs", 0, ""),
        ("kubernetes://default", "locks/{share}", 2, "jobs-{share}"),
        (
            "kubernetes://default/jobs",
            "jobs",
            2,
            "must end after the namespace",
        ),
    ] {
        let file = home.path().join("fencegate.yaml");
        let config = format!(
            "locks: [{{ name: a, url: '{url}', lock: '{lock}', resource: 'share/{{share}}' }}]\nlisteners:\n\
             - {{ name: a, bind: '127.0.0.1:8080', upstream: {{ url: 'http://127.0.0.1:9' }}, rules: [{{ name: a, \
             match: {{ path: '/{{share}}' }}, resource: 'share/{{share}}', token: {{ header: Fencing-Token }} }}] }}\n"
        );
        fs::write(&file, config).unwrap();
        let mut check = Command::new(program());
        check.args(["check", "-c"]).arg(&file).current_dir(home.path());
        assert_ends(without_credentials(check, &home), code, &[text]);
    }
}
