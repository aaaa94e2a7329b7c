//! Unmodified WebDAV clients use a store through the gate: the litmus test suite, rclone and cadaver.
//!
//! litmus and cadaver can't send a token. With them, the tests show that the gate changes nothing else.

use std::fs;
use std::process::Stdio;

use crate::clients::held::{entrance, held};
use crate::harness::backends::{Apache, Nginx, ProgramOutput, program, python_with, run};
use crate::harness::gate::{Gate, RULE, Setup, ask, rule_with};
use tempfile::TempDir;

// ---- litmus

/// A rule for all paths that accepts writes without a token.
const OPEN: &str = r#"
      - name: all
        match: { path: "/{*path}" }
        resource: "all"
        token: { header: Fencing-Token }
        missing: pass
"#;

/// The results of litmus. Each test is `GROUP NUMBER. NAME RESULT`.
#[derive(Debug)]
struct Findings {
    tests: Vec<String>,
    warnings: Vec<String>,
}

impl Findings {
    fn count(&self, word: &str) -> usize {
        self.tests.iter().filter(|test| test.ends_with(word)).count()
    }
}

fn litmus(port: u16) -> Findings {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("http://127.0.0.1:{port}/");
    let printed = run(program("/usr/bin/litmus", folder.path()).args(["-k", &url]));
    assert!(
        printed.out.contains("summary for `http'"),
        "litmus did not finish: {printed:?}"
    );
    read_findings(&printed.out)
}

/// litmus prints CR and then writes a test's result over its line. After a warning, the result is on a later
/// line.
fn read_findings(out: &str) -> Findings {
    let (mut tests, mut warnings) = (Vec::new(), Vec::new());
    let (mut group, mut name) = ("", "");
    for line in out.split(['\r', '\n']).map(str::trim) {
        if let Some(rest) = line.strip_prefix("-> running `") {
            group = rest.trim_end_matches("':");
        }
        if line.starts_with(|first: char| first.is_ascii_digit()) {
            name = line.split("..").next().unwrap().trim();
        }
        if line.contains(" WARNING: ") {
            warnings.push(format!("{group} {name}"));
        }
        let of_test = line.starts_with(|first: char| first.is_ascii_digit() || first == '.');
        let words = ["pass", "FAIL", "SKIPPED"];
        let mut found = words
            .iter()
            .filter(|word| of_test && line.contains(&format!(" {word}")));
        if let Some(word) = found.next() {
            tests.push(format!("{group} {name} {word}"));
        }
    }
    Findings { tests, warnings }
}

#[test]
fn litmus_passes_whole_through_the_gate_to_apache() {
    let apache = Apache::start();
    let gate = Setup::rules(OPEN).start(apache.port);
    let direct = litmus(apache.port);
    let through = litmus(gate.port);
    assert_eq!(direct.tests, through.tests);
    assert_eq!((through.tests.len(), through.count("pass")), (104, 104));
    assert_eq!(direct.warnings, through.warnings);
}

#[test]
fn litmus_passes_whole_through_hold_with_a_token() {
    let apache = Apache::start();
    let gate = Setup::rules(&OPEN.replace("missing: pass", "")).start(apache.port);
    let hold = held(&gate, 34);
    let through = litmus(hold.port);
    assert_eq!(
        (through.tests.len(), through.count("pass")),
        (104, 104),
        "{through:?}"
    );
}

#[test]
fn litmus_finds_the_same_through_the_gate_to_nginx() {
    let nginx = Nginx::start();
    let gate = Setup::rules(OPEN).start(nginx.port);
    let mut direct = litmus(nginx.port);
    let through = litmus(entrance(&gate, 34).port);
    assert!(direct.count("pass") > 40, "{direct:?}");
    assert_eq!(direct.tests, through.tests);
    // If the target has a fragment, nginx ignores the fragment and deletes the file. The gate refuses such a
    // target.
    direct
        .warnings
        .retain(|warning| warning != "basic 9. delete_fragment");
    assert_eq!(direct.warnings, through.warnings);
}

