//! Checks of a body, for requests and for responses: it reads the same in one piece and in several, a simple
//! second reader finds the same payload, and the body that is written again ends at the right place.

use fencegate::internals::wire::http1::{
    BodyFraming, BodyFramingError, BodyPiece, BodyReader, trailer_fields, write_chunk, write_last_chunk,
};

use super::{Draw, plain, shown};

const TRAILER_BYTES_MAX: usize = 512;

/// The result of reading a body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Body {
    pub payload: Vec<u8>,
    pub trailers: Vec<u8>,
    pub consumed: usize,
    pub end: End,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum End {
    Whole,
    More,
    Bad(BodyFramingError),
}

/// Reads the body at the start of `bytes`, and checks it.
pub fn check(framing: BodyFraming, bytes: &[u8], draw: &mut Draw) -> Body {
    let whole = read(framing, bytes, &mut |left| left);
    let pieces = read(framing, bytes, &mut |left| 1 + draw.below(left.min(40)));
    assert_eq!(
        whole,
        pieces,
        "{framing:?} reads differently in pieces: {}",
        shown(bytes)
    );
    match framing {
        BodyFraming::None => assert_eq!((whole.consumed, &whole.end), (0, &End::Whole)),
        BodyFraming::Length(length) => check_length(&whole, length, bytes),
        BodyFraming::Chunked => check_chunks(&whole, bytes, draw),
        BodyFraming::UntilClose => {
            assert_eq!((&*whole.payload, &whole.end), (bytes, &End::More));
        }
    }
    whole
}

fn check_length(body: &Body, length: u64, bytes: &[u8]) {
    let there = usize::try_from(length).map_or(bytes.len(), |length| length.min(bytes.len()));
    assert_eq!((body.consumed, &*body.payload), (there, &bytes[..there]));
    assert_eq!(body.end == End::Whole, there as u64 == length);
}

fn check_chunks(body: &Body, bytes: &[u8], draw: &mut Draw) {
    if body.end != End::Whole {
        return;
    }
    let from_plain = plain::chunks(bytes).unwrap_or_else(|| {
        panic!(
            "the codec accepts chunks that the simple reader refuses: {}",
            shown(bytes)
        )
    });
    assert_eq!(
        (&from_plain.payload, &from_plain.trailers, from_plain.consumed),
        (&body.payload, &body.trailers, body.consumed),
        "the codec and the simple reader disagree about {}",
        shown(bytes)
    );
    check_trailers(&body.trailers);
    let mut again = vec![];
    let mut rest = &*body.payload;
    while !rest.is_empty() {
        let (piece, tail) = rest.split_at(1 + draw.below(rest.len()));
        write_chunk(&mut again, piece);
        rest = tail;
    }
    write_last_chunk(&mut again, &body.trailers);
    let length = again.len();
    again.extend_from_slice(b"GET / HTTP/1.1\r\n\r\n");
    let back = read(BodyFraming::Chunked, &again, &mut |left| left);
    assert_eq!(
        back.consumed,
        length,
        "the next message starts at another place: {}",
        shown(&again)
    );
    assert_eq!((&back.payload, &back.trailers), (&body.payload, &body.trailers));
    assert_eq!(back.end, End::Whole);
}

/// The accepted trailers are valid fields to any reader. None of them has a name that matters for framing,
/// routing or authorization.
fn check_trailers(section: &[u8]) {
    let mut written = b"first\r\n".to_vec();
    written.extend_from_slice(section);
    written.extend_from_slice(b"\r\n");
    let from_plain = plain::head(&written)
        .unwrap_or_else(|| panic!("the simple reader can't read the trailers {}", shown(section)));
    let from_codec: Vec<(String, Vec<u8>)> = trailer_fields(section)
        .map(|(name, value)| (name.to_ascii_lowercase(), value.to_vec()))
        .collect();
    for ((name, value), (own, own_value)) in from_plain.fields.iter().zip(&from_codec) {
        assert_eq!(
            (name, plain::without_spaces(value)),
            (own, plain::without_spaces(own_value))
        );
        let variable = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        for never in [
            "content_length",
            "transfer_encoding",
            "host",
            "connection",
            "authorization",
            "expect",
            "x_http_method_override",
            "x_original_url",
        ] {
            assert_ne!(variable, never, "this field is allowed only in the head");
        }
    }
    assert_eq!(from_plain.fields.len(), from_codec.len(), "{}", shown(section));
}

/// Gives `bytes` to the reader in pieces, and collects the payload. `piece` gets the number of bytes that are
/// left, and returns the length of the next piece.
fn read(framing: BodyFraming, bytes: &[u8], piece: &mut dyn FnMut(usize) -> usize) -> Body {
    let mut reader = BodyReader::new(framing, TRAILER_BYTES_MAX);
    let (mut payload, mut start, mut fed) = (vec![], 0, 0);
    loop {
        let buf = &bytes[start..fed];
        let (end, trailers, consumed) = match reader.next(buf) {
            Ok(BodyPiece::Data { skip, len }) => {
                assert!(len > 0 && skip + len <= buf.len());
                payload.extend_from_slice(&buf[skip..skip + len]);
                start += skip + len;
                continue;
            }
            Ok(BodyPiece::NeedMore { skip }) if fed < bytes.len() => {
                start += skip;
                fed += piece(bytes.len() - fed);
                continue;
            }
            Ok(BodyPiece::NeedMore { skip }) => (End::More, vec![], start + skip),
            Ok(BodyPiece::End { consumed, trailers }) => {
                assert!(reader.is_done() && reader.finish().is_ok());
                assert!(trailers.end <= consumed && consumed <= buf.len());
                (End::Whole, buf[trailers].to_vec(), start + consumed)
            }
            // How much was consumed before the error depends on the pieces, so it is not compared.
            Err(error) => (End::Bad(error), vec![], 0),
        };
        return Body {
            payload,
            trailers,
            consumed,
            end,
        };
    }
}
