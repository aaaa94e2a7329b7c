//! The streams of an HTTP/2 connection share its memory: none of them starves, and none takes too much.

use std::io::Write;

use crate::harness::gate::frames::{
    ACK, DATA, END_HEADERS, END_STREAM, Frame, Frames, HEADERS, Outcome, SETTINGS, WINDOW_UPDATE, block,
    frame, head,
};
use crate::harness::gate::h2::Client;
use crate::harness::gate::{OK, RawBackend, Setup, ask, put, read_request, start_with};

/// Reads up to the wanted frame, and acknowledges the settings that come before it.
fn read_until(frames: &mut Frames, mut is_wanted: impl FnMut(&Frame) -> bool) {
    loop {
        let next = frames.read().unwrap().unwrap();
        if is_wanted(&next) {
            return;
        }
        if next.kind == SETTINGS && next.flags & ACK == 0 {
            frames.send(frame(SETTINGS, ACK, 0, &[]));
        }
    }
}

#[test]
fn an_upload_gets_a_new_window_when_more_streams_make_its_own_smaller() {
    // With the length, the client has sent all bytes. It may still wait for a window to end the stream.
    for length in [None, Some(("content-length", "16000"))] {
        let (stub, gate) = start_with(Setup::default());
        let mut frames = Frames::open(gate.port);
        let mut upload = head("PUT", "/a/k");
        upload.extend(length);
        frames.headers(1, &upload, false).data(1, &[0; 16_000], false);
        stub.wait(|state| !state.arrived.is_empty());
        let download = [head("GET", "/a/k"), vec![("x-stub-hold", "all")]].concat();
        for stream in [3, 5, 7, 9] {
            frames.headers(stream, &download, true);
        }
        read_until(&mut frames, |next| next.kind == WINDOW_UPDATE && next.stream == 1);
        let outcome = frames.data(1, b"", true).outcome(1);
        assert!(matches!(outcome, Outcome::Answered(200, _)), "{outcome:?}");
        assert_eq!(stub.content("/a/k").unwrap().len(), 16_000);
        stub.release("all");
    }
}

#[test]
fn only_a_few_large_heads_are_in_flight_at_once() {
    let (stub, gate) = start_with(Setup::default());
    let client = Client::open(gate.port);
    let large = || ask("GET", "/a/k").field("x-large", "a".repeat(58_000));
    let held = [(); 10].map(|()| client.start(&large().field("x-stub-hold", "all")));
    stub.wait(|state| state.arrived.len() == held.len());
    client.send(large()).assert_status(503, "overloaded");
    assert_eq!(client.send(ask("GET", "/a/k")).reason(), "");
    stub.release("all");
    for exchange in held {
        assert_eq!(exchange.reply().reason(), "");
    }
    assert_eq!(client.send(large()).reason(), "");
}

#[test]
fn only_the_first_of_many_interim_answers_are_passed_on() {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        while let Ok(Some(_)) = read_request(&mut reader) {
            let hints = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n".repeat(2000);
            writer.write_all(&[&hints, OK].concat()).unwrap();
        }
    });
    let gate = Setup::default().start(backend.port);
    let mut heads = 0;
    read_until(
        Frames::open(gate.port).headers(1, &head("GET", "/a/k"), true),
        |next| {
            heads += usize::from(next.kind == HEADERS);
            next.stream == 1 && next.flags & END_STREAM != 0
        },
    );
    assert!((2..200).contains(&heads), "{heads}");
}

#[test]
fn a_client_that_ignores_the_small_windows_gets_no_more_room() {
    let (stub, gate) = start_with(Setup::default());
    let _older = put("/a/k", 0).field("x-stub-hold", "never").spawn(gate.port);
    stub.wait_for_head(0);
    let mut frames = Frames::open(gate.port);
    // Each upload waits for the older write. A refused request behind it shows that the gate has read it.
    let taken = (1..400).step_by(4).take_while(|stream| {
        let upload = frame(HEADERS, END_HEADERS, *stream, &block(&head("PUT", "/a/k")));
        let refused = frame(
            HEADERS,
            END_HEADERS | END_STREAM,
            stream + 2,
            &block(&head("PUT", "/")),
        );
        let _closed_by_now =
            frames.try_send([upload, frame(DATA, 0, *stream, &[0; 16_000]).repeat(3), refused].concat());
        std::iter::from_fn(|| frames.read().unwrap()).any(|next| next.stream == stream + 2)
    });
    let taken = taken.count();
    assert!((5..50).contains(&taken), "{taken}");
}
