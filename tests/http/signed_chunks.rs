//! With the store's keys in the gate, an S3 upload loses its client's chunk signatures on the way.

use std::io::Write;
use std::sync::mpsc::channel;

use crate::harness::gate::{
    Ask, Conn, Front, OK, RawBackend, Setup, TIMEOUT, ask, close_noticed, fences, h2, pattern, put,
    read_request, start_with,
};
use crate::harness::secrets::Secrets;

const SIGNED: &str = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD";
const CRC32: &str = "x-amz-checksum-crc32";
/// The trailers as the AWS SDKs write them, and as minio-go does.
const TRAILERS: [&str; 2] = [
    "x-amz-checksum-crc32:NhCmhg==\r\nx-amz-trailer-signature:5e\r\n",
    "x-amz-checksum-crc32:NhCmhg==\n\r\nx-amz-trailer-signature:5e\r\n",
];

fn with_keys(secrets: &Secrets) -> Setup {
    let file = secrets.put("key", "gate");
    let keys = format!("credentials: {{ s3: {{ access_key_file: {file}, secret_key_file: {file} }} }}");
    Setup::default().front(Front::Http1).upstream(&keys)
}

fn signed(payload: &[u8], chunk: usize, trailers: &str) -> Vec<u8> {
    let line = |size: usize| format!("{size:x};chunk-signature={}\r\n", "ad".repeat(32)).into_bytes();
    let chunks = payload
        .chunks(chunk)
        .map(|piece| [&line(piece.len()), piece, b"\r\n"].concat());
    let end = [&line(0), trailers.as_bytes(), b"\r\n"].concat();
    chunks.chain([end]).collect::<Vec<_>>().concat()
}

/// An upload with the token 1, without its body.
fn upload(length: usize, has_checksum: bool) -> Ask {
    let request = ask("PUT", "/b/k")
        .token(1)
        .field("X-Amz-Decoded-Content-Length", length);
    match has_checksum {
        false => request.field("X-Amz-Content-Sha256", SIGNED),
        true => request
            .field("X-Amz-Content-Sha256", format!("{SIGNED}-TRAILER"))
            .field("X-Amz-Trailer", CRC32),
    }
}

/// The request in two parts, of which the second has `rest` bytes.
fn parts(request: &Ask, rest: usize) -> (Vec<u8>, Vec<u8>) {
    let mut bytes = request.bytes();
    let rest = bytes.split_off(bytes.len() - rest);
    (bytes, rest)
}

#[test]
fn the_store_gets_the_payload_or_unsigned_chunks_in_every_framing() {
    let secrets = Secrets::folder();
    let (backend, arrived) = RawBackend::answering(OK);
    let gate = with_keys(&secrets).start(backend.port);
    let (mut conn, http2) = (Conn::open(gate.port), h2::Client::open(gate.port));
    for (length, chunk) in [
        (0, 1),
        (1, 1),
        (300, 1),
        (65_536, 8192),
        (65_537, 65_536),
        (700_000, usize::MAX),
    ] {
        let payload = pattern(length);
        let chunks = payload.chunks(65_536);
        let mut unsigned: Vec<_> = chunks
            .map(|piece| [format!("{:x}\r\n", piece.len()).as_bytes(), piece, b"\r\n"].concat())
            .collect();
        unsigned.push(format!("0\r\n{CRC32}:NhCmhg==\r\n\r\n").into());
        for trailers in ["", TRAILERS[0], TRAILERS[1]] {
            let request = upload(length, !trailers.is_empty()).body(signed(&payload, chunk, trailers));
            let (hash, body, decoded) = match trailers {
                "" => ("UNSIGNED-PAYLOAD", payload.clone(), None),
                _ => (
                    "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
                    unsigned.concat(),
                    Some(length.to_string()),
                ),
            };
            for request in [request.clone(), request.chunked(50_001)] {
                conn.send(request.bytes()).reply().assert_ok();
                http2.send(request).assert_ok();
                for (head, got) in arrived.iter().take(2) {
                    assert!(got == body, "{length} bytes with {trailers:?}");
                    assert_eq!(head.field("x-amz-content-sha256"), Some(hash));
                    assert_eq!(head.field("x-amz-decoded-content-length"), decoded.as_deref());
                    assert_eq!(head.field("transfer-encoding"), None);
                }
            }
        }
    }
}

