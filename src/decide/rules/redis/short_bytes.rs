//! Fast searches in short Redis keys, which test eight bytes at once in a `u64`. The library functions are made for
//! long texts, and process a short one byte by byte (`cargo bench --bench peers -- redis-p16`).

const ONES: u64 = u64::from_ne_bytes([1; 8]);
const HIGH_BITS: u64 = ONES << 7;

/// Where the first colon stands, or else the length.
#[inline]
pub(super) fn colon_or_end(bytes: &[u8]) -> usize {
    let first_in = |eight: u64| {
        let others = eight ^ (ONES * u64::from(b':'));
        // The lowest bit that is set belongs to the first byte that is zero.
        (others.wrapping_sub(ONES) & !others & HIGH_BITS).trailing_zeros() as usize / 8
    };
    match both_ends(bytes) {
        Some((front, _)) if first_in(front) < 8 => first_in(front),
        Some((_, back)) => bytes.len() - 8 + first_in(back),
        None => memchr::memchr(b':', bytes).unwrap_or(bytes.len()),
    }
}

#[inline]
pub(super) fn begins_with(bytes: &[u8], text: &[u8]) -> bool {
    bytes.get(..text.len()).is_some_and(|own| match text.len() {
        4..=8 => own.first_chunk::<4>() == text.first_chunk() && own.last_chunk::<4>() == text.last_chunk(),
        _ => own.first() == text.first() && own == text,
    })
}

#[inline]
pub(super) fn is_ascii(bytes: &[u8]) -> bool {
    both_ends(bytes).map_or_else(
        || bytes.is_ascii(),
        |(front, back)| (front | back) & HIGH_BITS == 0,
    )
}

/// The first and the last eight bytes of a text of 8 to 16 bytes. The two may overlap.
#[inline]
fn both_ends(bytes: &[u8]) -> Option<(u64, u64)> {
    let front = *bytes.first_chunk()?;
    let back = *bytes.last_chunk()?;
    (bytes.len() <= 16).then(|| (u64::from_le_bytes(front), u64::from_le_bytes(back)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_byte_counts_in_each_place() {
        for (len, filler) in (0..20).flat_map(|len| [(len, b';'), (len, b':'), (len, 0xba)]) {
            for (at, byte) in (0..len).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
                let mut bytes = vec![filler; len];
                bytes[at] = byte;
                let colon = bytes.iter().position(|byte| *byte == b':');
                assert_eq!(super::colon_or_end(&bytes), colon.unwrap_or(len), "{bytes:?}");
                assert_eq!(super::is_ascii(&bytes), bytes.is_ascii(), "{bytes:?}");
                for text in [len - 1, len, len + 1].map(|len| vec![filler; len]) {
                    assert_eq!(
                        super::begins_with(&bytes, &text),
                        bytes.starts_with(&text),
                        "{bytes:?}"
                    );
                }
            }
        }
    }
}
