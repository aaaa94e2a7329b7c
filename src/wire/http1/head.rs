//! Low-level helpers for the *head* of an HTTP/1 message, which is its start line and its header fields. They find the
//! end of a head, provide storage for its parsed fields, and locate each field's line in the raw bytes. Only line ends
//! are validated here.

use std::mem::MaybeUninit;

use httparse::Header;

/// Empty lines that may stand before a request line. Some old clients send one after a body.
const BLANK_LINES_MAX: usize = 4;

/// Fields that fit without an allocation.
const INLINE_FIELDS: usize = 64;

/// The most fields in one head, unless the caller sets another limit.
const FIELDS_MAX: usize = 1000;

/// Finds the end of the head at the start of `buf`: the index after its empty line. An earlier call has seen
/// the first `from` bytes.
///
/// Two things end a head early, so that the parser can refuse it at once instead of waiting for a timeout: an
/// empty line made of bare LFs, and a first byte that can't begin a head. A client that speaks TLS to a port
/// without TLS sends such a byte, and no line end.
#[must_use]
pub fn find_head_end(buf: &[u8], from: usize) -> Option<usize> {
    let blank = leading_blank_lines_len(buf);
    if buf.get(blank).is_some_and(|first| is_invalid_first_byte(*first)) {
        return Some(blank + 1);
    }
    let start = from.saturating_sub(2).max(blank);
    let rest = buf.get(start..)?;
    memchr::memchr_iter(b'\n', rest).find_map(|at| match rest[at + 1..] {
        [b'\n', ..] => Some(start + at + 2),
        [b'\r', b'\n', ..] => Some(start + at + 3),
        _ => None,
    })
}

/// Whether this byte is impossible as the first byte of a head. CR and LF are possible: they start a blank line.
fn is_invalid_first_byte(first: u8) -> bool {
    !first.is_ascii_graphic() && first != b'\r' && first != b'\n'
}

/// The length of the blank lines before a request line, as far as they are allowed.
#[inline]
pub(super) fn leading_blank_lines_len(buf: &[u8]) -> usize {
    let mut skip = 0;
    while skip < 2 * BLANK_LINES_MAX && buf[skip..].starts_with(b"\r\n") {
        skip += 2;
    }
    skip
}

/// Storage for the fields of one head: 64 inline, and more on the heap.
pub struct HeaderStorage<'b> {
    inline: [MaybeUninit<Header<'b>>; INLINE_FIELDS],
    heap: Vec<MaybeUninit<Header<'b>>>,
    limit: usize,
}

impl<'b> HeaderStorage<'b> {
    /// Room for up to 1,000 fields.
    #[must_use]
    pub fn new() -> Self {
        Self::with_limit(FIELDS_MAX)
    }

    /// Room for up to `limit` fields, at least 64 and at most 65,535.
    #[must_use]
    pub fn with_limit(limit: usize) -> Self {
        HeaderStorage {
            inline: [const { MaybeUninit::uninit() }; INLINE_FIELDS],
            heap: Vec::new(),
            limit: limit.clamp(INLINE_FIELDS, usize::from(u16::MAX)),
        }
    }

    /// Runs a parser with the inline storage, and again with storage on the heap if the head has more fields.
    pub(super) fn parse<'h>(
        &'h mut self,
        mut parser: impl FnMut(&'h mut [MaybeUninit<Header<'b>>]) -> httparse::Result<usize>,
    ) -> httparse::Result<usize> {
        match parser(&mut self.inline) {
            Err(httparse::Error::TooManyHeaders) => {
                self.heap.resize(self.limit, MaybeUninit::uninit());
                parser(&mut self.heap)
            }
            parsed => parsed,
        }
    }
}

impl Default for HeaderStorage<'_> {
    fn default() -> Self {
        Self::new()
    }
}

/// Where the line of `field` starts in `raw`, the head that the field was parsed from.
pub(super) fn line_start(raw: &[u8], field: &Header<'_>) -> usize {
    field.name.as_ptr().addr() - raw.as_ptr().addr()
}

/// Where the line of field `index` ends in `raw`, its CRLF included.
pub(super) fn line_end(raw: &[u8], fields: &[Header<'_>], index: usize) -> usize {
    fields
        .get(index + 1)
        .map_or(raw.len() - 2, |next| line_start(raw, next))
}

/// Whether each line of the head ends with CRLF, and the head with an empty line. It is enough to look for bare LFs,
/// because `httparse` has already refused any CR without an LF.
pub(super) fn ends_lines_with_crlf(raw: &[u8], fields: &[Header<'_>]) -> bool {
    raw.ends_with(b"\r\n\r\n")
        && fields
            .iter()
            .all(|field| raw[..line_start(raw, field)].ends_with(b"\r\n"))
}
