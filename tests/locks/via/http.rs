//! HTTP and plain TCP through the local ports.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::{Held, assert_ends, hold, run};
use crate::harness::gate::{
    Conn, Front, Gate, OK, RULE, RawBackend, Setup, ask, put, read_request, start_with,
};

fn url(gate: &Gate) -> String {
    format!("http://localhost:{}", gate.port)
}

#[test]
fn a_write_that_is_refused_for_its_token_fails_the_job() {
    let rules = RULE.replace("Fencing-Token", "Fencing-Token, max_step: 100");
    let (_stub, gate) = start_with(Setup::rules(&rules).listener("errors: s3"));
    gate.send(put("/orders/1", 34)).assert_ok();
    let stale = "stale-token: token 33 is lower than 34";
    let job = |token, script: &str| run(&mut hold(token, &url(&gate), script));
    for (words, what) in [
        ("-d x $V/orders/1?key=hunter2", "POST /orders/1 "),
        ("-X DELETE -H 'If-Match: *' $V/orders/1", "DELETE /orders/1 "),
        (
            "-H 'Expect: 100-continue' -T /bin/sh $V/orders/1",
            "PUT /orders/1 ",
        ),
        (
            "-H Expect: -T /dev/stdin $V/orders/1 < /dev/zero",
            "PUT /orders/1 ",
        ),
        ("--http2-prior-knowledge -d x $V/orders/1", "POST /orders/1 "),
        (
            "-I -H 'Fencegate-Claim: PUT' $V/orders/1",
            "the claim for PUT /orders/1 ",
        ),
    ] {
        let ended = job(33, &format!("curl -s -m 20 -o /dev/null {words}; true"));
        assert_ends(ended, 76, &format!("{what}at $V: {stale}"));
    }
    assert_ends(job(999, "curl -s -d x $V/orders/1"), 76, "step-too-large");
    assert_ends(job(33, "curl -sf -d x $V/orders/1"), 22, "stale-token");
    assert_ends(job(33, "curl -s $V/orders/1; curl -sI $V/orders/1"), 0, stale);
    assert_ends(job(34, "curl -s -d x $V/"), 0, "unmatched-write");
    assert_ends(
        job(34, "curl -sf --http2-prior-knowledge -d x $V/orders/2"),
        0,
        "",
    );
    let leaves =
        r#"bash -c 'printf "PUT /orders/3 HTTP/1.1\r\nHost: x\r\n\r\n" > /dev/tcp/127.0.0.1/${V##*:}'"#;
    assert_ends(job(33, leaves), 76, "PUT /orders/3 at $V");
}

#[test]
fn answers_are_matched_with_their_requests_byte_by_byte_with_a_stub_gate() {
    const REFUSAL: &str = "HTTP/1.1 412 No\r\nfencegate-reason: stale-token\r\nContent-Length: 0\r\n\r\n";
    let gate = RawBackend::start(|_, mut reader, mut writer| {
        while let Ok(Some((request, _))) = read_request(&mut reader) {
            let len = REFUSAL.len();
            let response = match &*request.target {
                "/head" => format!("HTTP/1.1 200 OK\r\nContent-Length: {len}\r\n\r\n"),
                "/body" => format!(
                    "HTTP/1.1 103 Hints\r\n\r\nHTTP/1.1 412 No\r\nContent-Length: {len}\r\n\r\n{REFUSAL}"
                ),
                "/later" => REFUSAL.replace("stale-token", "draining"),
                _ => REFUSAL.to_owned(),
            };
            response.bytes().for_each(|byte| drop(writer.write_all(&[byte])));
        }
    });
    let harmless = [
        ask("HEAD", "/head"),
        ask("PUT", "/body"),
        ask("PUT", "/later"),
        ask("GET", "/x"),
    ];
    let writes = [ask("PUT", "/a\u{9b}"), ask("PUT", "/b"), ask("PUT", "/c")];
    for (more, code, text) in [
        (&writes[..0], 0, "draining"),
        (&writes[1..], 76, "PUT /b at $V: stale-token (and 1 more write)"),
        (&writes[..1], 76, "PUT /a\\u{9b} at"),
    ] {
        let held = Held::start(7, &format!("http://127.0.0.1:{}", gate.port));
        let mut conn = Conn::open(held.port);
        let all: Vec<_> = harmless.iter().chain(more).map(|ask| ask.bytes()).collect();
        conn.send(all.concat()).reply_to_head();
        // The client leaves with responses that it hasn't read.
        drop(conn);
        assert_ends(held.end(), code, text);
    }
}

