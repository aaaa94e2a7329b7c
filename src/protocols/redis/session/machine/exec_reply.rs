//! Adds an element to the reply to `EXEC` for each `FENCE` in the transaction. `FENCE` is the gate's own command, with
//! which a client presents a token. The server never gets it, but a client expects one element for each queued command.
//!
//! Sending a harmless command in place of the `FENCE` would be simpler, but the server's ACL could forbid that command.

use std::collections::VecDeque;

use crate::wire::resp::ReplyParser;
use crate::wire::resp::addresses::ReplyPiece;

/// Inserts a `+OK` for each `FENCE` into the reply to `EXEC`, as that reply passes. Its state is updated from the
/// replies, because the client's commands can be several transactions ahead.
#[derive(Debug, Default)]
pub(crate) struct ExecReplyEditor {
    /// The position of each `FENCE`: the number of the server's elements that precede its `+OK`.
    places: VecDeque<u64>,
    /// The commands that the server has queued.
    queued: u64,
    stage: ExecReplyStage,
    parser: ReplyParser,
}

/// How far the reply has come.
#[derive(Debug, Default)]
enum ExecReplyStage {
    /// The reply has not begun. Only RESP3 pushes may have come.
    #[default]
    Before,
    /// In the first line of the array, of which these bytes have come.
    Head(Vec<u8>),
    /// This many of the server's elements have passed.
    Elements(u64),
}

impl ExecReplyEditor {
    /// The gate has answered a `FENCE` with `QUEUED`.
    pub(crate) fn record_fence(&mut self) {
        self.places.push_back(self.queued);
    }

    /// The server has queued a command. Some errors don't abort the transaction, such as the one for `WATCH`. Such
    /// a command has no element.
    pub(crate) fn record_queued(&mut self) {
        self.queued += 1;
    }

    /// Passes the next bytes of the reply to `EXEC` on, or those of a push before it.
    fn pass(&mut self, mut bytes: &[u8], mut give: impl FnMut(&[u8])) {
        while !self.places.is_empty() && !bytes.is_empty() {
            let taken = match self.stage {
                ExecReplyStage::Before if bytes[0] == b'*' && self.parser.is_between() => {
                    self.stage = ExecReplyStage::Head(Vec::new());
                    0
                }
                ExecReplyStage::Head(_) => self.pass_head(bytes, &mut give),
                ExecReplyStage::Before | ExecReplyStage::Elements(_) => self.pass_value(bytes, &mut give),
            };
            bytes = &bytes[taken..];
            while matches!(self.stage, ExecReplyStage::Elements(passed) if self.places.front() == Some(&passed))
            {
                self.places.pop_front();
                give(b"+OK\r\n");
            }
        }
        give(bytes);
    }

    /// Like [`ExecReplyEditor::pass`], for a piece that may list servers. The client gets a rewritten value in its place.
    pub(crate) fn pass_piece(&mut self, piece: ReplyPiece<'_>, give: &mut impl FnMut(ReplyPiece<'_>)) {
        let value = match piece {
            ReplyPiece::Plain(bytes) => return self.pass(bytes, |bytes| give(ReplyPiece::Plain(bytes))),
            ReplyPiece::Listing(listing, value) => {
                give(ReplyPiece::Listing(listing, value.clone()));
                value
            }
        };
        let mut left = value.len();
        self.pass(&value, |bytes| {
            let skipped = left.min(bytes.len());
            left -= skipped;
            give(ReplyPiece::Plain(&bytes[skipped..]));
        });
    }

    fn pass_head(&mut self, bytes: &[u8], give: &mut impl FnMut(&[u8])) -> usize {
        let end = memchr::memchr(b'\n', bytes);
        let taken = end.map_or(bytes.len(), |end| end + 1);
        let ExecReplyStage::Head(line) = &mut self.stage else {
            unreachable!("the caller has looked at the stage");
        };
        line.extend_from_slice(&bytes[..taken]);
        if end.is_none() && line.len() <= HEAD_BYTES_MAX {
            return taken;
        }
        if *line == format!("*{}\r\n", self.queued).as_bytes() {
            give(format!("*{}\r\n", self.queued + self.places.len() as u64).as_bytes());
        } else {
            // A watched key has changed, and nothing has run.
            give(line);
            self.places.clear();
        }
        self.stage = ExecReplyStage::Elements(0);
        taken
    }

    fn pass_value(&mut self, bytes: &[u8], give: &mut impl FnMut(&[u8])) -> usize {
        let Ok((taken, has_ended)) = self.parser.read(bytes) else {
            // The session's parser fails on the same bytes, and ends the connection.
            self.places.clear();
            return 0;
        };
        give(&bytes[..taken]);
        if has_ended && !self.parser.frame().is_push() {
            match &mut self.stage {
                ExecReplyStage::Elements(passed) => *passed += 1,
                // An error, or the null of RESP3.
                ExecReplyStage::Before | ExecReplyStage::Head(_) => self.places.clear(),
            }
        }
        taken
    }
}

/// No array has a longer first line.
const HEAD_BYTES_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::ExecReplyEditor;

    /// `queue` has an `f` for a `FENCE`, a `q` for a command that is queued, and an `e` for one that is not.
    #[track_caller]
    fn check(queue: &str, reply: &str, expected: &str) {
        for piece in 1..=reply.len() {
            let mut elements = ExecReplyEditor::default();
            for command in queue.chars() {
                match command {
                    'f' => elements.record_fence(),
                    'q' => elements.record_queued(),
                    _ => {}
                }
            }
            let mut given = Vec::new();
            for bytes in reply.replace(' ', "\r\n").as_bytes().chunks(piece) {
                elements.pass(bytes, |bytes| given.extend_from_slice(bytes));
            }
            assert_eq!(String::from_utf8(given).unwrap().replace("\r\n", " "), expected);
        }
    }

    #[test]
    fn each_element_has_its_place_however_the_reply_is_split() {
        check("f", "*0 ", "*1 +OK ");
        check("fq", "*1 :1 ", "*2 +OK :1 ");
        check("qffqf", "*2 *2 :1 $2 *1 _ ", "*5 *2 :1 $2 *1 +OK +OK _ +OK ");
        check("eqefeqf", "*2 :1 -ERR ", "*4 :1 +OK -ERR +OK ");
    }

    #[test]
    fn pushes_and_attributes_are_no_elements() {
        check(
            "qf",
            ">1 *0 *1 >1 :0 |1 +a +b :1 ",
            ">1 *0 *2 >1 :0 |1 +a +b :1 +OK ",
        );
    }

    #[test]
    fn a_transaction_that_has_not_run_has_no_elements() {
        for reply in ["*-1 ", "_ ", "-EXECABORT ", ">1 :0 *-1 "] {
            check("fq", reply, reply);
        }
    }
}
