//! Finds a `#` in the `:path` of a compressed HTTP/2 header block (HPACK, RFC 7541), without decompressing the block.
//! The gate refuses such a request, but the h2 crate would drop the fragment without reporting it.
//!
//! A block can refer to a path that an earlier block has put into the dynamic table. So this module remembers for each
//! entry of that table whether it is a path, and whether it has a `#`. Entries are numbered from the newest one. Their
//! eviction needs no tracking, because no block can refer to an evicted entry.

/// The dynamic table, with one bit for each entry. The lowest bit is the newest entry. 128 bits are enough:
/// the table has 4096 bytes, and each entry counts as 32 bytes or more.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HpackPathTable {
    /// The entries whose name is `:path`.
    paths: u128,
    /// The entries that are a `:path` with a `#`.
    fragments: u128,
}

/// The number of the first entry of the dynamic table.
const FIRST_DYNAMIC_INDEX: usize = 62;
/// The entries of the static table that are paths.
const STATIC_PATH_INDEXES: [usize; 2] = [4, 5];
const PATH: &[u8] = b":path";
/// `PATH` in the Huffman code.
const PATH_CODED: &[u8] = &[0xb9, 0x58, 0xd3, 0x3f];

impl HpackPathTable {
    /// Reads a whole header block. Returns true if its path has a `#`. Reading ends at a malformed field.
    pub(crate) fn scan_for_fragment(&mut self, mut block: &[u8]) -> bool {
        let mut found = false;
        while let Some(has_fragment) = self.field(&mut block) {
            found |= has_fragment;
        }
        found
    }

    fn field(&mut self, block: &mut &[u8]) -> Option<bool> {
        let first = *block.first()?;
        if first & 0x80 != 0 {
            let index = integer(block, 7)?;
            return Some(bit(self.fragments, index));
        }
        if first & 0xe0 == 0x20 {
            // A new size of the table.
            return integer(block, 5).map(|_| false);
        }
        let is_added = first & 0x40 != 0;
        let is_path = match integer(block, if is_added { 6 } else { 4 })? {
            0 => matches!(string(block)?, (false, PATH) | (true, PATH_CODED)),
            index => STATIC_PATH_INDEXES.contains(&index) || bit(self.paths, index),
        };
        let value = string(block)?;
        let has_fragment = is_path
            && match value {
                (false, plain) => plain.contains(&b'#'),
                (true, coded) => has_coded_hash(coded),
            };
        if is_added {
            self.paths = self.paths << 1 | u128::from(is_path);
            self.fragments = self.fragments << 1 | u128::from(has_fragment);
        }
        Some(has_fragment)
    }
}

fn bit(bits: u128, index: usize) -> bool {
    let at = index
        .checked_sub(FIRST_DYNAMIC_INDEX)
        .and_then(|at| u32::try_from(at).ok());
    at.and_then(|at| bits.checked_shr(at))
        .is_some_and(|bits| bits & 1 == 1)
}

/// Reads an integer that begins in the lower `bits` of a byte (RFC 7541, 5.1).
fn integer(block: &mut &[u8], bits: u32) -> Option<usize> {
    let (first, mut rest) = block.split_first()?;
    let mask = (1usize << bits) - 1;
    let mut value = usize::from(*first) & mask;
    let mut shift = 0;
    while value >= mask || shift > 0 {
        let (next, after) = rest.split_first()?;
        rest = after;
        value += usize::from(next & 0x7f) << shift;
        shift += 7;
        match (next & 0x80, shift) {
            (0, _) => break,
            (_, 28..) => return None,
            (_, _) => {}
        }
    }
    *block = rest;
    Some(value)
}

/// Reads a string. The first value tells whether it is in the Huffman code.
fn string<'a>(block: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
    let is_coded = block.first()? & 0x80 != 0;
    let len = integer(block, 7)?;
    let (string, rest) = block.split_at_checked(len)?;
    *block = rest;
    Some((is_coded, string))
}

