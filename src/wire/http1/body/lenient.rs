//! Tolerates malformed chunks and trailers in the response of an old server. This code gets only the bytes that the
//! strict parser has refused, and accepts the defects that both HAProxy and nginx pass on. Requests are always
//! parsed strictly.

use std::borrow::Cow;

use super::{BodyFramingError, BodyPiece, BodyReader, BodyReaderState, TRAILERS_MAX, check_trailers};
use crate::wire::http1::BodyFraming;
use crate::wire::http1::loose_lines::{is_folded, lines, split_at_colon, without_blanks, write_field};

/// Whether a reader accepts defects whose meaning is unambiguous.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Leniency {
    Forbidden,
    Allowed,
    /// The body has had such a defect.
    Used,
}

impl BodyReader {
    /// A reader for the body of a store's response. Send its trailers through [`BodyReader::repaired_trailers`].
    pub(crate) fn lenient(framing: BodyFraming, trailer_bytes_max: usize) -> BodyReader {
        BodyReader {
            leniency: Leniency::Allowed,
            ..BodyReader::new(framing, trailer_bytes_max)
        }
    }

    /// Whether the strict reader would have refused this body.
    #[inline]
    pub(crate) fn had_defect(&self) -> bool {
        self.leniency == Leniency::Used
    }

    /// The trailers of [`BodyPiece::End`] in the form that is sent to the client: repaired, if the body had a defect.
    #[inline]
    pub(crate) fn repaired_trailers<'t>(&self, trailers: &'t [u8]) -> Cow<'t, [u8]> {
        match self.had_defect() {
            true => Cow::Owned(repair_trailers(trailers)),
            false => Cow::Borrowed(trailers),
        }
    }

    /// The state after a byte between payloads, for which the strict reader has given `error`.
    #[cold]
    pub(super) fn tolerate_framing_byte(
        &mut self,
        byte: u8,
        error: BodyFramingError,
    ) -> Result<BodyReaderState, BodyFramingError> {
        self.allow(error)?;
        match (self.state, byte) {
            (BodyReaderState::Size { digits: 0, .. }, _) => Err(error),
            (
                BodyReaderState::Size { size, .. }
                | BodyReaderState::Blanks { size }
                | BodyReaderState::Extension { size, .. },
                b'\n',
            ) => Ok(BodyReaderState::after_size_line(size)),
            (BodyReaderState::Size { size, .. } | BodyReaderState::Blanks { size }, b' ' | b'\t') => {
                Ok(BodyReaderState::Blanks { size })
            }
            (BodyReaderState::Blanks { size }, b'\r') => Ok(BodyReaderState::SizeLf { size }),
            (BodyReaderState::Size { size, .. } | BodyReaderState::Blanks { size }, b';')
            | (BodyReaderState::Extension { size, .. }, _) => {
                // Extensions are dropped as they come, so a long one takes no memory.
                self.extension_bytes = 0;
                Ok(BodyReaderState::Extension { size, bytes: 0 })
            }
            // Zeros before a size don't count as its digits.
            (BodyReaderState::Size { size, .. }, _) => {
                self.state = BodyReaderState::Size { digits: 1, size };
                self.framing_byte(byte)
            }
            (BodyReaderState::PayloadCr, b'\n') => Ok(BodyReaderState::Size { digits: 0, size: 0 }),
            _ => Err(error),
        }
    }

    /// Ends the body with a trailer section that starts at `at`, and for which the strict reader has given `error`.
    #[cold]
    pub(super) fn tolerate_trailers(
        &mut self,
        section: &[u8],
        at: usize,
        error: BodyFramingError,
    ) -> Result<BodyPiece, BodyFramingError> {
        self.allow(error)?;
        if !can_repair_trailers(section) {
            return Err(BodyFramingError::Trailer("a line that is no field"));
        }
        self.state = BodyReaderState::Done;
        let end = at + section.len();
        Ok(BodyPiece::End {
            consumed: end,
            trailers: at..end,
        })
    }

    /// Records that a defect is tolerated. A strict reader fails with `error` instead.
    fn allow(&mut self, error: BodyFramingError) -> Result<(), BodyFramingError> {
        if self.leniency == Leniency::Forbidden {
            return Err(error);
        }
        self.leniency = Leniency::Used;
        Ok(())
    }
}

/// Whether this is a whole trailer section, in which each line is a field or continues one.
fn can_repair_trailers(section: &[u8]) -> bool {
    let is_field = |line: &[u8]| line.is_empty() || is_folded(line) || line.contains(&b':');
    section.ends_with(b"\n") && lines(section).all(is_field)
}

/// The trailer lines in standard form. Fields that the strict reader would still refuse are left out.
#[cold]
fn repair_trailers(section: &[u8]) -> Vec<u8> {
    let fields = unfolded(section);
    let repaired = fields.iter().filter_map(|field| {
        let (name, value) = split_at_colon(field)?;
        let mut line = Vec::new();
        write_field(&mut line, without_blanks(name), without_blanks(value));
        check_trailers(&[&line[..], b"\r\n"].concat()).ok()?;
        Some(line)
    });
    repaired.take(TRAILERS_MAX).flatten().collect()
}

/// The lines of a section, where each folded line is joined to the line before it.
fn unfolded(section: &[u8]) -> Vec<Vec<u8>> {
    let mut fields: Vec<Vec<u8>> = Vec::new();
    for line in lines(section) {
        match fields.last_mut() {
            Some(field) if is_folded(line) => field.extend_from_slice(line),
            _ => fields.push(line.to_vec()),
        }
    }
    fields
}
