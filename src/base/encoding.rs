//! Decodes text files as editors and shells write them: UTF-8, UTF-16 or UTF-32, with or without a byte order mark.
//! Invalid bytes are an error, and are never replaced.

/// How the characters of a file are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TextEncoding {
    /// The bytes of one code unit: 1, 2 or 4.
    pub(crate) unit_bytes: usize,
    is_big_endian: bool,
}

impl TextEncoding {
    /// Detects the encoding from the first four bytes of a file. Without a byte order mark, the zero bytes around
    /// the first ASCII character show the encoding, as in YAML.
    pub(crate) fn of(start: &[u8]) -> TextEncoding {
        let (unit_bytes, is_big_endian) = match start {
            [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, 1..=0x7f, ..] => (4, true),
            [0xff, 0xfe, 0, 0, ..] | [1..=0x7f, 0, 0, 0, ..] => (4, false),
            [0xfe, 0xff, ..] | [0, 1..=0x7f, 0, _, ..] => (2, true),
            [0xff, 0xfe, ..] | [1..=0x7f, 0, _, 0, ..] => (2, false),
            _ => (1, false),
        };
        TextEncoding {
            unit_bytes,
            is_big_endian,
        }
    }

    /// The encoding's name for messages, such as `UTF-16`.
    pub(crate) fn name(self) -> String {
        format!("UTF-{}", 8 * self.unit_bytes)
    }

    /// The value of one code unit.
    pub(crate) fn unit(self, bytes: &[u8]) -> u32 {
        let add = |sum: u32, byte: &u8| sum << 8 | u32::from(*byte);
        match self.is_big_endian {
            true => bytes.iter().fold(0, add),
            false => bytes.iter().rev().fold(0, add),
        }
    }

    /// Decodes the text and removes its byte order mark. The error has the text before the first invalid byte.
    pub(crate) fn decode(self, bytes: &[u8]) -> Result<String, String> {
        let units = bytes.chunks_exact(self.unit_bytes).map(|unit| self.unit(unit));
        let mut text: String = match self.unit_bytes {
            1 => bytes
                .utf8_chunks()
                .next()
                .map_or("", |chunk| chunk.valid())
                .into(),
            2 => char::decode_utf16(units.filter_map(|unit| u16::try_from(unit).ok()))
                .map_while(Result::ok)
                .collect(),
            _ => units.map_while(char::from_u32).collect(),
        };
        let read_bytes = match self.unit_bytes {
            1 => text.len(),
            2 => 2 * text.encode_utf16().count(),
            _ => 4 * text.chars().count(),
        };
        text.drain(..text.len() - text.trim_start_matches('\u{feff}').len());
        if read_bytes == bytes.len() {
            Ok(text)
        } else {
            Err(text)
        }
    }
}

/// Decodes a whole file. Returns `None` if it has invalid bytes.
pub(crate) fn text_of(bytes: &[u8]) -> Option<String> {
    TextEncoding::of(bytes).decode(bytes).ok()
}
