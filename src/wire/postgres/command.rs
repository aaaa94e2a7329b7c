//! Decodes the messages of a PostgreSQL client as far as needed to see what they run: the SQL text, the statement's
//! name and the bound values. It is for code that only watches a session, and changes nothing in it.

use super::HEADER;
use super::messages::parameters;
use super::statements::take_name;

pub(crate) enum FrontendMessage<'m> {
    /// The SQL text. It ends with a zero byte if it is complete.
    Query(&'m [u8]),
    Parse {
        name: &'m [u8],
        text: &'m [u8],
    },
    /// `values` are those that have arrived so far. A null is `None`.
    Bind {
        name: &'m [u8],
        values: Vec<Option<&'m [u8]>>,
        /// The bytes after the name, for [`BoundValues::begin`].
        body: &'m [u8],
    },
    FunctionCall,
    CopyData(&'m [u8]),
    CopyDone,
    Sync,
    Terminate,
    Other,
}

/// Finds where the parameter values of a Bind end, when the message arrives in pieces. Each value is a 4-byte length
/// followed by that many bytes.
#[derive(Default)]
pub(crate) struct BoundValues {
    /// The number of values whose length has not been read yet.
    count: u16,
    /// The bytes of the next value's length field that have arrived so far.
    length: Vec<u8>,
    /// How many bytes of the present value are still to come.
    left: usize,
}

impl BoundValues {
    /// Consumes the format codes and the number of values from `body`, which then starts at the first value.
    pub(crate) fn begin(body: &mut &[u8]) -> Option<BoundValues> {
        let take_count = |body: &mut &[u8]| Some(u16::from_be_bytes(*body.split_off(..2)?.first_chunk()?));
        let formats = take_count(body)?;
        body.split_off(..2 * usize::from(formats))?;
        Some(BoundValues {
            count: take_count(body)?,
            ..BoundValues::default()
        })
    }

    /// Consumes the next piece of the message. Returns the prefix of `piece` that consists of values and their length
    /// fields. That is the whole piece, unless the last value ends in it.
    pub(crate) fn take_values<'p>(&mut self, piece: &'p [u8]) -> &'p [u8] {
        let mut at = 0;
        loop {
            let len = self.left.min(piece.len() - at);
            self.left -= len;
            at += len;
            if at == piece.len() || self.count == 0 {
                return &piece[..at];
            }
            self.length.push(piece[at]);
            at += 1;
            if let Ok(length) = self.length[..].try_into() {
                // A null has the length -1.
                self.left = usize::try_from(i32::from_be_bytes(length)).unwrap_or(0);
                self.count -= 1;
                self.length.clear();
            }
        }
    }
}

impl FrontendMessage<'_> {
    /// `start` has at least the header of a message.
    pub(crate) fn read(start: &[u8]) -> FrontendMessage<'_> {
        let mut body = &start[HEADER..];
        match start[0] {
            b'Q' => FrontendMessage::Query(body),
            b'P' => match take_name(&mut body) {
                Some(name) => FrontendMessage::Parse { name, text: body },
                None => FrontendMessage::Other,
            },
            b'B' => match take_name(&mut body).and_then(|_portal| take_name(&mut body)) {
                Some(name) => {
                    let values = parameters(body).into_iter().map(|(_, value)| value).collect();
                    FrontendMessage::Bind { name, values, body }
                }
                None => FrontendMessage::Other,
            },
            b'F' => FrontendMessage::FunctionCall,
            b'd' => FrontendMessage::CopyData(body),
            b'c' => FrontendMessage::CopyDone,
            b'S' => FrontendMessage::Sync,
            b'X' => FrontendMessage::Terminate,
            _ => FrontendMessage::Other,
        }
    }
}
