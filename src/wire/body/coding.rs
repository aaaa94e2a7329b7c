//! Decompresses a request's body (`Content-Encoding: gzip` or `deflate`), so that rules can find ids in it. The size
//! of the result is bounded, because a small body can expand enormously.

use std::io::Read;

use flate2::bufread::{GzDecoder, ZlibDecoder};
use httparse::Header;

use super::headers;
use super::unreadable::UnreadableBodyError;

/// Returns `None` if the body isn't compressed.
pub(super) fn inflate(
    bytes: &[u8],
    fields: &[Header<'_>],
    bytes_max: usize,
) -> Result<Option<Vec<u8>>, UnreadableBodyError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let coding = headers::single_value(fields, "Content-Encoding")?;
    let is = |name: &str| coding.eq_ignore_ascii_case(name.as_bytes());
    let mut rest = bytes;
    let inflated = if is("") || is("identity") {
        return Ok(None);
    } else if is("gzip") || is("x-gzip") {
        read_bounded(GzDecoder::new(&mut rest), bytes_max)?
    } else if is("deflate") {
        read_bounded(ZlibDecoder::new(&mut rest), bytes_max)?
    } else {
        return Err(UnreadableBodyError::about(
            "the gate reads gzip and deflate, but not the Content-Encoding",
            coding,
        ));
    };
    // This also refuses a second gzip stream after the first, which only some stores read.
    if !rest.is_empty() {
        let end = bytes.len() - rest.len();
        return Err(UnreadableBodyError::new(format_args!(
            "the body goes on after its compressed data, at byte {end}"
        )));
    }
    Ok(Some(inflated))
}

fn read_bounded(decoder: impl Read, bytes_max: usize) -> Result<Vec<u8>, UnreadableBodyError> {
    let mut inflated = Vec::new();
    let result = decoder
        .take((bytes_max as u64).saturating_add(1))
        .read_to_end(&mut inflated);
    if inflated.len() > bytes_max {
        return Err(UnreadableBodyError::too_large(format_args!(
            "the body has more than {bytes_max} bytes after decompression"
        )));
    }
    match result {
        Ok(_) => Ok(inflated),
        Err(error) => Err(UnreadableBodyError::new(format_args!(
            "the body can't be decompressed: {error}"
        ))),
    }
}
