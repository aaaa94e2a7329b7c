//! HTTP stores that are neither S3 nor WebDAV. `other_stores.py` has the scenes with real ones.

use super::{Job, on_several_hosts, orders};
use crate::harness::backends::{Nginx, installed, run};
use crate::harness::gate::{RULE, Setup, fences};

/// It knows no path.
const API: &str = "return 404;";

#[test]
fn claims_show_the_fence_and_are_enough_only_if_the_user_says_so() {
    let job = Job::new();
    for status in [400, 404, 405, 406, 409, 422, 501] {
        let store = Nginx::with(&format!("return {status};"));
        let gate = Setup::default().start(store.port);
        let verified = job.verify(&orders(gate.port));
        verified
            .assert_passes("late-write")
            .assert_check("late-write", "ok", "nothing shows that the job may write")
            .assert_check("cut-upload", "not checked", "first_byte");
        assert_eq!(verified.place["by_claims"], true);
    }
    let store = Nginx::with(API);
    let gate = Setup::default().start(store.port);
    for (words, code, start) in [
        ("", 0, "incomplete"),
        ("--strict", 1, "incomplete"),
        ("--strict --accept-claims", 0, "verified by claims"),
        (
            &format!("--strict --accept-claims --store http://127.0.0.1:{}", store.port),
            1,
            "incomplete",
        ),
    ] {
        let words = format!("verify --yes {} {} {words}", job.lock(), orders(gate.port));
        let output = run(&mut job.command(&words));
        let last = output.out.lines().last().unwrap();
        assert!(output.code == Some(code) && last.starts_with(start), "{output:?}");
    }
}

#[test]
fn a_refused_login_and_a_fault_of_webdav_or_s3_are_not_hidden_by_claims() {
    let job = Job::new();
    for (lines, status) in [
        ("return 401;", "401"),
        ("if ($request_method = PUT) { return 403; }", "403"),
        ("return 500;", "500"),
        ("if ($uri = /orders/) { return 401; } return 404;", "401"),
        ("if ($request_method = PUT) { return 405; }", "405"),
        ("return 404 '<Error><Code>NoSuchBucket</Code></Error>';", "404"),
    ] {
        let store = Nginx::with(lines);
        let gate = Setup::default().start(store.port);
        job.verify(&format!("--accept-claims {}", orders(gate.port)))
            .assert_fails("late-write", status);
    }
}

#[test]
fn claims_find_a_post_that_gets_past_the_fence_and_raise_no_other_mark() {
    let (job, store) = (Job::new(), Nginx::with(API));
    let only = |methods: &str| RULE.replace("key}\" }", &format!("key}}\", methods: [{methods}] }}"));
    let files = only("PUT, DELETE");
    let posts = only("POST").replace("name: bucket", "name: posts");
    for (setup, hint) in [
        (
            Setup::rules(&files).listener("unmatched: { writes: pass }"),
            "POST passes without a fence",
        ),
        (
            Setup::rules(&(files.clone() + &posts.replace("bucket/", "other/"))),
            "other resources",
        ),
        (
            Setup::rules(&(files.clone() + &posts.replace("Fencing-Token", "Epoch"))),
            "--header",
        ),
    ] {
        let gate = setup.start(store.port);
        job.verify(&orders(gate.port)).assert_fails("late-write", hint);
        assert_eq!(fences(&gate).len(), 1);
    }
    job.verify(&orders(Setup::rules(&files).start(store.port).port))
        .assert_passes("late-write");
}

#[test]
fn claims_find_a_gate_with_its_own_marks_and_vouch_for_no_other_spelling() {
    let (job, store) = (Job::new(), Nginx::with(API));
    let [one, two] = [(); 2].map(|()| Setup::default().start(store.port));
    let other = orders(two.port).replace("STORE", "OTHER");
    job.verify(&format!("{} {other}", orders(one.port)))
        .assert_check("spellings", "not checked", "/ORDERS")
        .assert_fails("other-gates", "kind: etcd");
}

#[test]
fn git_pushes_through_the_gate() {
    installed("/usr/lib/git-core/git-http-backend");
    on_several_hosts("other_stores.py", "git");
}

#[test]
#[ignore = "needs the packages of .ci/setup --long"]
fn skopeo_pushes_to_a_registry() {
    installed("/usr/bin/docker-registry");
    installed("/usr/bin/skopeo");
    on_several_hosts("other_stores.py", "registry");
}

#[test]
#[ignore = "installs dynalite"]
fn boto3_writes_to_the_root_of_dynamodb() {
    installed("npm");
    on_several_hosts("other_stores.py", "dynamodb");
}

#[test]
#[ignore = "installs Google's client and an emulator"]
fn a_resumable_upload_of_googles_client_keeps_its_token() {
    on_several_hosts("other_stores.py", "google");
}

#[test]
#[ignore = "installs OpenSearch"]
fn an_id_in_opensearch_may_have_a_slash() {
    installed("micromamba");
    on_several_hosts("other_stores.py", "opensearch");
}
