//! What a message of a client runs, for a reader that only watches.

use super::HEADER;
use super::messages::parameters;
use super::statements::take_name;

pub(crate) enum Command<'m> {
    /// A text ends with a zero byte, if it is whole.
    Query(&'m [u8]),
    Parse {
        name: &'m [u8],
        text: &'m [u8],
    },
    /// With the values that have come. A null is `None`.
    Bind {
        name: &'m [u8],
        values: Vec<Option<&'m [u8]>>,
    },
    FunctionCall,
    Sync,
    Terminate,
    Other,
}

impl Command<'_> {
    /// `start` has at least the header of a message.
    pub(crate) fn read(start: &[u8]) -> Command<'_> {
        let mut body = &start[HEADER..];
        match start[0] {
            b'Q' => Command::Query(body),
            b'P' => match take_name(&mut body) {
                Some(name) => Command::Parse { name, text: body },
                None => Command::Other,
            },
            b'B' => match take_name(&mut body).and_then(|_portal| take_name(&mut body)) {
                Some(name) => {
                    let values = parameters(body).into_iter().map(|(_, value)| value).collect();
                    Command::Bind { name, values }
                }
                None => Command::Other,
            },
            b'F' => Command::FunctionCall,
            b'S' => Command::Sync,
            b'X' => Command::Terminate,
            _ => Command::Other,
        }
    }
}
