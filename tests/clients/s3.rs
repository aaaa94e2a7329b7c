//! Unmodified S3 clients use a real store that checks signatures. Through the gate they get the same results
//! as without it, and stale clients are refused.

use std::cell::RefCell;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::sync::mpsc::channel;

use crate::clients::held::entrance;
use crate::harness::backends::{ACCESS_KEY, ProgramOutput, S3, SECRET_KEY, program, python_with, run};
use crate::harness::gate::{self, Conn, Gate, Pki, RawBackend, Setup, TIMEOUT, read_request};
use crate::harness::secrets::Secrets;
use tempfile::TempDir;

/// A bucket is one resource. Requests for the bucket itself, such as a bulk delete, belong to it, too.
const BUCKET: &str = r#"
      - name: objects
        match: { path: "/{bucket}/{*key}" }
        resource: "bucket/{bucket}"
        token: { header: Fencing-Token }
      - name: buckets
        match: { path: "/{bucket}" }
        resource: "bucket/{bucket}"
        token: { header: Fencing-Token }
"#;

fn start() -> (S3, Gate, TempDir) {
    let store = S3::start();
    let gate = Setup::rules(BUCKET).listener("errors: s3").start(store.port);
    (store, gate, tempfile::tempdir().unwrap())
}

// ---- boto3

fn boto3(script: &str, folder: &Path, port: u16, words: &[&str]) -> ProgramOutput {
    let script = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/clients")
        .join(script);
    let mut command = program(&python_with(&["boto3", "requests"]), folder);
    command.arg(script).arg(format!("http://127.0.0.1:{port}"));
    run(command.args(words))
}

#[test]
fn boto3_sees_the_same_through_the_gate_whether_its_token_is_signed_or_not() {
    for hook in ["before-sign", "before-send"] {
        let (direct, (behind, gate, folder)) = (S3::start(), start());
        let results = |port| {
            boto3("boto3_session.py", folder.path(), port, &["34", hook])
                .assert_success()
                .out
                .clone()
        };
        let (without, with) = (results(direct.port), results(entrance(&gate, 34).port));
        assert!(without.contains("\"complete\""), "{without}");
        for (without, with) in without.lines().zip(with.lines()) {
            assert_eq!(without, with, "{}", gate.log());
        }
        assert_eq!(without, with);
        assert_eq!(
            fs::read(direct.file("parts")).unwrap(),
            fs::read(behind.file("parts")).unwrap()
        );
        assert_eq!(gate.metric("fencegate_fences", &[]), 1.0);
    }
}
/// The other tests prove nothing about signatures if the store accepts every request. So this test records a
/// signed request of curl and sends it again, unchanged and changed. The store must refuse it with another
/// Host, path or signed field.
#[test]
fn the_store_refuses_what_a_proxy_could_have_changed() {
    let (sender, received) = channel();
    let keeper = RawBackend::start(move |_, mut reader, mut writer| {
        let (request, _) = read_request(&mut reader).unwrap().unwrap();
        sender.send(request).unwrap();
        writer
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            .unwrap();
    });
    let (store, gate, folder) = start();
    let url = format!("http://127.0.0.1:{}/orders/a?x=1", keeper.port);
    fs::write(folder.path().join("file"), "v").unwrap();
    let fields = ["Host: s3.test:9000", "x-amz-meta-a: 1", "Fencing-Token: 34"];
    let fields = fields.iter().flat_map(|field| ["-H", field]).collect::<Vec<_>>();
    curl(&folder, &[&fields[..], &["-T", "file", &url]].concat()).assert_success();
    let kept = received.recv_timeout(TIMEOUT).unwrap().lines.join("\r\n") + "\r\n\r\nv";
    let send = |port: u16, raw: &str| {
        let mut conn = Conn::open(port);
        conn.send(raw).reply()
    };
    let entrance = entrance(&gate, 34);
    for port in [store.port, entrance.port] {
        assert_eq!(send(port, &kept).status, 200, "{kept}");
        for (is, other) in [
            ("s3.test:9000", "s3.test"),
            ("/orders/a?x=1", "/orders/a?x=2"),
            ("/orders/a?", "/orders/%62?"),
            ("x-amz-meta-a: 1", "x-amz-meta-a: 2"),
        ] {
            let changed = kept.replace(is, other);
            assert!(changed != kept && send(port, &changed).status == 403, "{changed}");
        }
    }
}