#[test]
fn litmus_passes_whole_where_its_resource_is_fenced_and_observed() {
    let apache = Apache::start();
    let rule = OPEN.replace("missing: pass", "mode: observe");
    let gate = Setup::rules(&rule).start(apache.port);
    gate.send(ask("PUT", "/first").token(34).body("v"));
    let through = litmus(gate.port);
    assert_eq!((through.tests.len(), through.count("pass")), (104, 104));
}

// ---- rclone

/// Apache, a gate in front of it, and an empty local folder.
fn share(rules: &str) -> (Apache, Gate, TempDir) {
    let apache = Apache::start();
    let gate = Setup::rules(rules).start(apache.port);
    (apache, gate, tempfile::tempdir().unwrap())
}

fn local(folder: &TempDir, name: &str, text: &str) {
    fs::write(folder.path().join(name), text).unwrap();
}

/// Runs rclone. `:webdav:` is the gate.
#[track_caller]
fn rclone(gate: &Gate, folder: &TempDir, header: &str, words: &[&str]) -> ProgramOutput {
    // Under `hold`, each request has the token.
    let entrance = match header {
        HOLDER => Some(entrance(gate, 34)),
        STALE => Some(entrance(gate, 33)),
        _ => None,
    };
    let url = format!(
        "http://127.0.0.1:{}",
        entrance.as_ref().map_or(gate.port, |entrance| entrance.port)
    );
    let mut command = program("/usr/bin/rclone", folder.path());
    command.args(["--config", "/dev/null", "--webdav-url", &url]);
    run(command.args([header]).args(words))
}

const HOLDER: &str = "--header=Fencing-Token: 34";
const STALE: &str = "--header=Fencing-Token: 33";

#[test]
fn rclone_with_a_token_uploads_lists_moves_and_deletes() {
    let (apache, gate, folder) = share(RULE);
    local(&folder, "a", "text");
    local(&folder, "big", &"0123456789".repeat(300_000));
    let rclone = |words: &[&str]| rclone(&gate, &folder, HOLDER, words);
    rclone(&["copyto", "a", ":webdav:orders/a"]).assert_success();
    rclone(&["copyto", "big", ":webdav:orders/new/folder/big"]).assert_success();
    assert_eq!(
        fs::read(apache.file("/orders/new/folder/big")).unwrap().len(),
        3_000_000
    );
    assert_eq!(
        rclone(&["lsf", "-R", ":webdav:orders"]).assert_success().out,
        "a\nnew/\nnew/folder/\nnew/folder/big\n"
    );
    assert_eq!(rclone(&["cat", ":webdav:orders/a"]).assert_success().out, "text");
    rclone(&["moveto", ":webdav:orders/a", ":webdav:orders/b"]).assert_success();
    assert!(!apache.file("/orders/a").exists());
    assert_eq!(fs::read(apache.file("/orders/b")).unwrap(), b"text");
    rclone(&["deletefile", ":webdav:orders/b"]).assert_success();
    rclone(&["purge", ":webdav:orders/new"]).assert_success();
    assert_eq!(rclone(&["lsf", ":webdav:orders"]).assert_success().out, "");
}

/// rclone deletes the target before it sends its MOVE.
#[test]
fn rclone_moves_onto_a_file_through_hold() {
    let (apache, gate, folder) = share(RULE);
    for name in ["a", "b"] {
        gate.send(
            ask("PUT", &format!("/orders/{name}"))
                .token(34)
                .body(name.repeat(usize::from(name == "a") + 1)),
        );
    }
    let hold = held(&gate, 34);
    let mut command = program("/usr/bin/rclone", folder.path());
    command.args([
        "--config",
        "/dev/null",
        &format!("--webdav-url=http://127.0.0.1:{}", hold.port),
    ]);
    run(command.args(["moveto", ":webdav:orders/a", ":webdav:orders/b"])).assert_success();
    assert_eq!(fs::read(apache.file("/orders/b")).unwrap(), b"aa");
}