#[test]
fn the_object_keeps_its_own_content_encoding() {
    let secrets = Secrets::folder();
    let (backend, arrived) = RawBackend::answering(OK);
    let gate = with_keys(&secrets).start(backend.port);
    for (sent, trailers, expected) in [
        ("aws-chunked", "", None),
        ("aws-chunked,gzip", "", Some("gzip")),
        ("gzip", "", Some("gzip")),
        ("aws-chunked", TRAILERS[0], Some("aws-chunked")),
        ("gzip, AWS-Chunked", TRAILERS[0], Some("aws-chunked,gzip")),
    ] {
        let request = upload(5, !trailers.is_empty()).field("Content-Encoding", sent);
        gate.send(request.body(signed(b"hello", 5, trailers))).assert_ok();
        assert_eq!(arrived.recv().unwrap().0.field("content-encoding"), expected);
    }
}

#[test]
fn a_client_that_waits_gets_one_100_also_for_an_empty_object() {
    let secrets = Secrets::folder();
    let (stub, gate) = start_with(with_keys(&secrets));
    for payload in ["hello", ""] {
        let request = upload(payload.len(), false).field("Expect", "100-continue");
        let request = request.body(signed(payload.as_bytes(), 5, ""));
        let (head, body) = parts(&request, request.body.len());
        let mut conn = Conn::open(gate.port);
        assert!(conn.send(head).read_head().unwrap().starts_with("HTTP/1.1 100"));
        assert!(conn.send(body).reply().assert_ok().interim.is_empty());
        assert_eq!(stub.content("/b/k").unwrap(), payload);
    }
}

#[test]
fn a_wrong_end_never_makes_a_whole_request() {
    let secrets = Secrets::folder();
    let (stub, gate) = start_with(with_keys(&secrets));
    let (end, sum) = ("0;chunk-signature=ad\r\n", "x-amz-checksum-crc32:NhCmhg==\r\n");
    let wrong_ends = [
        (false, "\r\n".to_owned(), "must begin with"),
        (false, end.to_owned(), "ends before"),
        (false, format!("{end}\r\nGET"), "bytes follow"),
        (
            false,
            format!("1;chunk-signature=ad\r\nv\r\n{end}\r\n"),
            "longer than",
        ),
        (false, format!("{end}Fencing-Token:9\r\n\r\n"), "not announced"),
        (true, format!("{end}\r\n"), "first trailer"),
        (
            true,
            format!("{end}{sum}X-Amz-Security-Token:5e\r\n\r\n"),
            "must follow",
        ),
        (
            true,
            format!("{end}{}Authorization:a\r\n\r\n", TRAILERS[0]),
            "not announced",
        ),
        (true, format!("{end}{CRC32}:a\rb:cdef\r\n"), "base64"),
    ];
    for (has_checksum, end, said) in wrong_ends {
        for (length, start) in [(5, "5;chunk-signature=ad\r\nhello\r\n"), (0, "")] {
            let request = upload(length, has_checksum).field("Expect", "100-continue");
            let (first, rest) = parts(&request.body(format!("{start}{end}")), end.len());
            let heads = stub.look(|state| state.arrived.len());
            let mut conn = Conn::open(gate.port);
            // The 100 shows that the exchange with the store has begun.
            conn.send(first).read_head().unwrap();
            // It is the gate's own 100 if the store is slow.
            stub.wait(|state| state.arrived.len() == heads + usize::from(length > 0));
            let reply = conn.send(rest).reply();
            let problem = reply.assert_status(400, "bad-request").json();
            assert!(problem["detail"].as_str().unwrap().contains(said), "{problem}");
            stub.wait(|state| state.incomplete.len() == heads + usize::from(length > 0));
        }
    }
    assert!(stub.journal().is_empty());
}