#[test]
fn a_stale_boto3_is_refused_at_once_whatever_it_was_about_to_do() {
    let (store, gate, folder) = start();
    let (old, new) = (entrance(&gate, 33), entrance(&gate, 34));
    let new_url = format!("http://127.0.0.1:{}", new.port);
    let printed = boto3("boto3_stale.py", folder.path(), old.port, &[&new_url]);
    let calls: Vec<serde_json::Value> = printed
        .assert_success()
        .out
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let stale = |call: &&serde_json::Value| call[0].as_str().unwrap().starts_with("stale");
    assert_eq!(calls.iter().filter(stale).count(), 10, "{calls:?}");
    for call in &calls {
        let (status, code) = match stale(&call) {
            true => (412, "AccessDenied".into()),
            false => (200, serde_json::Value::Null),
        };
        let [_, actual_status, actual_code, retries] = &call.as_array().unwrap()[..] else {
            panic!("{call}");
        };
        assert_eq!(
            (actual_status, actual_code, retries),
            (&status.into(), &code, &0.into()),
            "{call}"
        );
    }
    assert_eq!(
        gate.decided("objects", "stale"),
        9.0,
        "each stale call must be sent exactly once: {}",
        gate.log()
    );
    assert_eq!(store.content("a").as_deref(), Some("new again"));
    assert!(!store.file("b").exists() && !store.file("parts").exists());
}

#[test]
fn signed_requests_and_presigned_urls_pass_hold_and_a_gate_with_tls() {
    let (store, pki, folder) = (S3::start(), Pki::new(), tempfile::tempdir().unwrap());
    let gate = Setup::rules(BUCKET)
        .listener(&pki.listener("server"))
        .start(store.port);
    let url = format!("https://localhost:{}", gate.port);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/boto3_presigned.py");
    let early = run(program(&python_with(&["boto3", "requests"]), folder.path()).args([script, &url]));
    let mut hold = program(gate::program().to_str().unwrap(), folder.path());
    hold.args(["hold", "--lock", "exec:echo 34", "--via", &format!("STORE={url}")])
        .args(["--", &python_with(&["boto3", "requests"]), script])
        .envs([("GATE", &*url), ("EARLY", early.assert_success().out.trim())]);
    let printed = run(hold.env("SSL_CERT_FILE", pki.path("ca.pem")));
    assert_eq!(
        printed.assert_success().out,
        "200\n200\n200\nTrue\n200\n403\n200\n",
        "{}",
        printed.err
    );
    assert!(
        printed.err.contains("signed for the gate's own name"),
        "{}",
        printed.err
    );
    for key in ["signed", "v4", "v2", "form", "early", "late"] {
        assert_eq!(store.content(key).as_deref(), Some("v"), "{key}");
    }
}

// ---- curl, rclone, s3cmd

/// Runs curl, which signs its request. Its output is the status.
fn curl(folder: &TempDir, words: &[&str]) -> ProgramOutput {
    let mut command = program("/usr/bin/curl", folder.path());
    command.args(["-s", "-o", "answer", "-w", "%{http_code}"]);
    command.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user"]);
    command.arg(format!("{ACCESS_KEY}:{SECRET_KEY}"));
    command.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    run(command.args(words))
}

/// Runs rclone. `:s3:` is the server at `port`.
fn rclone(folder: &TempDir, port: u16, words: &[&str]) -> ProgramOutput {
    let mut command = program("/usr/bin/rclone", folder.path());
    command.args([
        "--config",
        "/dev/null",
        "--s3-provider",
        "Other",
        "--s3-region",
        "us-east-1",
    ]);
    command.args([
        "--s3-access-key-id",
        ACCESS_KEY,
        "--s3-secret-access-key",
        SECRET_KEY,
    ]);
    command.args([
        "--s3-no-check-bucket",
        "--s3-upload-cutoff",
        "5Mi",
        "--retries-sleep",
        "0",
    ]);
    command.arg(format!("--s3-endpoint=http://127.0.0.1:{port}"));
    run(command.args(words))
}

/// Runs s3cmd against the server at `port`.
fn s3cmd(folder: &TempDir, port: u16, words: &[&str]) -> ProgramOutput {
    let host = format!("127.0.0.1:{port}");
    let mut command = program("/usr/bin/s3cmd", folder.path());
    command.args(["-c", "/dev/null", "--no-ssl", "--region", "us-east-1"]);
    command.args(["--host", &host, "--host-bucket", &host]);
    command.args(["--access_key", ACCESS_KEY, "--secret_key", SECRET_KEY]);
    run(command.args(words))
}

const HOLDER: &str = "--header=Fencing-Token: 34";