#[test]
fn rclone_that_is_stale_learns_it_from_its_first_look() {
    let (apache, gate, folder) = share(RULE);
    local(&folder, "mine", "a new holder's");
    local(&folder, "late", "a stale holder's file");
    rclone(&gate, &folder, HOLDER, &["copyto", "mine", ":webdav:orders/a"]).assert_success();
    let late = rclone(&gate, &folder, STALE, &["copyto", "late", ":webdav:orders/a"]);
    assert!(late.assert_failure().err.contains("stale-token"), "{late:?}");
    assert_eq!(fs::read(apache.file("/orders/a")).unwrap(), b"a new holder's");
}

/// After a refused PUT, rclone sends a DELETE. It tries each of them three times.
#[test]
fn a_stale_rclone_never_deletes_the_new_holders_file() {
    // With `reads: ignore`, the first read is not refused, so that rclone gets to its upload.
    let (apache, gate, folder) = share(&rule_with(RULE, "reads: ignore"));
    local(&folder, "mine", "a new holder's");
    local(&folder, "late", "a stale holder's file");
    rclone(&gate, &folder, HOLDER, &["copyto", "mine", ":webdav:orders/a"]).assert_success();
    let decided = |decision| gate.decided("bucket", decision);
    for (header, stale, missing) in [
        // The DELETE has the stale token, too.
        (STALE, 6.0, 0.0),
        // The DELETE has no token.
        ("--header-upload=Fencing-Token: 33", 3.0, 3.0),
    ] {
        let before = (decided("stale"), decided("missing"));
        let words = ["--retries-sleep=0", "copyto", "late", ":webdav:orders/a"];
        rclone(&gate, &folder, header, &words).assert_failure();
        assert_eq!(fs::read(apache.file("/orders/a")).unwrap(), b"a new holder's");
        let sent = (decided("stale") - before.0, decided("missing") - before.1);
        assert_eq!(sent, (stale, missing), "{}", gate.log());
    }
}

/// After a 412 the client would think that the destination exists, and might delete its source.
#[test]
fn a_stale_move_that_must_not_overwrite_gets_no_412() {
    let (_apache, gate, _folder) = share(RULE);
    gate.raise("bucket/orders", 34);
    for (overwrite, status) in [("F", 403), ("f", 403), ("T", 412)] {
        let request = ask("MOVE", "/orders/a")
            .token(33)
            .field("Destination", "/orders/b");
        gate.send(request.field("Overwrite", overwrite))
            .assert_status(status, "stale-token");
    }
}

// ---- cadaver

/// Runs cadaver with these lines as its input.
#[track_caller]
fn cadaver(port: u16, folder: &TempDir, lines: &str) -> ProgramOutput {
    let url = format!("http://127.0.0.1:{port}/orders/");
    local(folder, "lines", lines);
    let lines = fs::File::open(folder.path().join("lines")).unwrap();
    let mut command = program("/usr/bin/cadaver", folder.path());
    run(command.arg(url).stdin(Stdio::from(lines)))
}

const SESSION: &str = "put mine a\nls\nlock a\nput mine a\nunlock a\nmove a b\ncopy b c\nmkcol d\nmove c d/c\n\
                       cat d/c\npropset b x y\ndelete b\nrmcol d\nquit\n";

#[test]
fn cadaver_works_through_hold_where_a_token_is_asked_for() {
    let (_apache, gate, folder) = share(RULE);
    local(&folder, "mine", "text");
    let printed = cadaver(held(&gate, 34).port, &folder, SESSION);
    assert!(
        !printed.assert_success().out.contains("failed") && printed.out.contains("text"),
        "{}",
        printed.out
    );
}

