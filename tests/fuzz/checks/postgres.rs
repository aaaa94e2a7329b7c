//! PostgreSQL: a session reads the same at every split. A startup packet that is written again reads the
//! same. The conversation is never idle while a model of the server can still change data. The same
//! assignments are found in a text wherever it is split.

use std::collections::VecDeque;

use fencegate::internals::wire::conversation::{ClientInput, ServerActivity, SqlConversation};
use fencegate::internals::wire::postgres::{
    FirstPacket, PostgresConversation, PostgresStatements, StartupMessage, message,
};
use fencegate::internals::wire::sql::ReservedNames;

use super::Draw;
use super::conversation::{check_splits, receive, send};

pub fn check(data: &[u8]) {
    let mut draw = Draw::of(data);
    check_splits(&PostgresConversation::default(), data, &mut draw);
    check_splits(&PostgresConversation::read_only(), data, &mut draw);
    if let Ok(FirstPacket::Startup(startup)) = FirstPacket::parse(data) {
        assert_eq!(startup.to_bytes()[4..], data[4..]);
        only_the_token_changes(&startup);
    }
    talk_to_model(&mut draw);
    assignments(data, 1 + draw.below(30));
    // Behind so much white space, the text is read in pieces.
    if draw.one_in(8) {
        let query = message(b'Q', &[&[b' '; 8 * 1024], data, b"\0"].concat());
        let first = |piece_max| assignments(&query, piece_max).into_iter().next();
        assert_eq!(first(usize::MAX), first(1 + draw.below(30)));
    }
}

/// The names and values that a client's bytes assign, if they come in pieces of this size.
fn assignments(data: &[u8], piece_max: usize) -> Vec<String> {
    let (mut conversation, mut statements) = (PostgresConversation::default(), PostgresStatements::default());
    let (names, mut inbox, mut found) = (ReservedNames::new(["application_name"]), Vec::new(), Vec::new());
    for piece in data.chunks(piece_max) {
        inbox.extend_from_slice(piece);
        while let Ok(ClientInput::Piece(len)) = conversation.peek(&inbox) {
            match statements.read(&inbox[..len], &conversation, &names) {
                Ok(Some(reading)) => {
                    let all = reading.assignments.iter();
                    found.extend(all.map(|set| format!("{:?} {:?}", set.name, set.value)));
                }
                Ok(None) => break,
                Err(_) => return Vec::new(),
            }
            conversation.send(inbox.drain(..len).as_slice());
        }
    }
    found
}

fn only_the_token_changes(before: &StartupMessage) {
    let mut after = before.clone();
    after.set("fencegate.token", "34");
    assert_eq!(
        FirstPacket::parse(&after.to_bytes()),
        Ok(FirstPacket::Startup(after.clone()))
    );
    assert_eq!(
        (after.user(), after.database()),
        (before.user(), before.database())
    );
    let split = |startup: &StartupMessage| -> (Vec<_>, Vec<_>) {
        let settings = startup.settings().into_iter();
        settings.partition(|(name, _)| name.eq_ignore_ascii_case(b"fencegate.token"))
    };
    let token = (b"fencegate.token".to_vec(), b"34".to_vec());
    assert_eq!(split(&after), (vec![token], split(before).1));
}

/// The client sends any messages at any time, and the server's responses arrive in pieces.
fn talk_to_model(draw: &mut Draw) {
    let (mut conversation, mut server, mut inbox) =
        (PostgresConversation::default(), Server::default(), vec![]);
    let mut sent = String::new();
    for _ in 0..200 {
        match draw.below(4) {
            0 => {
                let kind = CLIENT_MESSAGES[draw.below(CLIENT_MESSAGES.len())];
                send(&mut conversation, &mut message(kind, b"")).unwrap();
                server.inbox.push_back(kind);
                sent.push(kind.into());
            }
            1 => {
                inbox.extend(server.outbox.drain(..draw.below(40).min(server.outbox.len())));
                receive(&mut conversation, &mut inbox).unwrap();
            }
            _ => {
                let has_worked = server.step(draw);
                assert!(
                    !has_worked || conversation.activity() != ServerActivity::Idle,
                    "idle after {sent}"
                );
            }
        }
    }
    // Otherwise a conversation that is never idle would pass.
    if !server.has_lost_batch && server.is_done() && sent.ends_with(['S', 'Q']) {
        assert_eq!(
            conversation.activity(),
            ServerActivity::Idle,
            "not idle after {sent}"
        );
    }
}

