//! Tests which server, database and TLS checks result from a PostgreSQL URL and the environment variables.

use super::{PostgresUrlError, PostgresUrlSettings, SERVICE, without_search_path};
use crate::endpoint::lock_url::LockUrl;
use crate::endpoint::tls::DatabaseTlsMode;

/// The settings and the warnings, with variables such as `PGPORT=1 PGUSER=me`.
fn read(
    text: &str,
    name: Option<&str>,
    variables: &str,
) -> Result<(PostgresUrlSettings, String), PostgresUrlError> {
    let all = format!("{variables} HOME=/nonexistent");
    let variables = |name: &str| {
        all.split(' ')
            .find_map(|one| Some(one.strip_prefix(name)?.strip_prefix('=')?.into()))
    };
    let mut warnings = Vec::new();
    let url = LockUrl::of_lock(text, name, (SERVICE.port, SERVICE.form), &mut warnings)?;
    Ok((
        PostgresUrlSettings::read(&url, &variables, &mut warnings)?,
        warnings.join("\n"),
    ))
}

fn place(settings: &PostgresUrlSettings) -> String {
    let all: Vec<&str> = settings.servers.iter().map(|place| &*place.address).collect();
    format!("{} {}", all.join(","), settings.database)
}

#[test]
fn a_url_with_a_host_keeps_its_server_and_database_or_is_refused_with_them() {
    for (text, variables, kept) in [
        ("postgres://me@h/db?lock=x", "PGPORT=7", "port 5432"),
        ("postgres://me@a:1,[::1]/db?lock=x", "PGPORT=7", "port 5432"),
        ("postgres://me@h:1/?lock=x", "PGDATABASE=db", "the database me"),
        (
            "postgres://me@h:1/db?lock=x",
            "PGHOSTADDR=127.0.0.2",
            "the URL's host",
        ),
        ("postgres://me@h/db?lock=x", "PGSERVICE=s", "the database db"),
        ("postgres://h:1/?lock=x", "USER=not-this-account", "USER@HOST"),
    ] {
        let error = read(text, None, variables).err().unwrap().to_string();
        let variable = variables.split('=').next().unwrap();
        assert!(
            error.contains(variable) && error.contains(kept),
            "{text}: {error}"
        );
    }
    for (text, variables) in [
        (
            "postgres://me@h:5432/db?lock=x",
            "PGPORT=7 PGHOST=g PGDATABASE=d PGSERVICE=s",
        ),
        ("postgres://me@h/db?lock=x", "PGPORT=5432"),
    ] {
        let (settings, warnings) = read(text, None, variables).unwrap();
        assert_eq!((&*place(&settings), &*warnings), ("h:5432 db", ""));
    }
}

#[test]
fn other_urls_are_completed_as_libpq_does_it() {
    for (text, variables, wanted) in [
        ("postgres://me@h", "PGPORT=7 PGDATABASE=db PGHOST=g", "h:7 db"),
        (
            "postgresql+pg8000://me@/db?unix_sock=/a/.s.PGSQL.9",
            "PGPORT=7",
            "/a/.s.PGSQL.9 db",
        ),
        ("postgis://me@h/db", "PGPORT=7", "h:7 db"),
        ("postgres://me@h:1/db", "PGPORT=7 PGHOSTADDR=::1", "[::1]:1 db"),
        ("postgres://me@a,b/db", "", "a:5432,b:5432 db"),
        (
            "postgres://",
            "PGHOST=a,/run PGPORT=7 PGUSER=me",
            "a:7,/run/.s.PGSQL.7 me",
        ),
        ("postgres://me@:1/db", "PGHOST=h", "h:1 db"),
        ("postgres://me@h:1/db?host=/run&dbname=d", "", "/run/.s.PGSQL.1 d"),
        ("postgres://me@/db?host=a,b&port=1,2", "", "a:1,b:2 db"),
        ("postgresql+psycopg://me@/db?host=a:1&host=b:2", "", "a:1,b:2 db"),
    ] {
        assert_eq!(
            place(&read(text, Some("x"), variables).unwrap().0),
            wanted,
            "{text}"
        );
    }
}

#[test]
fn only_an_option_that_says_so_turns_a_check_off_whatever_the_form_of_the_url() {
    use DatabaseTlsMode::{Prefer, Require, VerifyCa, VerifyFull};
    for (options, mode, checks) in [
        ("", Prefer, false),
        ("sslrootcert=ca", Prefer, true),
        ("sslmode=require", VerifyFull, true),
        ("sslmode=trust", VerifyFull, true),
        ("sslmode=require&uselibpqcompat=true", VerifyFull, true),
        ("sslmode=verify-ca&sslrootcert=ca", VerifyFull, true),
        ("sslrootcert=system", VerifyFull, true),
        ("sslaccept=strict", VerifyFull, true),
        ("sslmode=no-verify&sslmode=verify-full", VerifyFull, true),
        (
            "sslmode=verify-ca&sslrootcert=ca&uselibpqcompat=true",
            VerifyCa,
            true,
        ),
        ("sslmode=no-verify&sslrootcert=ca", Require, false),
    ] {
        for (more, name) in [("&lock=x", None), ("&lock=x&keepalives=1", None), ("", Some("x"))] {
            let tls = read(&format!("postgres://me@h/db?{options}{more}"), name, "")
                .unwrap()
                .0
                .tls;
            assert_eq!(
                (tls.mode, tls.checks_certificate()),
                (mode, checks),
                "{options}{more}"
            );
        }
    }
    let java = read(
        "jdbc:postgresql://h/db?user=me&ssl=true",
        Some("x"),
        "PGSSLMODE=disable",
    );
    assert_eq!(java.unwrap().0.tls.mode, DatabaseTlsMode::VerifyFull);
}

#[test]
fn what_cannot_be_obeyed_is_refused() {
    for (options, words) in [
        ("pgbouncer=true", "PostgreSQL itself"),
        ("target_session_attrs=standby", "on the primary"),
        ("sslcrl=list", "revoked"),
        ("sslcert=ca.pem", "sslrootcert"),
        ("port=x", "a number"),
        ("host=a,b&port=1,2,3", "same length"),
        ("service=none", "PGSERVICEFILE"),
        ("sslmode=typo", "verify-full"),
        ("colour=red", "\"colour\""),
        ("password=a&rest", "after its password"),
    ] {
        let error = read(&format!("postgres://me@h/db?{options}"), Some("x"), "")
            .err()
            .unwrap();
        assert!(error.to_string().contains(words), "{options}: {error}");
    }
}

#[test]
fn the_search_path_does_not_reach_the_server() {
    for written in [
        "-c search_path=a,\\ b",
        "-csearch_path=a,\\ b",
        "--search-path=a,\\ b",
    ] {
        let found = without_search_path(&format!("-c x=1\\ 2 {written} -c y=3"));
        assert_eq!(found, ("-c x=1\\ 2 -c y=3".into(), Some("a, b".into())));
    }
}
