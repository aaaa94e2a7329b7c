//! Tests which server and which TLS checks result from a MySQL URL and the environment variables.

use super::{MysqlAddress, MysqlUrlError, MysqlUrlSettings, SERVICE};
use crate::endpoint::lock_url::LockUrl;
use crate::endpoint::tls::DatabaseTlsMode;

fn read(text: &str, name: Option<&str>) -> Result<MysqlUrlSettings, MysqlUrlError> {
    let all = [
        ("HOME", "/nonexistent"),
        ("MYSQL_TCP_PORT", "7"),
        ("MYSQL_HOST", "g"),
    ];
    let variables = |name: &str| Some(all.iter().find(|one| one.0 == name)?.1.to_owned());
    let url = LockUrl::of_lock(text, name, (SERVICE.port, SERVICE.form), &mut Vec::new())?;
    MysqlUrlSettings::read(&url, &variables, &mut Vec::new())
}

#[test]
fn variables_complete_only_a_url_with_a_name_apart_or_without_a_host() {
    for (text, name, (host, port)) in [
        ("mysql://me@h:1/db?lock=x", None, ("h", 1)),
        ("mysql://me@h/db", Some("x"), ("h", 7)),
        ("mysql://me@/db?lock=x", None, ("g", 7)),
    ] {
        let addresses = read(text, name).unwrap().addresses;
        assert_eq!(addresses, [MysqlAddress::Tcp(host.into(), port)], "{text}");
    }
}

#[test]
fn a_port_that_is_in_doubt_is_refused_with_the_one_that_keeps_the_lock() {
    for (text, cause, kept) in [
        ("mysql://me@h/db?lock=x", "MYSQL_TCP_PORT=7", "port 3306"),
        (
            "jdbc:mysql://h/db?lock=x&charset=utf8",
            "MYSQL_TCP_PORT=7",
            "port 3306",
        ),
        ("mysql://me@h:1/db?lock=x&port=2", "the option port", "port 1"),
    ] {
        let error = read(text, None).err().unwrap().to_string();
        assert!(
            error.starts_with(cause) && error.ends_with(kept),
            "{text}: {error}"
        );
    }
}

#[test]
fn localhost_means_tcp_and_an_unused_socket_gets_a_warning() {
    let url = LockUrl::of_lock(
        "mysql2://me@localhost/db",
        Some("x"),
        (SERVICE.port, SERVICE.form),
        &mut Vec::new(),
    );
    let variables = |name: &str| (name == "MYSQL_UNIX_PORT").then(|| "/a".to_owned());
    let settings = MysqlUrlSettings::read(&url.unwrap(), &variables, &mut Vec::new()).unwrap();
    assert_eq!(settings.addresses, [MysqlAddress::Tcp("localhost".into(), 3306)]);
    assert!(settings.warning.unwrap().contains("socket=PATH"));
}

#[test]
fn each_driver_has_its_words_for_tls() {
    for (options, mode) in [
        ("", DatabaseTlsMode::Prefer),
        ("useSSL=false", DatabaseTlsMode::Disable),
        (
            "useSSL=true&verifyServerCertificate=false",
            DatabaseTlsMode::Require,
        ),
        (
            "useSSL=true&verifyServerCertificate=true",
            DatabaseTlsMode::VerifyFull,
        ),
        ("sslMode=REQUIRED", DatabaseTlsMode::VerifyFull),
        ("ssl-mode=no-verify", DatabaseTlsMode::VerifyFull),
        ("trustServerCertificate=true", DatabaseTlsMode::Require),
        (
            "ssl-mode=PREFERRED&ssl_verify_cert=true",
            DatabaseTlsMode::VerifyFull,
        ),
        (
            "ssl-mode=VERIFY_IDENTITY&verifyServerCertificate=false",
            DatabaseTlsMode::VerifyFull,
        ),
        ("tls=skip-verify&ssl-ca=/dev/null", DatabaseTlsMode::VerifyFull),
        (
            "ssl-mode=VERIFY_CA&ssl_verify_identity=false&ssl-ca=/dev/null",
            DatabaseTlsMode::VerifyCa,
        ),
        (
            "sslMode=verify-full&trustServerCertificate=false",
            DatabaseTlsMode::VerifyFull,
        ),
        ("ssl_ca=/dev/null", DatabaseTlsMode::VerifyFull),
        (
            "ssl_ca=/dev/null&ssl_check_hostname=true",
            DatabaseTlsMode::VerifyFull,
        ),
        ("tls=skip-verify", DatabaseTlsMode::Require),
        ("tls=true", DatabaseTlsMode::VerifyFull),
        ("sslaccept=strict&sslcert=/dev/null", DatabaseTlsMode::VerifyFull),
        ("ssl={\"rejectUnauthorized\":true}", DatabaseTlsMode::VerifyFull),
    ] {
        for (more, name) in [("&lock=x", None), ("", Some("x"))] {
            let settings = read(&format!("mysql://me@h:1/db?{options}{more}"), name).unwrap();
            assert_eq!(settings.tls.mode, mode, "{options}{more}");
        }
    }
    for wrong in [
        "ssl-mode=maybe",
        "useSSL=maybe",
        "ssl-key=/dev/null",
        "ssl-ca=/nonexistent",
        "colour=red",
    ] {
        assert!(
            read(&format!("mysql://me@h/db?{wrong}"), Some("x")).is_err(),
            "{wrong}"
        );
    }
}