/// The main loop of a server's process.
#[derive(Default)]
struct Server {
    inbox: VecDeque<u8>,
    outbox: Vec<u8>,
    phase: Phase,
    is_extended: bool,
    /// The next Sync commits some work.
    has_uncommitted: bool,
    /// A message that asks for ReadyForQuery got none.
    has_lost_batch: bool,
}

#[derive(Clone, Copy, PartialEq, Default)]
enum Phase {
    #[default]
    Reading,
    /// A simple query has more statements, or has still to commit.
    InQuery,
    Copying,
    SkippingToSync,
}

impl Server {
    /// Handles one message or one statement. True if this could change data.
    fn step(&mut self, draw: &mut Draw) -> bool {
        if draw.one_in(20) {
            self.say(b"NAS"[draw.below(3)]);
        }
        match self.phase {
            Phase::InQuery if draw.one_in(3) => self.execute(draw),
            Phase::InQuery => self.commit(draw),
            _ => return self.inbox.pop_front().is_some_and(|kind| self.handle(kind, draw)),
        }
        true
    }

    fn handle(&mut self, kind: u8, draw: &mut Draw) -> bool {
        match (self.phase, kind) {
            (Phase::Copying, b'S' | b'H') => self.has_lost_batch = true,
            (Phase::Copying, b'd') if !draw.one_in(4) => {}
            (Phase::Copying, b'c') => self.complete(),
            (Phase::Copying, _) => {
                self.has_lost_batch = true;
                self.fail();
            }
            (_, b'S') if self.has_uncommitted => self.commit(draw),
            (_, b'S') => {
                self.ready();
                return false;
            }
            (Phase::SkippingToSync, _) | (_, b'd' | b'c' | b'f' | b'H') => {
                self.has_lost_batch |= matches!(kind, b'Q' | b'F');
                return false;
            }
            _ => {
                (self.is_extended, self.has_uncommitted) = (!matches!(kind, b'Q' | b'F'), true);
                self.execute(draw);
            }
        }
        true
    }

    fn execute(&mut self, draw: &mut Draw) {
        match draw.below(12) {
            0 => self.fail(),
            1 => {
                self.say(b'G');
                self.phase = Phase::Copying;
            }
            _ => self.complete(),
        }
    }

    fn complete(&mut self) {
        self.say(b'C');
        self.phase = if self.is_extended {
            Phase::Reading
        } else {
            Phase::InQuery
        };
    }

    fn fail(&mut self) {
        self.say(b'E');
        (self.phase, self.has_uncommitted) = (Phase::SkippingToSync, false);
        if !self.is_extended {
            self.ready();
        }
    }

    /// A deferred constraint can fail here.
    fn commit(&mut self, draw: &mut Draw) {
        if draw.one_in(8) {
            self.say(b'E');
        }
        self.ready();
    }

    fn ready(&mut self) {
        self.outbox.extend(message(b'Z', b"I"));
        (self.phase, self.has_uncommitted) = (Phase::Reading, false);
    }

    fn say(&mut self, kind: u8) {
        self.outbox.extend(message(kind, b"\0"));
    }

    fn is_done(&self) -> bool {
        self.phase == Phase::Reading && self.inbox.is_empty() && self.outbox.is_empty()
    }
}

/// The types of the client's messages. A type that stands twice comes twice as often.
const CLIENT_MESSAGES: &[u8] = b"QQQFPBEEDCSSSSSSHddcccf";