#[test]
fn urls_are_translated_in_both_directions_with_a_stub_store() {
    let store = RawBackend::start(|_, mut reader, mut writer| {
        while let Ok(Some((request, _))) = read_request(&mut reader) {
            let gate = format!("http://{}", request.field("host").unwrap());
            let xml = format!("<D:href>{gate}/orders/a</D:href><D:x>{gate}/</D:x>");
            let (one, two) = xml.split_at(12);
            let response = match &*request.target {
                "/orders/old" => {
                    format!("307 Moved\r\nLocation: {gate}/orders/new\r\nContent-Length: 0\r\n\r\n")
                }
                "/orders/length" => format!("207 Many\r\nContent-Length: {}\r\n\r\n{xml}", xml.len()),
                "/orders/chunks" => format!(
                    "207 Many\r\nTransfer-Encoding: chunked\r\n\r\nc\r\n{one}\r\n{:x}\r\n{two}\r\n0\r\n\r\n",
                    two.len()
                ),
                _ => {
                    let seen =
                        ["destination", "if", "fencing-token"].map(|name| request.field(name).unwrap_or("-"));
                    let seen = seen.join(" ").replace(&gate, "GATE");
                    format!(
                        "200 OK\r\nSet-Cookie: a=b; Domain=localhost; Path=/\r\nContent-Length: {}\r\n\r\n{seen}",
                        seen.len()
                    )
                }
            };
            writer
                .write_all(format!("HTTP/1.1 {response}").as_bytes())
                .unwrap();
        }
    });
    let gate = Setup::default().front(Front::Http1).start(store.port);
    let script = r#"c() { curl -sf -w '\n' "$@" | sed "s|$V|LOCAL|g"; }
        c -L -d x $V/orders/old
        c -X MOVE -H "Destination: $V/orders/b" -H "If: <$V/orders/a> (<urn:x>)" $V/orders/a
        c -H 'Connection: Fencing-Token' -d x --request-target $V/orders/a $V
        c -X PROPFIND $V/orders/length $V/orders/chunks
        c -i $V/orders/a | grep Cookie"#;
    let listing = format!("<D:href>LOCAL/orders/a</D:href><D:x>{}/</D:x>\n", url(&gate));
    let wanted = "- - 7\nGATE/orders/b <GATE/orders/a> (<urn:x>) 7\n- - 7\n";
    let wanted = format!("{wanted}{listing}{listing}Set-Cookie: a=b; Path=/\r\n");
    assert_eq!(run(&mut hold(7, &url(&gate), script)), (0, wanted));
}