#[test]
fn rclone_sees_the_same_through_the_gate() {
    let (direct, (behind, gate, folder)) = (S3::start(), start());
    fs::write(folder.path().join("small"), "text").unwrap();
    fs::write(folder.path().join("big"), vec![b'x'; 6 * 1024 * 1024]).unwrap();
    let outputs = |store: &S3, port| {
        let rclone = |words: &[&str]| {
            let printed = rclone(&folder, port, &[&[HOLDER], words].concat());
            printed.assert_success().out.clone()
        };
        let mut outputs = String::new();
        for words in [
            &["copyto", "small", ":s3:orders/a b+ü"][..],
            &["copyto", "big", ":s3:orders/big"],
            &["copyto", ":s3:orders/big", ":s3:orders/copy"],
            &["moveto", ":s3:orders/a b+ü", ":s3:orders/moved"],
            &["deletefile", ":s3:orders/copy"],
            &["cat", ":s3:orders/moved"],
            &["lsf", "--format", "psh", ":s3:orders"],
        ] {
            outputs += &rclone(words);
        }
        assert_eq!(fs::read(store.file("big")).unwrap().len(), 6 * 1024 * 1024);
        outputs
    };
    let without = outputs(&direct, direct.port);
    assert!(without.contains("big;6291456;"), "{without}");
    assert_eq!(without, outputs(&behind, entrance(&gate, 34).port));
}

#[test]
fn s3cmd_sees_the_same_through_the_gate_where_it_sends_its_token() {
    let (direct, (behind, gate, folder)) = (S3::start(), start());
    fs::write(folder.path().join("small"), "text").unwrap();
    fs::write(folder.path().join("big"), vec![b'x'; 6 * 1024 * 1024]).unwrap();
    let outputs = |port| {
        let mut outputs = String::new();
        for words in [
            &["put", "small", "s3://orders/a b+"][..],
            &[
                "put",
                "--no-preserve",
                "--disable-multipart",
                "big",
                "s3://orders/big",
            ],
            &["cp", "s3://orders/a b+", "s3://orders/copy"],
            &["get", "--force", "s3://orders/copy", "got"],
            &["info", "s3://orders/big"],
            &["la"],
        ] {
            let with_token = [&["--no-progress", "--add-header=Fencing-Token: 34"], words].concat();
            outputs += &s3cmd(&folder, port, &with_token).assert_success().out;
        }
        // Remove the times, which differ between the runs: how long an upload took, and when an object was
        // written.
        outputs
            .lines()
            .filter(|line| !line.contains(" seconds, ") && !line.contains("Last mod"))
            .map(|line| {
                line.split_once("   ")
                    .map_or(line, |(_, rest)| rest)
                    .trim()
                    .to_owned()
            })
            .collect::<Vec<_>>()
    };
    let without = outputs(direct.port);
    assert!(without.len() > 5, "{without:?}");
    assert_eq!(without, outputs(entrance(&gate, 34).port));
    assert_eq!(fs::read_to_string(folder.path().join("got")).unwrap(), "text");
    // For these commands, s3cmd does not send the additional header, so the gate refuses them.
    for words in [
        &["del", "s3://orders/copy"][..],
        &["mv", "s3://orders/copy", "s3://orders/moved"],
        &["put", "--multipart-chunk-size-mb=5", "big", "s3://orders/parts"],
    ] {
        let with_token = [&["--no-progress", "--add-header=Fencing-Token: 34"], words].concat();
        let printed = s3cmd(&folder, gate.port, &with_token);
        assert!(
            printed.assert_failure().err.contains("428 (AccessDenied)"),
            "{printed:?}"
        );
    }
    assert_eq!(behind.content("copy").as_deref(), Some("text"));
    assert_eq!(behind.content("parts"), None);
}

// ---- how often clients repeat a refused write

/// A gate after a crash. It lets equal tokens through, and answers 503 to new holders.
fn after_a_crash() -> (S3, Gate, TempDir) {
    let store = S3::start();
    let rule = BUCKET.replace(
        "    resource",
        "    reads: ignore\n        drain_timeout: 50ms\n        resource",
    );
    let setup = Setup::rules(&rule).settle_after("600s").listener("errors: s3");
    // If the start fails because a port is taken, the harness tries again. The short timeout ends such a gate
    // at once.
    let mut gate = setup.top("shutdown_timeout: 1s").start(store.port);
    gate.raise("bucket/orders", 34);
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("file"), "v").unwrap();
    let url = format!("http://127.0.0.1:{}/orders/a", gate.port);
    assert_eq!(
        curl(&folder, &["-H", "Fencing-Token: 34", "-T", "file", &url]).out,
        "200"
    );
    gate.kill();
    gate.start();
    (store, gate, folder)
}

