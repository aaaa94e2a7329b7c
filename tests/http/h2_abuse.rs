//! HTTP/2 clients that attack the gate: floods of frames that are cheap for the client and expensive for the
//! gate. The gate must survive, use little memory, and still serve other clients.

use std::time::{Duration, Instant};

use crate::harness::gate::frames::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, ENHANCE_YOUR_CALM, Frames, HEADERS, Outcome, PING,
    RST_STREAM, SETTINGS, WINDOW_UPDATE, block, frame, head,
};
use crate::harness::gate::h2::Client;
use crate::harness::gate::{self, Gate, Setup, Stub, put};

/// The most memory, in KiB, that the gate may use in addition during an attack.
const GROWTH_MAX: u64 = 64 << 10;

fn start() -> (Stub, Gate) {
    let stub = Stub::start();
    let gate = Setup::default().settle_after("60s").start(stub.port);
    put("/orders/1", 1).send(gate.port).assert_ok();
    (stub, gate)
}

/// Runs an attack. Asserts that the gate uses little memory and still serves others.
#[track_caller]
fn assert_survives<T>(gate: &Gate, attack: impl FnOnce() -> T) -> T {
    let before = gate.memory_kib("VmHWM");
    let result = attack();
    Client::open(gate.port).send(put("/users/1", 1)).assert_ok();
    put("/users/1", 1).send(gate.port).assert_ok();
    let grown = gate.growth_kib("VmHWM", before);
    assert!(grown < GROWTH_MAX, "the gate grew by {grown} KiB");
    result
}

/// Sends `count` pieces, or until the gate accepts no more. Returns how many were sent.
fn flood(client: &mut Frames, count: usize, piece: impl Fn(usize) -> Vec<u8>) -> usize {
    client
        .stream
        .set_write_timeout(Some(Duration::from_secs(3)))
        .unwrap();
    (0..count)
        .take_while(|at| client.try_send(piece(*at)).is_ok())
        .count()
}

#[test]
fn a_rapid_reset_ends_its_connection() {
    let (stub, gate) = start();
    let pair = |at: usize| {
        let stream = u32::try_from(2 * at + 1).unwrap();
        let mut out = frame(
            HEADERS,
            END_HEADERS | END_STREAM,
            stream,
            &block(&head("DELETE", "/orders/1")),
        );
        out.extend(frame(RST_STREAM, 0, stream, &8u32.to_be_bytes()));
        out
    };
    assert_survives(&gate, || {
        let mut client = Frames::open(gate.port);
        flood(&mut client, 20_000, pair);
        assert_eq!(client.farewell().unwrap_or(ENHANCE_YOUR_CALM), ENHANCE_YOUR_CALM);
    });
    let reached = stub.look(|state| state.arrived.len());
    assert!(reached < 1000, "{reached} requests of 20000 reached the backend");
}

#[test]
fn a_reset_of_streams_that_wait_ends_its_connection_or_is_bounded() {
    let (stub, gate) = start();
    let old = put("/orders/1", 8).field("x-stub-hold", "old").spawn(gate.port);
    stub.wait_for_head(8);
    assert_survives(&gate, || {
        let mut client = Frames::open(gate.port);
        let sent = flood(&mut client, 20_000, |at| {
            let stream = u32::try_from(2 * at + 1).unwrap();
            let mut out = frame(HEADERS, END_HEADERS, stream, &block(&head("PUT", "/orders/1")));
            out.extend(frame(DATA, 0, stream, &[b'x'; 100]));
            out.extend(frame(RST_STREAM, 0, stream, &8u32.to_be_bytes()));
            out
        });
        let goaway_code = if sent < 20_000 { client.farewell() } else { None };
        assert!(
            matches!(goaway_code, None | Some(ENHANCE_YOUR_CALM)),
            "{goaway_code:?}"
        );
    });
    stub.release("old");
    old.join().unwrap().unwrap().assert_ok();
    gate.send(put("/orders/1", 10)).assert_ok();
    assert!(!stub.tokens().contains(&9));
}

#[test]
fn more_streams_than_are_allowed_are_refused_one_by_one() {
    let (stub, gate) = start();
    let old = put("/orders/1", 8).field("x-stub-hold", "old").spawn(gate.port);
    stub.wait_for_head(8);
    assert_survives(&gate, || {
        let mut client = Frames::open(gate.port);
        for at in 0..500 {
            client.headers(2 * at + 1, &head("PUT", "/orders/1"), true);
        }
        match client.outcome(999) {
            Outcome::Reset(code, None) => assert_eq!(code, 7, "REFUSED_STREAM"),
            other => assert!(matches!(other, Outcome::Closed(_)), "{other:?}"),
        }
    });
    stub.release("old");
    old.join().unwrap().unwrap().assert_ok();
}