#[test]
fn a_wrong_head_or_start_raises_nothing() {
    let secrets = Secrets::folder();
    let (stub, gate) = start_with(with_keys(&secrets));
    let with_hash = |hash: &str| put("/b/k", 1).field("x-amz-content-sha256", hash);
    let body = signed(b"hello", 5, "");
    for request in [
        with_hash(SIGNED).body(&*body),
        with_hash(SIGNED)
            .field("x-amz-decoded-content-length", "+5")
            .body(&*body),
        with_hash("STREAMING-UNSIGNED-PAYLOAD-TRAILER")
            .field("x-amz-trailer", format!("{CRC32},fencing-token")),
        upload(5, false)
            .field("x-amz-decoded-content-length", 5)
            .body(&*body),
        upload(5, false).field("x-amz-trailer", CRC32).body(&*body),
        upload(5, true)
            .field("x-amz-trailer", CRC32)
            .body(signed(b"hello", 5, TRAILERS[0])),
        upload(6, false).body(&*body),
        upload(4, false).body(&*body),
        upload(5, false).body("hello"),
        upload(0, false),
    ] {
        gate.send(request).assert_status(400, "bad-request");
    }
    assert!(fences(&gate).is_empty() && stub.look(|state| state.arrived.is_empty()));
}

#[test]
fn a_newer_holder_cuts_an_upload_that_lacks_only_its_end() {
    let secrets = Secrets::folder();
    for payload in ["hello", ""] {
        let (stub, gate) = start_with(with_keys(&secrets).settle_after("60s"));
        let request = upload(payload.len(), false).field("Expect", "100-continue");
        let (first, _) = parts(&request.body(signed(payload.as_bytes(), 5, "")), 1);
        let mut older = Conn::open(gate.port);
        older.send(first).read_head().unwrap();
        gate.send(put("/b/k", 2)).assert_ok();
        older.reply().assert_status(412, "stale-token");
        assert_eq!(stub.tokens(), [2]);
    }
}

#[test]
fn a_huge_chunk_is_streamed() {
    let secrets = Secrets::folder();
    let (sender, got) = channel();
    let backend = RawBackend::start(move |_, reader, _writer| {
        let mut start = std::io::Read::take(reader, 1 << 20);
        sender
            .send(std::io::copy(&mut start, &mut std::io::sink()).unwrap())
            .unwrap();
    });
    let gate = with_keys(&secrets).start(backend.port);
    let (head, _) = parts(&upload(1 << 40, true).chunked(1), "0\r\n\r\n".len());
    let mut conn = Conn::open(gate.port);
    conn.send(head)
        .send("fffffffffff\r\n10000000000;chunk-signature=ad\r\n");
    let _store_may_have_closed = conn.try_send(pattern(1 << 20));
    assert_eq!(got.recv_timeout(TIMEOUT), Ok(1 << 20));
}

#[test]
fn a_store_that_closes_idle_connections_gets_every_upload_once() {
    let secrets = Secrets::folder();
    let (sender, arrived) = channel();
    let backend = RawBackend::start(move |_, mut reader, mut writer| {
        if let Ok(Some((_, body))) = read_request(&mut reader) {
            writer.write_all(OK).unwrap();
            close_noticed(writer);
            sender.send(body).unwrap();
        }
    });
    let gate = with_keys(&secrets).start(backend.port);
    let mut conn = Conn::open(gate.port);
    for length in [5, 0, 100_000, 5] {
        let request = upload(length, false).body(signed(&pattern(length), 8192, ""));
        conn.send(request.bytes()).reply().assert_ok();
        assert!(arrived.recv_timeout(TIMEOUT).unwrap() == pattern(length));
    }
}
