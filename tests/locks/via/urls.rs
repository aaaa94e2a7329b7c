//! The URLs that `--via` and `--claim` take, and what the job gets in their place.

use std::process::Command;

use super::{assert_ends, hold, run};
use crate::harness::backends::free_port;
use crate::harness::gate::{Pki, program};

/// The job's URL and the gates for an inner `hold`, with `L` for a local host and port.
const SHOW: &str =
    r#"echo "$V $FENCEGATE_HOLD_GATES" | sed -E 's/127.0.0.1:[0-9]{4,}/L/g; s/ [0-9]+=/ /g; s/ $//'"#;

#[test]
fn the_job_keeps_its_scheme_and_its_options_but_no_other_address() {
    let pki = Pki::new();
    let inner = "$0 hold --lock 'exec:echo 8' --via \"V=$V\" -- sh -c \"$1\"";
    for (url, local, gates) in [
        (
            "rediss://:p wö@g/1?ssl_cert_reqs=none&a=b",
            "redis://:p wö@L/1?a=b",
            "rediss://:p%20wö@g?ssl_cert_reqs=none",
        ),
        ("unix:///run/g?db=2", "redis://L/2", "unix:///run%2Fg"),
        (
            "jdbc:postgresql://g:1/d?user=a@b&ssl=true",
            "jdbc:postgresql://L/d?user=a@b",
            "postgresql://g:1?sslmode=require",
        ),
        (
            "postgresql+asyncpg://g/d?ssl=require",
            "postgresql+asyncpg://L/d",
            "postgresql://g?sslmode=require",
        ),
        (
            "postgres://g/d?sslmode=prefer&a=b",
            "postgres://L/d?a=b&sslmode=disable",
            "postgres://g?sslmode=prefer",
        ),
        (
            "postgres://x:1/d?%68ost=g,h",
            "postgres://L/d",
            "postgres://g:1,h:1",
        ),
        (
            "postgres:///d?hostaddr=::1&port=2",
            "postgres://L/d",
            "postgres://[::1]:2?hostaddr=::1",
        ),
        (
            "postgresql+psycopg://u@/d?host=g:1&host=h:2",
            "postgresql+psycopg://u@L/d",
            "postgresql://u@g:1,h:2",
        ),
        (
            "postgres://g,h/d?target_session_attrs=primary",
            "postgres://L,L/d?target_session_attrs=primary",
            "postgres://g postgres://h",
        ),
        (
            "postgres://%2Frun:2/d",
            "postgres://L/d",
            "postgres://%2Frun:2?unix_sock=%2Frun%2F.s.PGSQL.2",
        ),
        (
            "mysql+pymysql://u@x/d?unix_socket=/run/g",
            "mysql+pymysql://u@L/d",
            "mysql://u@%2Frun%2Fg",
        ),
        (
            "jdbc:mysql://g/d?useSSL=true&requireSSL=true",
            "jdbc:mysql://L/d?allowPublicKeyRetrieval=true",
            "mysql://g?ssl-mode=require",
        ),
        (
            "jdbc:mariadb://g/d?sslMode=verify-full&allowPublicKeyRetrieval=false",
            "jdbc:mariadb://L/d?allowPublicKeyRetrieval=false&sslMode=DISABLED",
            "mariadb://g?sslMode=require",
        ),
        (
            r#"mysql://g/d?ssl={"rejectUnauthorized":false}"#,
            "mysql://L/d?allowPublicKeyRetrieval=true",
            "mysql://g?ssl-mode=require&ssl_cert_reqs=none",
        ),
        (
            "mysql://g/d?useSSL=false",
            "mysql://L/d?useSSL=false",
            "mysql://g?ssl-mode=DISABLED",
        ),
    ] {
        let first_line = |command: &mut Command| {
            let (_, printed) = run(command.env("SSL_CERT_FILE", pki.path("ca.pem")));
            printed.lines().next().unwrap().to_owned()
        };
        assert_eq!(first_line(&mut hold(7, url, SHOW)), format!("{local} {gates}"));
        let nested = first_line(hold(7, url, inner).arg(program()).arg(SHOW));
        assert_eq!(nested, format!("{local} {gates} {gates}"));
    }
}

#[test]
fn what_would_lead_past_the_local_port_is_refused() {
    for (url, text) in [
        ("postgres://g/d?service=x", "the option service"),
        ("jdbc:mysql://g/d?socketFactory=x", "past the local port"),
        ("redis+sentinel://g/0", "Sentinel"),
        ("redis://g,h/0", "one host"),
        ("postgres:///d", "host or port is missing"),
        ("postgres://g/d?sslmode=maybe", "mode of TLS"),
    ] {
        assert_ends(run(&mut hold(7, url, "true")), 125, text);
    }
    assert_ends(
        run(hold(7, "postgres://g/d", "true").env("PGHOSTADDR", "127.0.0.2")),
        125,
        "PGHOSTADDR",
    );
}

#[test]
fn no_piece_of_a_password_is_shown() {
    let (digits, closed) = (free_port(), free_port());
    for password in [
        "hunter2/hunter2",
        &format!("{digits}/hunter2"),
        "hunter2?hunter2",
        "hunter2 hünter2#%",
        &format!("{digits}?hunter2/x"),
    ] {
        for scheme in [
            "http://",
            "redis://",
            "jdbc:postgresql://",
            "tcp://",
            "what://",
            "",
        ] {
            let url = format!("{scheme}127.0.0.1:{password}@127.0.0.1:{closed}/x");
            let mut claim = Command::new(program());
            claim.args(["hold", "--lock", "exec:echo 7", "--claim", &url, "--", "true"]);
            let connects = "port=${V##*127.0.0.1:}; bash -c \"exec 3<>/dev/tcp/127.0.0.1/${port%%[/?]*}; echo GET / >&3; cat <&3\"";
            for (_, printed) in [run(&mut claim), run(&mut hold(7, &url, connects))] {
                let shows_port = printed.contains(&digits.to_string());
                assert!(
                    printed.contains("fencegate hold") && !printed.contains("nter2") && !shows_port,
                    "{url}: {printed}"
                );
            }
        }
    }
}