/// Lets `send` write with a stale token, without a token, and with a new token. Returns how many requests the
/// gate has got in each case. The new token gets a 503.
fn counts(gate: &Gate, send: impl Fn(Option<&str>)) -> [f64; 3] {
    let cases = [
        (Some("33"), "stale"),
        (None, "missing"),
        (Some("35"), "unavailable"),
    ];
    cases.map(|(token, decision)| {
        send(token);
        gate.decided("objects", decision)
    })
}

#[test]
fn curl_tries_a_503_again_and_nothing_else() {
    let (_store, gate, folder) = after_a_crash();
    let url = format!("http://127.0.0.1:{}/orders/a", gate.port);
    let sent = counts(&gate, |token| {
        let field = token.map(|token| format!("Fencing-Token: {token}"));
        let mut words = vec!["--retry", "1", "-T", "file", &url];
        words.extend(field.iter().flat_map(|field| ["-H", field]));
        curl(&folder, &words);
    });
    assert_eq!(sent, [1.0, 1.0, 2.0], "{}", gate.log());
}

#[test]
fn boto3_reads_why_and_tries_a_503_four_times_more_and_nothing_else() {
    let (_store, gate, folder) = after_a_crash();
    let codes = RefCell::new(Vec::new());
    let sent = counts(&gate, |token| {
        let printed = boto3("boto3_put.py", folder.path(), gate.port, token.as_slice());
        codes
            .borrow_mut()
            .push(printed.assert_failure().out.trim().to_owned());
    });
    assert_eq!(
        codes.into_inner(),
        ["AccessDenied", "AccessDenied", "ServiceUnavailable"]
    );
    assert_eq!(sent, [1.0, 1.0, 5.0], "{}", gate.log());
}

#[test]
fn rclone_tries_everything_three_times_and_a_503_some_more() {
    let (_store, gate, folder) = after_a_crash();
    let sent = counts(&gate, |token| {
        let field = token.map(|token| format!("--header=Fencing-Token: {token}"));
        let mut words = vec!["--low-level-retries=2", "copyto", "file", ":s3:orders/b"];
        words.extend(field.as_deref());
        rclone(&folder, gate.port, &words).assert_failure();
    });
    assert_eq!(sent, [3.0, 3.0, 6.0], "{}", gate.log());
}

// ---- the gate's own keys

/// A store that doesn't know the clients' keys, behind a gate that has the right ones.
fn start_with_own_keys() -> (S3, Gate, TempDir, Secrets) {
    let (store, secrets) = (S3::with_keys("gate", "hush"), Secrets::folder());
    let (id, secret) = (secrets.put("id", "gate"), secrets.put("secret", "hush"));
    let key = format!("credentials: {{ s3: {{ access_key_file: {id}, secret_key_file: {secret} }} }}");
    // s3cmd sends no added header with the parts of an upload.
    let rules = BUCKET.replace("token:", "missing: pass\n        token:");
    let gate = Setup::rules(&rules)
        .listener("errors: s3")
        .upstream(&key)
        .start(store.port);
    (store, gate, tempfile::tempdir().unwrap(), secrets)
}

#[test]
fn boto3_sees_the_same_with_the_gates_credentials() {
    let (direct, (_store, gate, folder, _secrets)) = (S3::start(), start_with_own_keys());
    let results = |port| {
        boto3("boto3_session.py", folder.path(), port, &["34", "before-send"])
            .assert_success()
            .out
            .clone()
    };
    assert_eq!(results(direct.port), results(entrance(&gate, 34).port));
}

#[test]
fn uploads_in_parts_work_only_with_the_gates_credentials() {
    let (store, gate, folder, _secrets) = start_with_own_keys();
    let big = vec![b'x'; 6 * 1024 * 1024];
    fs::write(folder.path().join("big"), &big).unwrap();
    let upload = [
        "--add-header=Fencing-Token:34",
        "--multipart-chunk-size-mb=5",
        "put",
        "big",
        "s3://orders/s3cmd",
    ];
    s3cmd(&folder, store.port, &upload).assert_failure();
    let entrance = entrance(&gate, 34);
    s3cmd(&folder, entrance.port, &upload).assert_success();
    rclone(
        &folder,
        entrance.port,
        &[HOLDER, "copyto", "big", ":s3:orders/a b+ü"],
    )
    .assert_success();
    for key in ["s3cmd", "a b+ü"] {
        assert!(fs::read(store.file(key)).unwrap() == big, "{key}");
    }
}