#[test]
fn cadaver_works_where_no_token_is_asked_for_until_somebody_brings_one() {
    let (apache, gate, folder) = share(&rule_with(RULE, "missing: pass_until_fenced"));
    local(&folder, "mine", "text");
    let printed = cadaver(gate.port, &folder, SESSION);
    assert!(
        !printed.assert_success().out.contains("failed"),
        "{}",
        printed.out
    );
    assert!(printed.out.contains("text"), "{}", printed.out);
    assert_eq!(
        fs::read_dir(apache.file("/orders")).unwrap().count(),
        1,
        "only mod_dav's folder of properties is left"
    );
    gate.send(ask("PUT", "/orders/a").token(34).body("held"));
    let printed = cadaver(gate.port, &folder, "put mine a\ndelete a\ncat a\nquit\n");
    assert_eq!(
        printed.out.matches("428 Precondition Required").count(),
        2,
        "{}",
        printed.out
    );
    assert!(printed.out.contains("held"), "{}", printed.out);
}

// ---- clients that send the whole body before they read

/// It does not send `Expect`, and reads the response only after it has sent the whole body.
const PUSH: &str = "
import sys, requests
answer = requests.put(sys.argv[1], data=b'x' * int(sys.argv[2]), headers={'Fencing-Token': '33'})
print(answer.status_code, answer.headers['Fencing-Token-Highest'], answer.json()['reason'])
";

#[test]
fn clients_that_push_a_large_body_flat_out_read_why_it_was_refused() {
    let (_apache, gate, folder) = share(RULE);
    gate.send(ask("PUT", "/orders/a").token(34).body("held"));
    let entrance = entrance(&gate, 33);
    let url = format!("http://127.0.0.1:{}/orders/a", entrance.port);
    for size in [100_000, 10_000_000, 50_000_000] {
        let mut requests = program(&python_with(&["requests"]), folder.path());
        let put = run(requests.args(["-c", PUSH, &url, &size.to_string()]));
        assert_eq!(put.assert_success().out, "412 34 stale-token\n", "{size} bytes");
        fs::write(folder.path().join("large"), vec![b'x'; size]).unwrap();
        let mut curl = program("/usr/bin/curl", folder.path());
        curl.args(["-s", "-o", "answer", "-w", "%{http_code}", "-T", "large", &url]);
        let put = run(curl.args(["-H", "Expect:", "-H", "Fencing-Token: 33"]));
        assert_eq!(put.assert_success().out, "412", "{size} bytes");
    }
}

// ---- the store's own locks

/// WebDAV's lock token is in the field `If`. The store checks it, and the gate checks the fencing token.
#[test]
fn the_stores_locks_and_fencing_tokens_live_side_by_side() {
    let (apache, gate, _folder) = share(RULE);
    let put = |token: u64| ask("PUT", "/orders/a").token(token).body(format!("by {token}"));
    assert_eq!(gate.send(put(33)).status, 201);
    let lock = "<?xml version=\"1.0\"?><lockinfo xmlns=\"DAV:\"><lockscope><exclusive/></lockscope>\
                <locktype><write/></locktype></lockinfo>";
    let locked = gate.send(ask("LOCK", "/orders/a").token(33).body(lock));
    assert_eq!(locked.status, 200, "{locked:?}");
    let name = locked.field("lock-token").unwrap().to_owned();
    let condition = format!("({name})");
    // The store itself refuses this: the client does not send the store's lock token.
    let reply = gate.send(put(34));
    assert_eq!((reply.status, reply.reason()), (423, ""));
    // The old holder still has the store's lock, but its fencing token is stale. The gate answers 403,
    // because a 412 could mean that the condition in `If` was false.
    gate.send(put(33).field("If", &condition))
        .assert_status(403, "stale-token");
    assert_eq!(gate.send(put(34).field("If", &condition)).status, 204);
    let moved = |token: u64| {
        ask("MOVE", "/orders/a")
            .token(token)
            .field("Destination", "http://store.test/orders/b%20c")
            .field("If", format!("<http://store.test/orders/a> {condition}"))
    };
    gate.send(moved(33)).assert_status(403, "stale-token");
    assert_eq!(gate.send(moved(34)).status, 201);
    assert_eq!(fs::read(apache.file("/orders/b c")).unwrap(), b"by 34");
    assert!(!apache.file("/orders/a").exists());
}