#[test]
fn a_flood_of_continuations_ends_its_connection() {
    let (_stub, gate) = start();
    assert_survives(&gate, || {
        for payload in [
            Vec::new(),
            block(&[("x-a", "1")]),
            block(&[("x-a", "v".repeat(16_000))]),
        ] {
            let mut client = Frames::open(gate.port);
            client.send(frame(HEADERS, END_STREAM, 1, &block(&head("PUT", "/orders/1"))));
            let sent = flood(&mut client, 100_000, |_| frame(CONTINUATION, 0, 1, &payload));
            assert!(sent < 100_000, "{} bytes each", payload.len());
            client.farewell();
        }
    });
}

#[test]
fn floods_of_frames_that_ask_for_a_response_are_bounded() {
    let (_stub, gate) = start();
    for (kind, payload) in [
        (PING, vec![7; 8]),
        (SETTINGS, vec![0, 4, 0, 1, 0, 0]),
        (SETTINGS, Vec::new()),
    ] {
        assert_survives(&gate, || {
            // The client never reads the responses.
            let mut client = Frames::open(gate.port);
            flood(&mut client, 1_000, |_| frame(kind, 0, 0, &payload).repeat(500));
        });
    }
}

#[test]
fn a_flood_of_empty_data_ends_its_connection() {
    let (_stub, gate) = start();
    assert_survives(&gate, || {
        let mut client = Frames::open(gate.port);
        client.headers(1, &head("PUT", "/orders/1"), false);
        let sent = flood(&mut client, 1_000, |_| frame(DATA, 0, 1, &[]).repeat(500));
        assert!(sent < 1_000);
        assert_eq!(client.farewell().unwrap_or(ENHANCE_YOUR_CALM), ENHANCE_YOUR_CALM);
    });
}

#[test]
fn uploads_that_wait_hold_little_however_small_their_pieces_are() {
    let (stub, gate) = start();
    let old = put("/orders/1", 8).field("x-stub-hold", "old").spawn(gate.port);
    stub.wait_for_head(8);
    let fields = [head("PUT", "/orders/1"), vec![("content-length", "100000")]].concat();
    for fields in [head("PUT", "/orders/1"), fields] {
        assert_survives(&gate, || {
            let mut client = Frames::open(gate.port);
            for at in 0..100 {
                client.headers(2 * at + 1, &fields, false);
            }
            flood(&mut client, 60, |_| {
                (0..100)
                    .flat_map(|at| frame(DATA, 0, 2 * at + 1, b"x").repeat(500))
                    .collect()
            });
        });
    }
    stub.release("old");
    old.join().unwrap().unwrap().assert_ok();
}

#[test]
fn a_flood_of_small_windows_is_bounded_and_its_response_comes() {
    let (_stub, gate) = start();
    put("/orders/1", 9)
        .body(vec![b'x'; 100_000])
        .send(gate.port)
        .assert_ok();
    assert_survives(&gate, || {
        let mut client = Frames::connect(gate.port);
        client.send(gate::frames::PREFACE);
        // The window has one byte, and each later frame adds one.
        client.send(frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1]));
        client.headers(1, &head("GET", "/orders/1"), true);
        flood(&mut client, 200, |_| {
            frame(WINDOW_UPDATE, 0, 1, &1u32.to_be_bytes()).repeat(100)
        });
        let since = Instant::now();
        let mut came = 0;
        while came < 20_001 {
            let frame = client.read().unwrap().expect("the connection must stay open");
            if frame.kind == DATA {
                came += frame.payload.len();
            }
        }
        assert!(since.elapsed() < Duration::from_secs(20));
        assert_eq!(came, 20_001, "the gate must not send more than the window allows");
    });
}