#[test]
fn an_upgraded_connection_is_not_changed_with_a_stub_store() {
    let store = RawBackend::start(|_, mut reader, mut writer| {
        read_request(&mut reader).unwrap();
        writer
            .write_all(b"HTTP/1.1 101 Yes\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
            .unwrap();
        let _ended = std::io::copy(&mut reader, &mut writer);
    });
    let gate = Setup::default()
        .front(Front::Http1)
        .listener("upgrades: pass")
        .start(store.port);
    let held = Held::start(7, &url(&gate));
    let mut conn = Conn::open(held.port);
    conn.send(
        ask("GET", "/orders/a")
            .field("Connection", "Upgrade")
            .field("Upgrade", "echo")
            .bytes(),
    );
    assert!(conn.read_head().unwrap().starts_with("HTTP/1.1 101"));
    for bytes in [&b"no line end"[..], b"PUT / HTTP/1.1\r\n\r\n", OK] {
        assert_eq!(conn.send(bytes).read_exactly(bytes.len()).unwrap(), bytes);
    }
    drop(conn);
    assert_eq!(held.end(), (0, String::new()));
}

#[test]
fn a_signed_request_is_stopped_before_a_stub_proxy_that_routes_by_name() {
    let (stub, gate) = start_with(Setup::default().front(Front::Http1));
    let gate_port = gate.port;
    let front = RawBackend::start(move |_, mut reader, mut writer| {
        while let Ok(Some((request, body))) = read_request(&mut reader) {
            if !request.field("host").unwrap().starts_with("localhost:") {
                // Its default site takes everything.
                writer.write_all(OK).unwrap();
                continue;
            }
            let mut gate = Conn::open(gate_port);
            gate.send(request.lines.join("\r\n") + "\r\nConnection: close\r\n\r\n")
                .send(body);
            return writer.write_all(&gate.read_to_end().unwrap()).unwrap();
        }
    });
    let front = format!("http://localhost:{}", front.port);
    let signed = "curl -s --fail-with-body --aws-sigv4 aws:amz:us-east-1:s3 -u key:secret -d x";
    assert_ends(
        run(&mut hold(7, &front, &format!("{signed} $V/orders/1"))),
        22,
        "routes by name",
    );
    assert!(stub.tokens().is_empty());
    let ways_out = format!("{signed} -x $V {front}/orders/1 && curl -sf -d x $V/orders/2");
    assert_ends(run(&mut hold(7, &front, &ways_out)), 0, "");
    assert_eq!(stub.tokens(), [7, 7]);
}

#[test]
fn a_tcp_session_that_the_gate_resets_fails_the_job() {
    let store = RawBackend::start(|_, mut reader, mut writer| drop(std::io::copy(&mut reader, &mut writer)));
    let setup = Setup::rules(" [{ name: all, resource: { preface: true }, token: { preface: true } }]\n")
        .url("tcp://{host}:{port}");
    let gate = setup
        .listener("protocol: tcp")
        .front(Front::Http1)
        .start(store.port);
    let url = format!("tcp://127.0.0.1:{}/orders", gate.port);
    let echoes = |held: &Held| {
        let mut session = TcpStream::connect(("127.0.0.1", held.port)).unwrap();
        session.write_all(b"x").unwrap();
        session.read_exact(&mut [0]).ok().map(|()| session)
    };
    let (old, new, late) = (
        Held::start(33, &url),
        Held::start(34, &url),
        Held::start(33, &url),
    );
    let mut overtaken = echoes(&old).unwrap();
    assert!(echoes(&new).is_some() && echoes(&late).is_none());
    let _ended = overtaken.read(&mut [0]);
    assert_eq!(new.end(), (0, String::new()));
    for held in [old, late] {
        assert_ends(
            held.end(),
            76,
            "reset the connection of the session for orders at $V",
        );
    }
}

#[test]
fn a_reset_counts_unless_the_write_is_repeated_with_a_stub_gate() {
    let gate = RawBackend::start(|number, mut reader, mut writer| {
        read_request(&mut reader).unwrap();
        match number {
            0 | 1 => socket2::SockRef::from(&writer).set_linger(Some(std::time::Duration::ZERO)),
            _ => writer.write_all(OK),
        }
        .unwrap();
    });
    let url = format!("http://127.0.0.1:{}", gate.port);
    let once = "curl -s -d x $V/a; true";
    assert_ends(
        run(&mut hold(7, &url, once)),
        76,
        "reset the connection of POST /a",
    );
    assert_ends(
        run(&mut hold(7, &url, &format!("{once}; {once}"))),
        0,
        "broke a connection",
    );
}

#[test]
fn a_client_of_http_that_tries_tls_first_gets_no_warning() {
    let (_stub, gate) = start_with(Setup::default());
    let url = format!("http://127.0.0.1:{}", gate.port);
    let put = "-s -o /dev/null -d x";
    let in_one = format!("curl {put} https${{V#http}}/orders/1 --next {put} $V/orders/1");
    assert_eq!(run(&mut hold(34, &url, &in_one)), (0, String::new()));
    let in_two = in_one.replace("--next", "; curl");
    assert_ends(run(&mut hold(34, &url, &in_two)), 0, "a client begins with TLS");
}

#[test]
fn an_upload_that_pauses_learns_the_key_of_its_limit() {
    let (_stub, gate) = start_with(Setup::default().listener("limits: { idle_timeout: 1s }"));
    let script = "(echo a; sleep 2.5; echo b) | curl -sf -o /dev/null -T - $V/orders/1; true";
    let ended = run(&mut hold(33, &url(&gate), script));
    assert_ends(
        ended,
        0,
        "bad-request: the body stopped for longer than limits.idle_timeout",
    );
}
