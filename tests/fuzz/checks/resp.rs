//! RESP: commands and replies read the same in one piece and in several. A command that is written again
//! reads the same. A command that is passed through ends at the same place as one that is stored, and a value
//! ends where its reply ends.

use fencegate::internals::wire::resp::{
    CommandParser, CommandStatus, ReplyParser, RespError, RespValue, write_command,
};

use super::{Draw, shown};

pub fn check(data: &[u8]) {
    let mut draw = Draw::of(data);
    commands(data, &mut draw);
    replies(data, &mut draw);
}

/// The commands at the start of the input, the end of the last one, and the error that ended the reading.
type Commands = (Vec<Vec<Vec<u8>>>, usize, Option<RespError>);

fn commands(data: &[u8], draw: &mut Draw) {
    let whole = read_commands(data, &mut |left| left);
    let pieces = read_commands(data, &mut |left| 1 + draw.below(left.min(9)));
    assert_eq!(whole, pieces, "in pieces {} reads otherwise", shown(data));
    for command in &whole.0 {
        let mut written = Vec::new();
        write_command(&mut written, command.iter().map(Vec::as_slice));
        let again = read_commands(&written, &mut |left| left);
        assert_eq!(again, (vec![command.clone()], written.len(), None));
        pass_through(&written, draw);
    }
}

fn read_commands(data: &[u8], piece: &mut dyn FnMut(usize) -> usize) -> Commands {
    let (mut requests, mut found, mut start, mut fed) = (CommandParser::default(), vec![], 0, 0);
    loop {
        match requests.read(&data[start..fed]) {
            Ok(CommandStatus::Command(len)) => {
                let words = requests.words(&data[start..fed]);
                found.push(words.map(<[u8]>::to_vec).collect());
                start += len;
            }
            Ok(CommandStatus::Nothing(len)) => start += len,
            Ok(CommandStatus::More) if fed < data.len() => fed += piece(data.len() - fed),
            Ok(CommandStatus::More) => return (found, start, None),
            Err(error) => return (found, start, Some(error)),
        }
    }
}

/// At any byte, the caller can stop storing a command, and pass the rest through.
fn pass_through(written: &[u8], draw: &mut Draw) {
    let mut requests = CommandParser::default();
    let mut received = 1 + draw.below(written.len());
    if requests.read(&written[..received]) != Ok(CommandStatus::More) || requests.known().is_none() {
        return;
    }
    let mut at = 0;
    loop {
        let passed = requests.pass(&written[at..received]).expect("it was read before");
        at += passed.len;
        if passed.ends {
            break;
        }
        assert!(received < written.len(), "the end of the command was not found");
        received += 1 + draw.below((written.len() - received).min(9));
    }
    assert_eq!(at, written.len());
}

/// For each reply its end, its type and its number. Then whether the whole input was valid.
type Ends = (Vec<(usize, u8, Option<i64>)>, bool);

fn replies(data: &[u8], draw: &mut Draw) {
    let whole = read_replies(data, &mut |left| left);
    let pieces = read_replies(data, &mut |left| 1 + draw.below(left.min(9)));
    assert_eq!(whole, pieces, "in pieces {} reads otherwise", shown(data));
    let mut start = 0;
    for (end, _, _) in whole.0 {
        if RespValue::read(&data[start..end]).is_ok() {
            // A shorter part is never a complete value.
            for cut in start..end {
                assert!(
                    RespValue::read(&data[start..cut]).is_err(),
                    "{}",
                    shown(&data[start..end])
                );
            }
        }
        start = end;
    }
}

fn read_replies(data: &[u8], piece: &mut dyn FnMut(usize) -> usize) -> Ends {
    let (mut replies, mut found, mut at) = (ReplyParser::default(), vec![], 0);
    while at < data.len() {
        let end = at + piece(data.len() - at);
        while at < end {
            match replies.read(&data[at..end]) {
                Ok((taken, ended)) => {
                    at += taken;
                    if ended {
                        found.push((at, replies.frame().kind(), replies.frame().integer()));
                    }
                }
                Err(_) => return (found, false),
            }
        }
    }
    (found, true)
}
