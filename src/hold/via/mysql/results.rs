//! Finds the end of the answer to a statement, and whether a transaction is open then.

use crate::wire::mysql::{ERR, HEADER, OK, PAYLOAD_MAX};

/// Where the next packet stands in the answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    Start,
    /// Without `CLIENT_DEPRECATE_EOF`, an EOF ends the columns. With it, this lasts until the result's end.
    Columns,
    Rows,
}

#[derive(Clone, Copy)]
pub(super) enum Ending {
    Success { is_in_transaction: bool },
    Error,
}

impl Position {
    /// Takes the start of a message whose payload has `len` bytes. `Some` if it ends the answer.
    pub(super) fn advance(&mut self, start: &[u8], len: usize) -> Option<Ending> {
        let status = match (*self, &start[HEADER..]) {
            // MariaDB's report of progress, and the request for a local file.
            (_, [ERR, 0xFF, 0xFF, ..]) | (Position::Start, [0xFB, ..]) => return None,
            (_, [ERR, ..]) => return Some(Ending::Error),
            (Position::Start, [OK, rest @ ..]) => status_of_ok(rest)?,
            (Position::Start, _) => {
                *self = Position::Columns;
                return None;
            }
            (Position::Columns, [EOF, _, _, status, _]) if status & HAS_CURSOR == 0 => {
                *self = Position::Rows;
                return None;
            }
            (_, [EOF, _, _, status, _]) => *status,
            (_, [EOF, rest @ ..]) if len < PAYLOAD_MAX => status_of_ok(rest)?,
            _ => return None,
        };
        *self = Position::Start;
        (status & MORE_RESULTS == 0).then_some(Ending::Success {
            is_in_transaction: status & IN_TRANSACTION != 0,
        })
    }
}

/// The low byte of the status, behind the number of rows and the last id.
fn status_of_ok(rest: &[u8]) -> Option<u8> {
    skip_number(skip_number(rest)?)?.first().copied()
}

fn skip_number(bytes: &[u8]) -> Option<&[u8]> {
    let len = match bytes.first()? {
        0xFC => 3,
        0xFD => 4,
        0xFE => 9,
        _ => 1,
    };
    bytes.get(len..)
}

const EOF: u8 = 0xFE;
const IN_TRANSACTION: u8 = 0x01;
const MORE_RESULTS: u8 = 0x08;
const HAS_CURSOR: u8 = 0x40;
