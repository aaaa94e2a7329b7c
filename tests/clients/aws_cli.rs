//! aws-cli 2 fails when its write is refused. It takes some error codes for success.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::thread;

use crate::clients::held::entrance;
use crate::harness::backends::{ACCESS_KEY, S3, SECRET_KEY, program, run};
use crate::harness::gate::Setup;
use crate::harness::skips::skip_without_conda;

/// Reads pass, so that each command gets as far as its write.
const BUCKET: &str = r#"
      - name: objects
        match: { path: "/{bucket}/{*key}" }
        resource: "bucket/{bucket}"
        token: { header: User-Agent, pattern: 'app/fencing-token\.(\d+)' }
        reads: ignore
"#;

#[test]
fn stale_aws_cli_fails_says_why_and_keeps_its_files() {
    let Some(aws) = aws_cli_2() else {
        return skip_without_conda("aws-cli 2");
    };
    let (store, folder) = (S3::start(), tempfile::tempdir().unwrap());
    let gate = Setup::rules(BUCKET).listener("errors: s3").start(store.port);
    fs::create_dir(folder.path().join("out")).unwrap();
    fs::write(folder.path().join("out/report"), "the only copy").unwrap();
    fs::write(folder.path().join("big"), vec![b'x'; 9 << 20]).unwrap();
    let s3 = |token: u64, words: &str| {
        let entrance = entrance(&gate, token);
        let url = format!("http://127.0.0.1:{}", entrance.port);
        let mut command = program(aws.to_str().unwrap(), folder.path());
        command.envs([
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_DEFAULT_REGION", "us-east-1"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_SDK_UA_APP_ID", &format!("fencing-token.{token}")),
        ]);
        run(command
            .args(["--endpoint-url", &url, "s3"])
            .args(words.split(' ')))
    };
    s3(34, "cp out/report s3://orders/new").assert_success();
    let stale = [
        "cp out/report s3://orders/old",
        "mv out/report s3://orders/old",
        "sync out s3://orders/",
        "rm s3://orders/new",
        "cp big s3://orders/old",
    ];
    thread::scope(|scope| {
        for words in stale {
            let s3 = &s3;
            scope.spawn(move || {
                let printed = s3(33, words);
                assert!(
                    printed.assert_failure().err.contains("token 33 is lower than 34"),
                    "{printed:?}"
                );
            });
        }
    });
    assert_eq!(
        gate.decided("objects", "stale"),
        stale.len() as f64,
        "none is sent twice"
    );
    assert!(folder.path().join("out/report").exists());
    assert!(store.file("new").exists() && !store.file("old").exists() && !store.file("report").exists());
}

/// The program that `.ci/setup` has installed, or one in `PATH`.
fn aws_cli_2() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::iter::once(concat!(env!("CARGO_TARGET_TMPDIR"), "/awscli/bin").into())
        .chain(std::env::split_paths(&path))
        .map(|folder| folder.join("aws"))
        .filter(|aws| aws.is_file())
        .find(|aws| {
            run(Command::new(aws).arg("--version"))
                .out
                .starts_with("aws-cli/2.")
        })
}