#[test]
fn a_client_that_never_reads_holds_little() {
    let (_stub, gate) = start();
    put("/orders/1", 9)
        .body(vec![b'x'; 10 << 20])
        .send(gate.port)
        .assert_ok();
    assert_survives(&gate, || {
        let mut client = Frames::connect(gate.port);
        client.send(gate::frames::PREFACE);
        // The largest possible windows.
        client.send(frame(SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]));
        client.send(frame(WINDOW_UPDATE, 0, 0, &0x7fff_0000_u32.to_be_bytes()));
        for at in 0..100 {
            client.headers(2 * at + 1, &head("GET", "/orders/1"), true);
        }
        // Meanwhile, other clients are served.
        for _ in 0..100 {
            put("/users/1", 1).send(gate.port).assert_ok();
        }
        assert!(client.read().unwrap().is_some());
    });
}

#[test]
fn a_client_that_never_opens_its_window_is_dropped_in_time() {
    let stub = Stub::start();
    let gate = Setup::default()
        .listener("limits: { idle_timeout: 2s }")
        .start(stub.port);
    put("/orders/1", 9)
        .body(vec![b'x'; 1 << 20])
        .send(gate.port)
        .assert_ok();
    let mut client = Frames::connect(gate.port);
    client.send(gate::frames::PREFACE);
    client.send(frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]));
    client.headers(1, &head("GET", "/orders/1"), true);
    let outcome = client.outcome(1);
    assert!(
        matches!(outcome, Outcome::Reset(_, Some(200)) | Outcome::Closed(_)),
        "{outcome:?}"
    );
}

#[test]
fn heads_far_over_the_limit_are_refused_within_bounds() {
    let (stub, gate) = start();
    assert_survives(&gate, || {
        for size in [200_000, 1_000_000, 10_000_000] {
            let mut client = Frames::open(gate.port);
            let mut rest =
                block(&[head("PUT", "/orders/1").as_slice(), &[("x-a", &"v".repeat(size))]].concat());
            let tail = rest.split_off(16_000);
            client.send(frame(HEADERS, END_STREAM, 1, &rest));
            let pieces: Vec<&[u8]> = tail.chunks(16_000).collect();
            for (at, piece) in pieces.iter().enumerate() {
                let flags = if at + 1 == pieces.len() { END_HEADERS } else { 0 };
                let _closed_by_now = client.try_send(frame(CONTINUATION, flags, 1, piece));
            }
            match client.outcome(1) {
                Outcome::Answered(431, _) | Outcome::Reset(_, None) | Outcome::Closed(_) => {}
                other => panic!("{size}: {other:?}"),
            }
        }
    });
    assert_eq!(stub.tokens().len(), 3);
}

#[test]
fn a_table_that_is_told_to_shrink_and_grow_is_no_matter() {
    let (_stub, gate) = start();
    assert_survives(&gate, || {
        let mut client = Frames::open(gate.port);
        for at in 0..200 {
            // Two updates of the table's size at the start of the block, then an entry that fills the table.
            let mut fields = vec![0x20, 0x3f, 0xe1, 0x1f];
            fields.extend(block(&head("PUT", "/top")));
            fields.extend([0x40, 3, b'x', b'-', b'a', 127, 0x81, 0x1e]);
            fields.extend([b'v'; 127 + 0x81 - 0x80 + (0x1e << 7)]);
            client.send(frame(HEADERS, END_HEADERS | END_STREAM, 2 * at + 1, &fields));
            match client.outcome(2 * at + 1) {
                Outcome::Answered(403, _) => {}
                other => panic!("{other:?}"),
            }
        }
        // A size above the allowed maximum ends the connection.
        let mut client = Frames::open(gate.port);
        client.send(frame(
            HEADERS,
            END_HEADERS | END_STREAM,
            1,
            &[0x3f, 0xe2, 0x1f, 0x82],
        ));
        client.farewell();
    });
}

