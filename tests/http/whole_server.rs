//! A listener as `init` writes it for a whole server: no rule has a path, and `upstream.host` names the site.

use std::io::Write;
use std::process::Command;

use crate::harness::backends::run;
use crate::harness::gate::{
    Ask, Conn, Gate, OK, Pki, RawBackend, Setup, ask, h2, program, put, read_head, read_rest,
};
use crate::harness::programs::with_clients;

const WHOLE: &str = r#"
      - name: all
        match: {}
        resource: all
        token: { header: Fencing-Token }
"#;

/// The store answers with the status in `x-status`, and with the request's own URL in `Location`.
fn start(setup: Setup) -> (RawBackend, Gate) {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        while let Ok(Some(request)) = read_head(&mut reader) {
            read_rest(&mut reader, &request).unwrap();
            let status = request.field("x-status").unwrap_or("200");
            let url = format!("http://{}{}", request.field("host").unwrap(), request.target);
            let response = format!("HTTP/1.1 {status} X\r\nLocation: {url}\r\nContent-Length: 0\r\n\r\n");
            writer.write_all(response.as_bytes()).unwrap();
        }
    });
    let setup = setup.listener("paths: lenient").upstream("host: localhost:9000");
    let gate = setup.start(backend.port);
    (backend, gate)
}

#[test]
fn each_path_reaches_the_store_unchanged_and_has_the_fence() {
    let (_backend, gate) = start(Setup::rules(WHOLE));
    let (mut one, two) = (Conn::open(gate.port), h2::Client::open(gate.port));
    for target in [
        "/", "/?q", "//", "//a", "/a/", "/a%2Fb", "/a/;b", "/a/../b", "/a%5Cb", "/%FF",
    ] {
        let post = |token: u64| ask("POST", target).token(token);
        for reply in [one.send(post(2).bytes()).reply(), two.send(post(2))] {
            let url = format!("http://store.test{target}");
            assert_eq!(reply.assert_status(200, "").field("location"), Some(&*url));
        }
        gate.send(post(1)).assert_status(412, "stale-token");
        two.send(post(1)).assert_status(412, "stale-token");
    }
}

#[test]
fn a_location_names_the_gate_as_its_client_does() {
    let (_backend, gate) = start(Setup::rules(WHOLE));
    let location = |request: Ask| gate.send(request).field("location").map(str::to_owned);
    for (request, wanted) in [
        (ask("GET", "/a"), "http://store.test/a"),
        (put("/a", 1).field("x-status", 307), "http://store.test/a"),
        (
            put("/a", 1).field("X-Forwarded-Proto", "https"),
            "https://store.test/a",
        ),
        (
            put("/a", 1).field("X-Forwarded-Host", "shop:81"),
            "http://shop:81/a",
        ),
        (put("/a", 1).field("X-Forwarded-Host", "shop@other"), "/a"),
    ] {
        assert_eq!(location(request).as_deref(), Some(wanted));
    }
}

#[test]
fn a_client_that_keeps_the_stores_name_is_redirected_by_a_path() {
    let (backend, gate) = start(Setup::rules(WHOLE));
    for host in ["localhost:9000".into(), format!("127.0.0.1:{}", backend.port)] {
        for (status, wanted) in [(307, "/a".into()), (201, format!("http://{host}/a"))] {
            let request = format!(
                "DELETE /a HTTP/1.1\r\nHost: {host}\r\nFencing-Token: 1\r\nx-status: {status}\r\n\r\n"
            );
            let reply = Conn::open(gate.port).send(request).reply();
            assert_eq!(reply.assert_status(status, "").field("location"), Some(&*wanted));
        }
    }
}

#[test]
fn under_hold_a_location_leads_back_to_the_local_port() {
    let pki = Pki::new();
    let with_tls = Setup::rules(WHOLE).listener(&pki.listener("server"));
    let script = r#"
        post() { curl -fs --path-as-is -d x -w '%header{location}' "$@"; }
        for version in --http1.1 --http2-prior-knowledge; do
            test "$(post $version $STORE//a/../b%5Cc)" = $STORE//a/../b%5Cc
        done
        test "$(post -x $STORE http://localhost:9000/a)" = http://localhost:9000/a
        test "$(post http://localhost:9000/a)" = http://localhost:9000/a"#;
    for (scheme, setup) in [("http", Setup::rules(WHOLE)), ("https", with_tls)] {
        let (_backend, gate) = start(setup);
        let url = format!("{scheme}://127.0.0.1:{}", gate.port);
        let ways = format!("--strict --claim {url} --via STORE={url} --catch localhost:9000={url}");
        let mut hold = Command::new(program());
        hold.args(["hold", "--lock", "exec:echo 7"])
            .args(ways.split(' '))
            .args(["--", "sh", "-exc", with_clients(script)])
            .env("SSL_CERT_FILE", pki.path("ca.pem"));
        run(&mut hold).assert_success();
    }
}

#[test]
fn init_says_what_it_assumes_of_an_http_store() {
    let (backend, _received) = RawBackend::answering(OK);
    let folder = tempfile::tempdir().unwrap();
    let mut init = Command::new(program());
    init.args(["init", &format!("http://127.0.0.1:{}", backend.port)]);
    let output = init.current_dir(folder.path()).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    for words in [
        "a read changes nothing",
        "safe_methods",
        "as from a WSDL",
        "--catch",
    ] {
        assert!(said.contains(words), "{words}: {said}");
    }
}
