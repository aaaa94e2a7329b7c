//! The request heads that the parser must take, and those that it must refuse.

use super::super::BodyFraming;

/// A PUT with these lines between its Host and its end.
pub(super) fn put(lines: &str) -> String {
    format!("PUT /a HTTP/1.1\r\nHost: h\r\n{lines}\r\n")
}

/// Requests that are taken, with their target and framing.
pub(super) fn good() -> Vec<(String, &'static str, BodyFraming)> {
    let none = BodyFraming::None;
    let mut cases = vec![
        (put(""), "/a", none),
        (put("Content-Length: 0\r\n"), "/a", BodyFraming::Length(0)),
        (put("Content-Length: 5\r\n"), "/a", BodyFraming::Length(5)),
        (put("content-length:5\r\n"), "/a", BodyFraming::Length(5)),
        (put("Content-Length:  5\r\n"), "/a", BodyFraming::Length(5)),
        (put("Content-Length: \t5 \r\n"), "/a", BodyFraming::Length(5)),
        (
            put("Content-Length: 9223372036854775807\r\n"),
            "/a",
            BodyFraming::Length(i64::MAX as u64),
        ),
        (put("Transfer-Encoding: chunked\r\n"), "/a", BodyFraming::Chunked),
        (put("transfer-encoding: CHUNKED\r\n"), "/a", BodyFraming::Chunked),
        (
            put("Transfer-Encoding: chunked\r\nTrailer: x\r\n"),
            "/a",
            BodyFraming::Chunked,
        ),
        (put("Connection: close\r\n"), "/a", none),
        (
            put("Connection: keep-alive, X-Hop,, close ,\r\nX-Hop: 1\r\n"),
            "/a",
            none,
        ),
        (put("Connection: \r\n"), "/a", none),
        (put("Connection: X-Authorization\r\n"), "/a", none),
        (
            put("Expect: 100-continue\r\nContent-Length: 3\r\n"),
            "/a",
            BodyFraming::Length(3),
        ),
        (put("Expect: 100-Continue\r\n"), "/a", none),
        (put("Upgrade: h2c\r\nHTTP2-Settings: AA\r\n"), "/a", none),
        (put("Upgrade: websocket\r\n"), "/a", none),
        (put("X:\r\n"), "/a", none),
        (put("X: \r\n"), "/a", none),
        (put("X: a\tb\r\n"), "/a", none),
        (put("X: \u{e9}\r\n"), "/a", none),
        (put("x-amz-meta-user.xdg.origin.url: v\r\n"), "/a", none),
        (put("!#$%&'*+-.^_`|~9: v\r\n"), "/a", none),
        (put("TE: trailers\r\n"), "/a", none),
        (put(&format!("Cookie: {}\r\n", "c".repeat(60_000))), "/a", none),
        ("\r\nGET /b HTTP/1.1\r\nHost: h\r\n\r\n".into(), "/b", none),
        ("\r\n\r\nGET /b HTTP/1.1\r\nHost: h\r\n\r\n".into(), "/b", none),
        ("GET / HTTP/1.0\r\nHost: h\r\n\r\n".into(), "/", none),
        (
            "PUT / HTTP/1.0\r\nHost: h\r\nContent-Length: 2\r\n\r\n".into(),
            "/",
            BodyFraming::Length(2),
        ),
        (
            "GET / HTTP/1.0\r\nHost: h\r\nExpect: other\r\n\r\n".into(),
            "/",
            none,
        ),
        (
            "PROPFIND /d/ HTTP/1.1\r\nHost: h\r\nDepth: 1\r\n\r\n".into(),
            "/d/",
            none,
        ),
        ("get / HTTP/1.1\r\nHost: h\r\n\r\n".into(), "/", none),
        ("OPTIONS * HTTP/1.1\r\nHost: h\r\n\r\n".into(), "*", none),
        ("OPTIONS http://h HTTP/1.1\r\nHost: h\r\n\r\n".into(), "*", none),
        ("GET http://h HTTP/1.1\r\nHost: h\r\n\r\n".into(), "/", none),
        (
            "GET HTTP://H/x?y HTTP/1.1\r\nHost: h\r\n\r\n".into(),
            "/x?y",
            none,
        ),
        ("GET http://h:80/x HTTP/1.1\r\nHost: h\r\n\r\n".into(), "/x", none),
        ("GET http://h/x HTTP/1.1\r\nHost: h:80\r\n\r\n".into(), "/x", none),
        (
            "GET https://h/x HTTP/1.1\r\nHost: h:443\r\n\r\n".into(),
            "/x",
            none,
        ),
        (
            "GET http://h:9000/x HTTP/1.1\r\nHost: h:9000\r\n\r\n".into(),
            "/x",
            none,
        ),
        (
            "GET http://[::1]:9000/x HTTP/1.1\r\nHost: [::1]:9000\r\n\r\n".into(),
            "/x",
            none,
        ),
    ];
    for target in [
        "/a%2Fb",
        "/a//b",
        "/x/.",
        "/10%2B2",
        "/10+2",
        "/%61",
        "/100%25",
        "/a\\b",
        "/a?b=%2F&c|{}",
        "//h/x",
    ] {
        cases.push((format!("PUT {target} HTTP/1.1\r\nHost: h\r\n\r\n"), target, none));
    }
    for host in [
        "s3.test:9000",
        "H",
        "127.0.0.1:1",
        "[::1]",
        "[fe80::1]:65535",
        "a_b.c-d.",
        "xn--e.test",
    ] {
        cases.push((format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n"), "/", none));
    }
    cases
}

/// Requests that are refused, with the status.
pub(super) fn refused() -> Vec<(Vec<u8>, u16)> {
    let mut cases: Vec<(Vec<u8>, u16)> = Vec::new();
    for lines in [
        // Framing.
        "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
        "Transfer-Encoding: chunked\r\nContent-Length: 5\r\n",
        "Content-Length: 5\r\nContent-Length: 5\r\n",
        "Content-Length: 5\r\nContent-Length: 50\r\n",
        "Content-Length: 5\r\ncontent-length: 5\r\n",
        "Content-Length: 5, 5\r\n",
        "Content-Length: +5\r\n",
        "Content-Length: -5\r\n",
        "Content-Length: \r\n",
        "Content-Length:\r\n",
        "Content-Length: 0x5\r\n",
        "Content-Length: 5.0\r\n",
        "Content-Length: 5 5\r\n",
        "Content-Length: 05\r\n",
        "Content-Length: 00\r\n",
        "Content-Length: \"5\"\r\n",
        "Content-Length: 5;\r\n",
        "Content-Length: \u{665}\r\n",
        "Content-Length: 9223372036854775808\r\n",
        "Content-Length: 18446744073709551616\r\n",
        "Content-Length: 99999999999999999999\r\n",
        "Content-Length: 5\r\nContent_Length: 6\r\n",
        "Transfer_Encoding: chunked\r\n",
        "Content.Length: 5\r\n",
        "Transfer&Encoding: chunked\r\n",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n",
        "Transfer-Encoding: chunked, chunked\r\n",
        "Transfer-Encoding: identity, chunked\r\n",
        "Transfer-Encoding: chunked, identity\r\n",
        "Transfer-Encoding: gzip, chunked\r\n",
        "Transfer-Encoding: identity\r\n",
        "Transfer-Encoding: gzip\r\n",
        "Transfer-Encoding: xchunked\r\n",
        "Transfer-Encoding: \"chunked\"\r\n",
        "Transfer-Encoding: chunked;q=1\r\n",
        "Transfer-Encoding: chunked,\r\n",
        "Transfer-Encoding: chunked\t\r\n",
        "Transfer-Encoding: chunked \r\n",
        "Transfer-Encoding:\tchunked\r\n",
        "Transfer-Encoding:\r\n",
        "Transfer-Encoding: \u{b}chunked\r\n",
        "Transfer-Encoding: chunked\t\r\nContent-Length: 60\r\n",
        // Lines.
        "Content-Length : 5\r\n",
        "Transfer-Encoding : chunked\r\n",
        "Transfer-Encoding\t: chunked\r\n",
        "X : 1\r\n",
        "X: 1\r\n folded\r\n",
        "X: 1\r\n\tfolded\r\n",
        "X: 1\r\n \r\n",
        "X: 1\nY: 2\r\n",
        "X: 1\n",
        "X: 1\rY: 2\r\n",
        "X: 1\r\r\n",
        "\rX: 1\r\n",
        "X: a\0b\r\n",
        "X: a\u{1}b\r\n",
        "X: a\u{7f}b\r\n",
        "X\0: a\r\n",
        "X(: a\r\n",
        "X\u{e9}: a\r\n",
        ": a\r\n",
        "X\r\n",
        "X Y: a\r\n",
        // Host.
        "Host: h\r\n",
        "host: other\r\n",
        // Connection.
        "Connection: Host\r\n",
        "Connection: close, Authorization\r\n",
        "Connection: content-length\r\nContent-Length: 1\r\n",
        "Connection: Transfer-Encoding\r\n",
        "Connection: expect\r\n",
        "Connection: a b\r\n",
        "Connection: \"close\"\r\n",
        "Connection: X: Y\r\n",
    ] {
        cases.push((put(lines).into_bytes(), 400));
    }
    for line in [
        "PUT /a#b HTTP/1.1",
        "PUT # HTTP/1.1",
        "PUT * HTTP/1.1",
        "PUT a HTTP/1.1",
        "PUT ?a HTTP/1.1",
        "PUT ftp://h/a HTTP/1.1",
        "PUT http:/h/a HTTP/1.1",
        "PUT http://h?a HTTP/1.1",
        "PUT http://other/a HTTP/1.1",
        "PUT http://h:81/a HTTP/1.1",
        "PUT https://h:80/a HTTP/1.1",
        "PUT http://u@h/a HTTP/1.1",
        "PUT http:///a HTTP/1.1",
        "PUT http://h,h/a HTTP/1.1",
        "PUT /\u{e9} HTTP/1.1",
        "PUT /\u{1} HTTP/1.1",
        "PUT /\u{7f} HTTP/1.1",
        "PUT /a\tb HTTP/1.1",
        "PUT /a b HTTP/1.1",
        "PUT  /a HTTP/1.1",
        "PUT /a  HTTP/1.1",
        " PUT /a HTTP/1.1",
        "PUT /a HTTP/1.1 ",
        "PUT\t/a HTTP/1.1",
        "PUT /a",
        "PUT /a ",
        "PUT",
        "PUT /a http/1.1",
        "PUT /a HTTP/1",
        "PUT /a HTTP/11",
        "PUT /a HTTP/1.10",
        "PUT /a HTTP/x.1",
        "PUT /a HTTQ/1.1",
        "P(T /a HTTP/1.1",
        "P\u{e9}T /a HTTP/1.1",
        "\0PUT /a HTTP/1.1",
        "PUT /a HTTP/1.1\r",
    ] {
        cases.push((format!("{line}\r\nHost: h\r\n\r\n").into_bytes(), 400));
    }
    for host in [
        "", "a b", "u@h", "a,b", "a/b", "h:", "h:x", "h:65536", "h:80:80", "[::1", "[::1]x", "[x]", "::1",
        "%41", "a?b", "\u{e9}",
    ] {
        cases.push((
            format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n").into_bytes(),
            400,
        ));
    }
    cases.extend([
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), 400),
        (b"GET / HTTP/1.1\r\nX: y\r\n\r\n".to_vec(), 400),
        (b"GET http://h/ HTTP/1.1\r\n\r\n".to_vec(), 400),
        (
            b"PUT / HTTP/1.0\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec(),
            400,
        ),
        (b"GET / HTTP/1.1\nHost: h\n\n".to_vec(), 400),
        (b"GET / HTTP/1.1\nHost: h\r\n\r\n".to_vec(), 400),
        (b"GET / HTTP/1.1\r\nHost: h\r\n\n".to_vec(), 400),
        (b"GET / HTTP/1.1\r\nHost: h\n\r\n".to_vec(), 400),
        (b"\n\nGET / HTTP/1.1\r\nHost: h\r\n\r\n".to_vec(), 400),
        (b"\nGET / HTTP/1.1\r\nHost: h\r\n\r\n".to_vec(), 400),
        (
            b"\r\n\r\n\r\n\r\n\r\nGET / HTTP/1.1\r\nHost: h\r\n\r\n".to_vec(),
            400,
        ),
        (b"\r\n\r\n\r\n\r\n\r\n\r\n".to_vec(), 400),
        (b"GET / HTTP/1.1\r\n Host: h\r\n\r\n".to_vec(), 400),
        (
            b"GET / HTTP/1.1\r\nHost: h\r\nX: \xff\r\nY: \x02\r\n\r\n".to_vec(),
            400,
        ),
        (b"\x16\x03\x01\x02\0\x01\r\n\r\n".to_vec(), 400),
        (b"GET /\xff HTTP/1.1\r\nHost: h\r\n\r\n".to_vec(), 400),
        (b"PRI * HTTP/2.0\r\n\r\n".to_vec(), 505),
        (b"GET / HTTP/1.2\r\nHost: h\r\n\r\n".to_vec(), 505),
        (b"GET / HTTP/3.0\r\nHost: h\r\n\r\n".to_vec(), 505),
        (b"CONNECT h:80 HTTP/1.1\r\nHost: h:80\r\n\r\n".to_vec(), 501),
        (b"connect /a HTTP/1.1\r\nHost: h\r\n\r\n".to_vec(), 501),
        (b"TRACE / HTTP/1.1\r\nHost: h\r\n\r\n".to_vec(), 501),
        (put("Expect: 200-ok\r\n").into_bytes(), 417),
        (put("Expect: 100-continue, x\r\n").into_bytes(), 417),
        (put("Expect:\r\n").into_bytes(), 417),
        (put(&"X: y\r\n".repeat(1000)).into_bytes(), 431),
    ]);
    cases
}