#[test]
fn frames_out_of_place_end_the_connection_and_reach_nobody() {
    let (stub, gate) = start();
    let good = block(&head("DELETE", "/orders/1"));
    let rows: &[(&str, Vec<u8>)] = &[
        ("data on no stream", frame(DATA, 0, 0, b"x")),
        ("data on an idle stream", frame(DATA, 0, 5, b"x")),
        (
            "a head on stream 0",
            frame(HEADERS, END_HEADERS | END_STREAM, 0, &good),
        ),
        (
            "a head on an even stream",
            frame(HEADERS, END_HEADERS | END_STREAM, 2, &good),
        ),
        (
            "a continuation of nothing",
            frame(CONTINUATION, END_HEADERS, 1, &good),
        ),
        (
            "a head interrupted by a ping",
            [
                frame(HEADERS, END_STREAM, 1, &good[..9]),
                frame(PING, 0, 0, &[0; 8]),
            ]
            .concat(),
        ),
        (
            "a head interrupted by another stream",
            [
                frame(HEADERS, END_STREAM, 1, &good[..9]),
                frame(CONTINUATION, END_HEADERS, 3, &good[9..]),
            ]
            .concat(),
        ),
        ("a push", frame(5, END_HEADERS, 1, &good)),
        ("a settings frame of 5 bytes", frame(SETTINGS, 0, 0, &[0; 5])),
        ("a settings frame on a stream", frame(SETTINGS, 0, 1, &[])),
        (
            "a window above 2^31-1",
            frame(SETTINGS, 0, 0, &[0, 4, 0x80, 0, 0, 0]),
        ),
        ("a window update of nothing", frame(WINDOW_UPDATE, 0, 0, &[0; 4])),
        ("a ping of 7 bytes", frame(PING, 0, 0, &[0; 7])),
        ("a reset of no stream", frame(RST_STREAM, 0, 0, &[0; 4])),
        ("padding longer than the frame", frame(DATA, 8, 1, &[200, 1])),
        (
            "a frame larger than allowed",
            frame(HEADERS, END_HEADERS | END_STREAM, 1, &[0; 20_000]),
        ),
        (
            "an index of nothing",
            frame(HEADERS, END_HEADERS | END_STREAM, 1, &[0x80]),
        ),
        (
            "an index beyond the tables",
            frame(HEADERS, END_HEADERS | END_STREAM, 1, &[0xff, 0x80, 0x10]),
        ),
        (
            "an integer without end",
            frame(HEADERS, END_HEADERS | END_STREAM, 1, &[0xff; 40]),
        ),
        (
            "a string longer than its block",
            frame(HEADERS, END_HEADERS | END_STREAM, 1, &[0x10, 5, b'a']),
        ),
    ];
    for (name, bytes) in rows {
        let mut client = Frames::open(gate.port);
        client.send(bytes);
        // The connection has ended, so this valid request must have no effect.
        let _closed_by_now = client.try_send(frame(HEADERS, END_HEADERS | END_STREAM, 9, &good));
        let outcome = client.outcome(9);
        assert!(matches!(outcome, Outcome::Closed(_)), "{name}: {outcome:?}");
    }
    // A new stream must have a higher number than all streams before it.
    let mut client = Frames::open(gate.port);
    client.headers(5, &head("PUT", "/top"), true);
    assert!(matches!(client.outcome(5), Outcome::Answered(403, _)));
    client.headers(3, &head("PUT", "/top"), true);
    client.farewell();
    assert!(stub.look(|state| state.arrived.iter().all(|request| request.token != Some(9))));
    gate.send(put("/orders/1", 1)).assert_ok();
}

#[test]
fn streams_that_were_reset_while_they_waited_keep_no_place_from_others() {
    let stub = Stub::start();
    let gate = Setup::default()
        .settle_after("60s")
        .listener("limits: { max_waiting: 20 }")
        .start(stub.port);
    let held = put("/orders/1", 1).field("x-stub-hold", "old").spawn(gate.port);
    stub.wait_for_head(1);
    let client = Client::open(gate.port);
    for round in 0..4 {
        let waiting: Vec<_> = (0..10)
            .map(|at| client.start(&put("/orders/1", 10 + 10 * round + at)))
            .collect();
        gate.wait_until_stale("/orders/1", 19 + 10 * round - 1);
        waiting.into_iter().for_each(gate::h2::Exchange::reset);
    }
    // If the reset streams still counted, this request would be refused as overloaded.
    put("/users/1", 1).send(gate.port).assert_ok();
    stub.release("old");
    held.join().unwrap().unwrap();
}

#[test]
fn a_head_that_does_not_end_has_header_timeout_and_no_more() {
    let stub = Stub::start();
    let gate = Setup::default()
        .listener("limits: { header_timeout: 2s, idle_timeout: 10m }")
        .start(stub.port);
    let whole = frame(HEADERS, END_STREAM, 1, &block(&head("DELETE", "/orders/1")));
    for part in [whole.len(), whole.len() / 2, 5] {
        let mut client = Frames::open(gate.port);
        client.send(&whole[..part]);
        // This must happen long before `idle_timeout`. Otherwise, the test would not end.
        while let Ok(Some(_)) = client.read() {}
    }
    assert!(stub.look(|state| state.arrived.is_empty()));
}
