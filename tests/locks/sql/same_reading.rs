//! Each command takes the same port and makes the same check of the certificate for the same URL.

use std::process::Command;

use super::url;
use crate::harness::gate::{Pki, program};
use crate::harness::locks::{Database, PASSWORD};

#[test]
fn each_command_reads_a_url_of_postgres_in_the_same_way() {
    let (pki, stranger) = (Pki::new(), Pki::new());
    let database = Database::postgres_with_tls(&pki);
    let (url, ca) = (url(&database), pki.show("ca.pem"));
    let checked = format!("{url}?sslmode=require&sslrootcert={ca}");
    let misnamed = checked.replace("127.0.0.1", "db.invalid") + "&hostaddr=127.0.0.1";
    let of_stranger = format!("{url}?sslrootcert={}", stranger.show("ca.pem"));
    for (url, is_trusted) in [
        (&checked, true),
        (&format!("{url}?sslmode=require"), false),
        (&misnamed, false),
        (&misnamed.replace("require", "verify-ca"), false),
        (&of_stranger, false),
    ] {
        // `bypass` also logs in without TLS, so an open store would hide its verdict on the certificate.
        for (command, success) in [LOCK, NAMED_LOCK, STATUS, VIA, INIT] {
            let said = run(command, url, "");
            let is_as_wanted = match is_trusted {
                true => said.contains(success),
                false => !said.contains(success) && said.contains("certificate"),
            };
            assert!(is_as_wanted, "{command} with {url}: {said}");
        }
    }

    // A command either obeys the variable, or refuses the URL. None takes port 5432.
    let (without_port, port) = (
        checked.replace(&format!(":{}", database.port()), ""),
        database.port().to_string(),
    );
    for (command, success) in [NAMED_LOCK, STATUS, INIT, BYPASS] {
        let said = run(command, &without_port, &port);
        assert!(said.contains(success), "{command}: {said}");
    }
    for (command, _) in [LOCK, VIA] {
        let said = run(command, &without_port, &port);
        assert!(
            said.contains("PGPORT") && said.contains("HOST:PORT"),
            "{command}: {said}"
        );
    }
}

/// Each command, and what it prints if it has logged in.
const LOCK: (&str, &str) = (
    r#"hold --no-via --try --lock "$URL&lock=job" -- echo has-run"#,
    "has-run",
);
const NAMED_LOCK: (&str, &str) = (
    r#"hold --no-via --try --lock "$URL" --name job -- echo has-run"#,
    "has-run",
);
const STATUS: (&str, &str) = (r#"status --lock "$URL" --name job"#, "last run");
const VIA: (&str, &str) = (
    r#"hold --lock 'exec:echo 1' --via "V=$URL" -- sh -c 'psql "$V" -c "SELECT 1 AS has_run"'"#,
    "(1 row)",
);
const INIT: (&str, &str) = (r#"init --name job "$URL""#, "Found PostgreSQL");
const BYPASS: (&str, &str) = (r#"bypass --store "$URL""#, "rolled back");

fn run(command: &str, url: &str, port: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new("sh")
        .args(["-c", &format!("\"$0\" {command} 2>&1")])
        .arg(program())
        .current_dir(&folder)
        .env_clear()
        .envs([("URL", url), ("PGPORT", port), ("PGPASSWORD", PASSWORD)])
        .envs([("HOME", "/nonexistent"), ("PATH", "/usr/bin:/bin")])
        .output()
        .unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}
