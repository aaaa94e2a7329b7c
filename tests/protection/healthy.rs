//! Real tools whose work arrives get exit code 0 under `--strict`, and no warning that would worry their user.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;

use super::Job;
use crate::harness::backends::{Apache, ProgramOutput, installed};
use crate::harness::gate::{Setup, wait_until};
use crate::harness::secrets::Secrets;
use crate::harness::{pages, redis};

#[test]
fn bullmq_repeats_its_script_after_a_restart_of_redis() {
    let modules = Path::new(env!("CARGO_TARGET_TMPDIR")).join("pools-node/node_modules");
    installed(modules.join("bullmq").to_str().unwrap());
    let data = tempfile::tempdir().unwrap();
    let dir = format!("dir {}", data.path().display());
    let durable = [&dir, "appendonly yes", "appendfsync always"];
    let store = redis::Server::with(&durable);
    let rule = " [{ name: all, match: { keys: '*' }, resource: all, token: { connection: true } }]\n";
    let gate = redis::setup(rule).start(store.port);
    let job = Job::new();
    let words = format!(
        "hold {} --strict --via STORE=redis://127.0.0.1:{} --",
        job.lock(),
        gate.port
    );
    let mut command = job.command(&words);
    command
        .arg(installed("node"))
        .arg(pages::at("tests/protection/adds_jobs.mjs"));
    command
        .env("NODE_PATH", modules)
        .env("PATH", std::env::var_os("PATH").unwrap());
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut hold = command.spawn().unwrap();
    let mut input = hold.stdin.take().unwrap();
    let mut added = BufReader::new(hold.stdout.take().unwrap()).lines();

    // The first call sends the script, and the second one only its hash.
    writeln!(input, "first").unwrap();
    assert_eq!(added.next().unwrap().unwrap(), "first");
    let mut direct = store.client();
    direct.ask("CLIENT PAUSE 99000 WRITE");
    writeln!(input, "second").unwrap();
    wait_until("the second call at Redis", || {
        direct.ask("CLIENT LIST").contains("flags=b ")
    });
    let port = store.port;
    drop(store);
    let store = redis::Server::at(port, &durable);
    drop(input);

    let output = hold.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(store.client().ask("LLEN bull:jobs:wait"), ":2");
}

#[test]
fn git_gets_a_warning_only_if_its_password_is_wrong() {
    let pushed = push_with("secret");
    assert_eq!(pushed.assert_success().err, "");
    assert!(pushed.out.contains("refs/heads/main"), "{pushed:?}");
    let refused = push_with("wrong");
    assert!(
        refused
            .assert_failure()
            .err
            .contains("the gate has refused a login"),
        "{refused:?}"
    );
}

/// The URL has the user, and git asks for the password. The job prints what the store has afterwards.
fn push_with(password: &str) -> ProgramOutput {
    installed("git");
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().display();
    let store = Apache::with(&format!(
        "LoadModule cgid_module /usr/lib/apache2/modules/mod_cgid.so
        LoadModule alias_module /usr/lib/apache2/modules/mod_alias.so
        LoadModule env_module /usr/lib/apache2/modules/mod_env.so
        ScriptSock {root}/cgi
        SetEnv GIT_PROJECT_ROOT {root}
        SetEnv GIT_HTTP_EXPORT_ALL
        SetEnv REMOTE_USER job
        SetEnv GIT_CONFIG_GLOBAL {root}/config
        ScriptAlias /git/ {}/\n",
        installed("/usr/lib/git-core/git-http-backend")
    ));
    fs::write(folder.path().join("config"), "[safe]\ndirectory = *\n").unwrap();
    let secrets = Secrets::folder();
    let login = format!(
        "{{ username: job, password_file: {} }}",
        secrets.put("job", "secret")
    );
    let rule =
        " [{ name: all, match: { path: '/{*rest}' }, resource: all, token: { header: Fencing-Token } }]\n";
    let gate = Setup::rules(rule)
        .listener(&format!("clients: [{{ name: job, basic: {login} }}]"))
        .start(store.port);
    let script = format!(
        "set -e; cd {root}; git init -q --bare --shared=0777 app.git; chmod 755 .; git init -q -b main work
        git -C work -c user.name=job -c user.email=job@localhost commit -q --allow-empty -m work
        git -C work -c credential.helper='!echo password={password} #' push -q http://job@${{STORE#http://}}/git/app.git main
        git -c safe.directory='*' -C app.git for-each-ref"
    );
    Job::new().hold(
        &format!("--strict --via STORE=http://127.0.0.1:{}", gate.port),
        &script,
    )
}
