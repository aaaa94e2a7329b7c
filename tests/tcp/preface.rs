//! A preface that ends with CRLF, as telnet and Windows programs send it.

use std::io::Write;

use crate::harness::gate::sessions::{BY_PREFACE, Backend, Manners, assert_reads, assert_reset, open, tcp};

#[test]
fn a_preface_with_crlf_is_fenced_at_every_split_and_the_backend_gets_exactly_the_rest() {
    let backend = Backend::start(Manners {
        echoes: true,
        ..Manners::default()
    });
    let gate = tcp(BY_PREFACE).start(backend.port);
    let (preface, rest) = (&b"FENCE a 34\r\n"[..], &b"\r\npayload\r\n"[..]);
    let whole = [preface, rest].concat();
    for cut in 0..=whole.len() {
        let mut client = open(&gate, &whole[..cut]);
        client.write_all(&whole[cut..]).unwrap();
        assert_reads(&mut client, rest);
    }
    assert_reset(&mut open(&gate, b"FENCE a 33\r\nlate"));
    assert_reads(&mut open(&gate, b"FENCE a 34\nsame fence"), b"same fence");
}
