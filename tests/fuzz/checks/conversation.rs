//! The check that both databases share: a session reads the same, however its bytes are split.

use std::fmt::Debug;

use fencegate::internals::wire::MalformedError;
use fencegate::internals::wire::conversation::{ClientInput, SqlConversation};

use super::Draw;

/// The client and the server take turns in `data`. A `~` ends a turn.
pub fn check_splits<C: SqlConversation + PartialEq + Debug>(start: &C, data: &[u8], draw: &mut Draw) {
    let whole = follow(start.clone(), data, usize::MAX);
    for piece_max in [1, 2 + draw.below(30)] {
        assert_eq!(
            whole,
            follow(start.clone(), data, piece_max),
            "in pieces of {piece_max}"
        );
    }
}

/// After each turn: the state, and the number of bytes that still wait or the error.
fn follow<C: SqlConversation>(
    mut conversation: C,
    data: &[u8],
    piece_max: usize,
) -> Vec<(C, Result<usize, MalformedError>)> {
    let (mut states, mut inboxes) = (Vec::new(), [Vec::new(), Vec::new()]);
    for (turn, bytes) in data.split(|byte| *byte == b'~').enumerate() {
        let inbox = &mut inboxes[turn % 2];
        let result = bytes.chunks(piece_max).try_for_each(|piece| {
            inbox.extend_from_slice(piece);
            match turn % 2 {
                0 => send(&mut conversation, inbox),
                _ => receive(&mut conversation, inbox),
            }
        });
        states.push((conversation.clone(), result.map(|()| inbox.len())));
        if result.is_err() {
            break;
        }
    }
    states
}

/// Takes all bytes of the client that the conversation lets through.
pub fn send(conversation: &mut impl SqlConversation, inbox: &mut Vec<u8>) -> Result<(), MalformedError> {
    while let ClientInput::Piece(len) | ClientInput::ForGate(len) = conversation.peek(inbox)? {
        assert!(len > 0, "an empty piece would never end");
        conversation.send(inbox.drain(..len).as_slice());
    }
    Ok(())
}

/// Takes all bytes of the server that the conversation lets through.
pub fn receive(conversation: &mut impl SqlConversation, inbox: &mut Vec<u8>) -> Result<(), MalformedError> {
    while let len @ 1.. = conversation.receive(inbox)? {
        inbox.drain(..len);
    }
    Ok(())
}
