//! A host outside `allow` learns why it is refused, and nothing else.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use super::Job;
use crate::harness::backends::run;
use crate::harness::gate::{Front, Gate, Pki, Setup, fences, put, sessions};

const SAID: &str = "allow does not include 127.0.0.1";
const SSL_REQUEST: &[u8] = &[0, 0, 0, 8, 4, 210, 22, 47];
const ACCESS_DENIED: &[u8] = &[21, 3, 3, 0, 2, 2, 49];

#[test]
fn each_protocol_has_its_own_refusal() {
    let store = store();
    for (protocol, sent, start) in [
        (
            "http",
            &b"GET /b/k HTTP/1.1\r\nHost: a\r\n\r\n"[..],
            &b"HTTP/1.1 403 "[..],
        ),
        ("http", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &[0, 0, 0, 4]),
        ("redis", b"FENCE 9\r\nSET a b\r\n", b"-FENCED host not allowed: "),
        ("postgres", b"\0\0\0\x10\0\x03\0\0user\0a\0\0", b"E"),
        ("postgres", SSL_REQUEST, b"NE"),
        ("mysql", b"", b""),
        (
            "tcp",
            b"FENCE cluster 9 TO -\n",
            b"FENCE REFUSED host-not-allowed: ",
        ),
    ] {
        let gate = closed_gate(protocol, None, &store);
        let response = answer_to(&gate, sent).unwrap();
        let text = String::from_utf8_lossy(&response);
        assert!(
            response.starts_with(start) && text.contains(SAID),
            "{protocol}: {text}"
        );
        assert!(fences(&gate).is_empty());
    }
    let gate = closed_gate("tcp", None, &store);
    assert_eq!(
        answer_to(&gate, b"FENCE cluster 9\ndata"),
        Err(ErrorKind::ConnectionReset)
    );
    let gate = closed_gate("http", Some(&Pki::new()), &store);
    assert_eq!(answer_to(&gate, &[22, 3, 1]).unwrap(), ACCESS_DENIED);
}

#[test]
fn hold_and_verify_name_the_cause() {
    let (job, pki, store) = (Job::new(), Pki::new(), store());
    let ca = pki.show("ca.pem");
    let plain = [
        "http://HOST/b",
        "redis://HOST",
        "postgres://a@HOST/b",
        "mysql://a@HOST/b",
        "tcp://HOST/cluster",
    ];
    let secure = [
        "https://HOST/b".to_owned(),
        "rediss://HOST".to_owned(),
        format!("postgres://a@HOST/b?sslmode=verify-full&sslrootcert={ca}"),
        format!("mysql://a@HOST/b?ssl-mode=VERIFY_CA&ssl-ca={ca}"),
    ];
    let secure = secure.iter().map(|url| (&**url, Some(&pki)));
    for (url, pki) in plain.map(|url| (url, None)).into_iter().chain(secure) {
        let mut protocols = ["http", "redis", "postgres", "mysql", "tcp"].into_iter();
        let gate = closed_gate(protocols.find(|word| url.starts_with(word)).unwrap(), pki, &store);
        let via = format!(
            "--via STORE={}",
            url.replace("HOST", &format!("127.0.0.1:{}", gate.port))
        );
        for (words, code) in [("hold --strict LOCK -- true", 125), ("verify --yes LOCK", 1)] {
            let words = words.replace("LOCK", &format!("{} {via}", job.lock()));
            let output = run(job.command(&words).env("SSL_CERT_FILE", &ca));
            let names_cause = format!("{output:?}").contains("allow does not include");
            assert!(names_cause && output.code == Some(code), "{words}: {output:?}");
        }
    }
}

#[test]
fn a_job_that_ignores_the_refusal_of_its_write_still_fails() {
    let (job, store) = (Job::new(), store());
    for (protocol, script) in [
        ("http", "curl -s -d new $STORE/b/k"),
        ("redis", "redis-cli -u $STORE SET a b"),
    ] {
        let gate = closed_gate(protocol, None, &store);
        let output = job.hold(
            &format!("--via STORE={protocol}://127.0.0.1:{}", gate.port),
            script,
        );
        assert!(output.code == Some(76) && output.err.contains(SAID), "{output:?}");
    }
}

#[test]
fn only_a_few_connections_get_a_response_at_a_time() {
    let store = store();
    let gate = closed_gate("http", None, &store);
    gate.send(put("/b/k", 9)).assert_status(403, "host-not-allowed");
    let silent: Vec<_> = (0..64).map(|_| connect(&gate)).collect();
    let answered = silent
        .into_iter()
        .filter(|mut one| one.read(&mut [0]).unwrap() > 0);
    assert!((1..64).contains(&answered.count()));
}

/// A store that accepts nothing.
fn store() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

fn closed_gate(protocol: &str, pki: Option<&Pki>, store: &TcpListener) -> Gate {
    let mut setup = match protocol {
        "http" => Setup::default(),
        "redis" => Setup::rules(" [{ name: all, match: {}, resource: all, token: { connection: true } }]\n")
            .listener("protocol: redis")
            .url("redis://{host}:{port}"),
        "tcp" => sessions::tcp(sessions::FIXED),
        _ => sessions::database(protocol),
    };
    setup.listener.extend(pki.map(|pki| pki.listener("server")));
    let setup = setup
        .front(Front::Http1)
        .listener("allow: { cidr: [192.0.2.0/24] }");
    setup.start(store.local_addr().unwrap().port())
}

fn connect(gate: &Gate) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", gate.port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    stream
}

fn answer_to(gate: &Gate, sent: &[u8]) -> Result<Vec<u8>, ErrorKind> {
    let (mut stream, mut response) = (connect(gate), Vec::new());
    stream.write_all(sent).unwrap();
    stream.read_to_end(&mut response).map_err(|error| error.kind())?;
    Ok(response)
}
