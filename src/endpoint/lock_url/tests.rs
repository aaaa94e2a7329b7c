//! Tests how a lock's URL is split into hosts, login, name and options, and that no error shows its password.

use super::{LockUrl, LockUrlError, LockUrlForm, name_in};
use crate::base::percent::encoded;

fn named(text: &str, name: Option<&str>) -> Result<(LockUrl, String), LockUrlError> {
    let form = match text.contains("postgres") {
        true => LockUrlForm::Database,
        false => LockUrlForm::Name,
    };
    let mut warnings = Vec::new();
    let url = LockUrl::of_lock(text, name, (7, form), &mut warnings)?;
    Ok((url, warnings.join("\n")))
}

fn read(text: &str) -> LockUrl {
    named(text, None).unwrap().0
}

fn error(text: &str, name: Option<&str>) -> String {
    named(text, name).err().expect(text).to_string()
}

#[test]
fn a_url_is_split_into_its_parts() {
    let url = read("etcd://10.0.0.1,b:1,[::1],[::1]:2/jobs/nightly%20one");
    assert_eq!(url.hosts, ["10.0.0.1:7", "b:1", "[::1]:7", "[::1]:2"]);
    assert_eq!((&*url.scheme, &*url.name), ("etcd", "jobs/nightly one"));
    assert_eq!((&url.user, url.password()), (&None, None));
    assert_eq!(name_in(&url.hosts[3]).unwrap(), "::1");
    for (written, password) in [
        ("p%40ss", "p@ss"),
        ("%20a b", " a b"),
        ("é%C3%A9", "éé"),
        ("a?#b", "a?#b"),
    ] {
        let url = read(&format!("redis://me:{written}@h/x"));
        assert_eq!(
            (url.user.as_deref(), url.password().as_deref()),
            (Some("me"), Some(password))
        );
    }
}

#[test]
fn the_url_of_a_database_names_the_lock_in_an_option() {
    let url = read("postgres://me@db/app?sslmode=require&lock=a%26b@c");
    assert_eq!((&*url.database, &*url.name), ("app", "a&b@c"));
    assert_eq!(url.options(["x", "sslmode"]), Ok([None, Some("require")]));
    assert!(url.options(["x"]).unwrap_err().to_string().contains("sslmode"));
    for wrong in ["postgres://db/app", "postgres://db/app?lock=", "postgres://db"] {
        assert!(error(wrong, None).contains("?lock=nightly"), "{wrong}");
    }
}

#[test]
fn a_doubtful_url_keeps_its_lock_and_gets_a_warning() {
    for (text, host, name) in [
        ("redis://h/2/job", "h:7", "2/job"),
        ("redis://h/0", "h:7", "0"),
        ("redis://h/job?db=2", "h:7", "job?db=2"),
        ("redis://h/2?lock=job", "h:7", "2?lock=job"),
        ("redis://h:1?db=2/job", "h:1", "job"),
        ("redis://me:12/34@h/job", "me:12", "34@h/job"),
        ("etcd://h/job?cacert=/a#b", "h:7", "job?cacert=/a#b"),
    ] {
        let (url, warnings) = named(text, None).unwrap();
        assert_eq!((&*url.hosts[0], &*url.name, &*url.database), (host, name, ""));
        assert!(warnings.contains("--name") && url.options.is_empty(), "{text}");
    }
    for clear in [
        "redis://h/job/2",
        "etcd://h/2/job",
        "redis://h/a%3Fb",
        "consul://h/a@b",
    ] {
        assert_eq!(named(clear, None).unwrap().1, "", "{clear}");
    }
}

#[test]
fn with_a_name_apart_the_url_is_read_as_applications_read_it() {
    let (url, warnings) = named("redis://h/2?a=b", Some("0/x?%")).unwrap();
    assert_eq!((&*url.database, &*url.name, &*warnings), ("2", "0/x?%", ""));
    assert_eq!(url.options(["a"]), Ok([Some("b")]));
    assert!(error("postgres://h/db?lock=a", Some("b")).contains("both"));
    assert!(error("redis://h", Some("")).contains("empty"));
}

#[test]
fn tls_does_not_change_the_lock_of_redis() {
    assert_eq!(read("rediss://h/jobs/a").name, read("redis://h/jobs/a").name);
    assert!(error("rediss://h/2/job", None).contains("--name"));
    let url = read("rediss://h/2?lock=job");
    assert_eq!((&*url.database, &*url.name), ("2", "job"));
}

#[test]
fn errors_never_show_the_password() {
    for wrong in [
        "nightly",
        "etcd://",
        "etcd://h",
        "etcd://h/",
        "etcd://h,,i/x",
        "redis://me:secret@/x",
        "redis://me:secret/secret@h/x",
        "redis://:12/secret@h/x",
        "rediss://me:12/secret@h/x",
        "redis://me:secret%@h/x",
        "postgres://me:secret/secret@h/db?lock=x",
        "postgres://h/db?lock=x&sslmode=disable?password=secret",
        "postgres://h/db?lock=x&password:secret",
        "postgres://h/db;user=me;Password=secret?lock=x",
        "postgres://h/db?lock=x&lock=y",
        "etcd://h/%2",
        "etcd://h/%ff",
    ] {
        let said = error(wrong, None);
        assert!(
            !said.contains("secret") && said.contains("lock"),
            "{wrong}: {said}"
        );
    }
}

#[test]
fn an_encoded_name_is_decoded() {
    let text = "a b/../ü%@:";
    assert_eq!(read(&format!("etcd://h/{}", encoded(text))).name, text);
}