/// Whether a string in the Huffman code has a `#` (RFC 7541, appendix B).
fn has_coded_hash(coded: &[u8]) -> bool {
    // The code of `#` begins with nine one-bits. Most paths have no such run, which is quick to check.
    let has_run = |pair: &[u8]| pair[0].trailing_ones() + pair[1].leading_ones() >= 9;
    if !coded.windows(2).any(has_run) {
        return false;
    }
    let mut coded = coded.iter();
    // The next `count` bits. They begin at the highest bit.
    let mut bits = 0u64;
    let mut count = 0;
    loop {
        while count <= 56
            && let Some(byte) = coded.next()
        {
            bits |= u64::from(*byte) << (56 - count);
            count += 8;
        }
        let next = bits >> 32;
        let Some((len, _)) = CODES.iter().find(|(len, end)| next < *end << (32 - len)) else {
            return false;
        };
        if *len > count {
            // Only padding is left.
            return false;
        }
        if *len == HASH.0 && next >> (32 - len) == HASH.1 {
            return true;
        }
        bits <<= len;
        count -= len;
    }
}

/// The length and the bits of the code of `#`.
const HASH: (u32, u64) = (12, 0xffa);
/// For each code length in bits: the last code of that length, plus one. The Huffman code is canonical, so longer codes
/// have higher values. The first entry that is greater than the next bits therefore gives the length of the next code.
const CODES: [(u32, u64); 21] = [
    (5, 0xa),
    (6, 0x2e),
    (7, 0x7c),
    (8, 0xfe),
    (10, 0x3fd),
    (11, 0x7fd),
    (12, 0xffc),
    (13, 0x1ffe),
    (14, 0x3ffe),
    (15, 0x7fff),
    (19, 0x7_fff3),
    (20, 0xf_ffee),
    (21, 0x1f_ffe9),
    (22, 0x3f_ffec),
    (23, 0x7f_fff5),
    (24, 0xff_fff6),
    (25, 0x1ff_fff0),
    (26, 0x3ff_ffef),
    (27, 0x7ff_fff1),
    (28, 0xfff_ffff),
    (30, 0x4000_0000),
];

#[cfg(test)]
mod tests {
    use super::{HpackPathTable, has_coded_hash, integer};

    #[test]
    fn a_hash_is_found_between_other_codes() {
        // "/#"
        assert!(has_coded_hash(&[0x63, 0xfe, 0xbf]));
        // "www.example.com", "/sample/path", "no-cache": the examples of RFC 7541.
        for coded in [
            &[
                0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff,
            ][..],
            &[0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf],
            &[],
        ] {
            assert!(!has_coded_hash(coded));
        }
        // "9," has ten ones in a row, but no hash.
        assert!(!has_coded_hash(&[0b0111_1111, 0b1110_1011]));
    }

    #[test]
    fn a_hash_is_found_at_each_bit() {
        // The code of "0" is five zeros.
        for zeros in (0..8).map(|digits| 5 * digits) {
            let bits = (0xffaf_ffff_ffff_ffff_u64 >> zeros).to_be_bytes();
            assert!(has_coded_hash(&bits[..(zeros + 12usize).div_ceil(8)]), "{zeros}");
        }
    }

    #[test]
    fn integers_of_several_bytes_are_read_whole() {
        for (bytes, bits, value) in [
            (&[0x0a][..], 5, 10),
            (&[0x1f, 0x9a, 0x0a], 5, 1337),
            (&[0x2a], 8, 42),
        ] {
            let mut rest = bytes;
            assert_eq!(integer(&mut rest, bits), Some(value));
            assert!(rest.is_empty());
        }
        assert_eq!(integer(&mut [0xff; 20].as_slice(), 7), None);
    }

    #[test]
    fn a_path_in_the_dynamic_table_is_found_again() {
        let mut table = HpackPathTable::default();
        // `:path: /#` is added to the table, and another field after it.
        assert!(table.scan_for_fragment(b"\x44\x02/#"));
        assert!(!table.scan_for_fragment(b"\x40\x01a\x02/#"));
        assert!(!table.scan_for_fragment(&[0x80 | 62]));
        assert!(table.scan_for_fragment(&[0x80 | 63]));
        // The name comes from the table, and the value is new.
        assert!(!table.scan_for_fragment(b"\x0f\x30\x02/a"));
        assert!(table.scan_for_fragment(b"\x0f\x30\x02/#"));
    }
}
