//! The body of an S3 upload with signed chunks. An input is a line `LENGTH` or `LENGTH TRAILER`, and the body.
//! The result must not depend on how the bytes are split, and the payload's end must wait for the body's end.
//! A second, simple reading checks the payload, and the reader of HTTP's chunks checks the new chunks.

use fencegate::internals::wire::MalformedError;
use fencegate::internals::wire::aws_chunked::{AwsChunkedRewriter, TrailerChecksum};
use fencegate::internals::wire::http1::{BodyFraming, BodyPiece, BodyReader, trailer_fields};

use super::{Draw, shown};

pub fn check(data: &[u8]) {
    let mut draw = Draw::of(data);
    if let Some((line, body)) = line(data, b"\n") {
        let mut words = line.split(|byte| *byte == b' ');
        let length = words
            .next()
            .and_then(|word| str::from_utf8(word).ok()?.parse::<u32>().ok());
        let checksum = words.next().and_then(TrailerChecksum::named);
        let _may_be_malformed = check_body(body, length.unwrap_or(0).into(), checksum, &mut draw);
    }
    if draw.one_in(32) {
        check_written(data, &mut draw);
    }
}

/// Returns the payload.
fn check_body(
    body: &[u8],
    length: u64,
    checksum: Option<TrailerChecksum>,
    draw: &mut Draw,
) -> Result<Vec<u8>, MalformedError> {
    let whole = rewrite(body, length, checksum, || usize::MAX);
    for piece_max in [1 + body.len() / 1000, 1 + body.len() / 3] {
        let split = rewrite(body, length, checksum, || 1 + draw.below(piece_max));
        assert!(split == whole, "{}", shown(body));
    }
    let (new, early, result) = whole;
    assert!(length == 0 || (unframed(&new[..early], checksum).len() as u64) < length);
    result?;
    assert_eq!(
        new.len() as u64,
        AwsChunkedRewriter::new(length, checksum).new_length()
    );
    let payload = unframed(&new, checksum);
    assert_eq!(payload.len() as u64, length);
    assert!(Some(&payload) == simply_read(body).as_ref(), "{}", shown(body));
    Ok(payload)
}

/// Returns the new body, how much of it was written before the end, and the result.
fn rewrite(
    mut body: &[u8],
    length: u64,
    checksum: Option<TrailerChecksum>,
    mut piece_len: impl FnMut() -> usize,
) -> (Vec<u8>, usize, Result<(), MalformedError>) {
    let (mut rewriter, mut new, mut result) = (AwsChunkedRewriter::new(length, checksum), Vec::new(), Ok(()));
    while !body.is_empty() && result.is_ok() {
        let piece = body.split_off(..piece_len().min(body.len())).unwrap();
        result = rewriter.feed(piece, &mut new);
    }
    let early = new.len();
    let result = result.and_then(|()| rewriter.finish(&mut new));
    (new, early, result)
}

/// The payload in a new body, or in its start. The checksum must be the only trailer.
fn unframed(mut new: &[u8], checksum: Option<TrailerChecksum>) -> Vec<u8> {
    let Some(checksum) = checksum else {
        return new.to_vec();
    };
    let (mut reader, mut payload) = (BodyReader::new(BodyFraming::Chunked, 256), Vec::new());
    loop {
        match reader.next(new).unwrap() {
            BodyPiece::Data { skip, len } => {
                payload.extend_from_slice(&new.split_off(..skip + len).unwrap()[skip..])
            }
            BodyPiece::NeedMore { .. } => return payload,
            BodyPiece::End { consumed, trailers } => {
                let names: Vec<_> = trailer_fields(&new[trailers]).map(|(name, _)| name).collect();
                assert_eq!((consumed, names), (new.len(), vec![checksum.name()]));
                return payload;
            }
        }
    }
}

fn simply_read(mut body: &[u8]) -> Option<Vec<u8>> {
    let mut payload = Vec::new();
    loop {
        let (first, rest) = line(body, b"\r\n")?;
        let size = usize::from_str_radix(str::from_utf8(first).ok()?.split(';').next()?, 16).ok()?;
        if size == 0 {
            return body.ends_with(b"\r\n\r\n").then_some(payload);
        }
        payload.extend_from_slice(rest.get(..size)?);
        body = rest[size..].strip_prefix(b"\r\n")?;
    }
}

fn line<'a>(bytes: &'a [u8], end: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let at = bytes.windows(end.len()).position(|window| window == end)?;
    Some((&bytes[..at], &bytes[at + end.len()..]))
}

/// Any payload comes back from well-formed chunks, also one that ends near the end of a new chunk.
fn check_written(data: &[u8], draw: &mut Draw) {
    let length = (draw.below(3) * 65_536 + draw.below(35)).saturating_sub(17);
    let payload = &[data, b"\r\n"].concat().repeat(length / (data.len() + 2) + 1)[..length];
    let checksum = TrailerChecksum::named(b"x-amz-checksum-crc32").filter(|_| !draw.one_in(4));
    let mut body = Vec::new();
    for chunk in payload.chunks(1 + draw.below(length + 1)) {
        body.extend(
            [
                format!("{:X};chunk-signature=5e\r\n", chunk.len()).as_bytes(),
                chunk,
                b"\r\n",
            ]
            .concat(),
        );
    }
    body.extend(b"0;chunk-signature=5e\r\n");
    if checksum.is_some() {
        body.extend(b"x-amz-checksum-crc32:NhCmhg==\r\nx-amz-trailer-signature:5e\r\n");
    }
    body.extend(b"\r\n");
    assert!(check_body(&body, length as u64, checksum, draw).as_deref() == Ok(payload));
}
