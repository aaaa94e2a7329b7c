//! A model of Redis 7.0, for the seeded simulation in this folder. It keeps no data. Each reply names the id of its command,
//! so that a client can tell it from all others.

use std::collections::VecDeque;

use super::checker::{Checker, RareEvent};
use super::fences::Marks;
use crate::decide::rules::redis::CommandTable;
use crate::protocols::redis::tables;
use crate::wire::resp::{CommandParser, CommandStatus, RespValue};

#[derive(Default)]
pub(crate) struct Redis {
    pub(crate) connections: Vec<Connection>,
    /// `CLIENT PAUSE WRITE`.
    pub(crate) is_paused: bool,
    /// The user's ACL forbids `MULTI`.
    pub(crate) refuses_multi: bool,
}

#[derive(Default)]
pub(crate) struct Connection {
    /// A command of which only a part was sent.
    partial: Vec<u8>,
    parser: CommandParser,
    /// The whole commands on their way.
    arriving: VecDeque<Command>,
    state: State,
    transaction: Option<Vec<Command>>,
    pub(crate) replies: Vec<u8>,
    /// The gate has closed it. The commands on their way can still run.
    pub(crate) is_abandoned: bool,
}

#[derive(Default)]
enum State {
    #[default]
    Ready,
    /// The next command waits for the end of the pause.
    Postponed {
        was_unblocked: bool,
    },
    Blocked(Command),
    Closed,
}

struct Command {
    words: Vec<String>,
    /// The marks when the socket took its last byte.
    sent: Marks,
}

/// The name, the flags and the last key of each data command.
const COMMANDS: [(&str, &str, i64); 5] = [
    ("set", "write", 1),
    ("get", "readonly", 1),
    ("lrange", "readonly", 1),
    ("del", "write", -1),
    ("blpop", "write blocking", -2),
];

pub(crate) fn table() -> CommandTable {
    let entries = COMMANDS.map(|(name, flags, last)| {
        let flags = RespValue::List(
            flags
                .split(' ')
                .map(|flag| RespValue::Text(flag.into()))
                .collect(),
        );
        let [arity, first, last, step] = [-2, 1, last, 1].map(RespValue::Integer);
        RespValue::List(vec![
            RespValue::Text(name.into()),
            arity,
            flags,
            first,
            last,
            step,
        ])
    });
    tables::read(&RespValue::List(entries.into())).unwrap()
}

impl Redis {
    /// Runs the next command of a connection, if it can.
    pub(crate) fn step(&mut self, id: usize, marks: &Marks, checker: &mut Checker) {
        let connection = &mut self.connections[id];
        let (State::Ready | State::Postponed { .. }, Some(next)) =
            (&connection.state, connection.arriving.front())
        else {
            return;
        };
        let writes = match connection.transaction {
            Some(_) => next.words[0] == "EXEC",
            None => ["SET", "DEL", "BLPOP"].contains(&&*next.words[0]),
        };
        let was_unblocked = matches!(connection.state, State::Postponed { was_unblocked: true });
        if writes && self.is_paused {
            connection.state = State::Postponed { was_unblocked };
            return;
        }
        if was_unblocked {
            checker.record(RareEvent::PopRunsAfterUnblock);
        }
        if writes && connection.is_abandoned {
            checker.record(RareEvent::WriteRunsAfterItsConnection);
        }
        connection.state = State::Ready;
        let command = connection.arriving.pop_front().unwrap();
        checker
            .history
            .push(format!("server {id} takes {:.30}", command.words.join(" ")));
        let reply = match (&*command.words[0], &mut connection.transaction) {
            ("MULTI", _) if self.refuses_multi => {
                checker.record(RareEvent::MultiIsRefused);
                "-NOPERM this user has no permissions to run the 'multi' command\r\n".into()
            }
            ("MULTI", Some(_)) => "-ERR MULTI calls can not be nested\r\n".into(),
            ("MULTI", transaction) => {
                *transaction = Some(Vec::new());
                "+OK\r\n".into()
            }
            (name @ ("EXEC" | "DISCARD"), None) => format!("-ERR {name} without MULTI\r\n"),
            ("DISCARD", transaction) => {
                *transaction = None;
                "+OK\r\n".into()
            }
            ("EXEC", transaction) => {
                checker.record(RareEvent::TransactionRuns);
                let queued = transaction.take().unwrap();
                let replies = queued
                    .iter()
                    .map(|queued| queued.run(id, &command.sent, marks, checker));
                format!("*{}\r\n{}", queued.len(), replies.collect::<String>())
            }
            (_, Some(queued)) => {
                queued.push(command);
                "+QUEUED\r\n".into()
            }
            // Some lists have an element already.
            ("BLPOP", None) if !command.id().is_multiple_of(3) => {
                connection.state = State::Blocked(command);
                return;
            }
            (_, None) => command.run(id, &command.sent, marks, checker),
        };
        connection.replies.extend(reply.bytes());
    }

    /// An element comes for the pop that blocks on this connection.
    pub(crate) fn push(&mut self, id: usize, marks: &Marks, checker: &mut Checker) {
        let connection = &mut self.connections[id];
        if let (State::Blocked(pop), false) = (&connection.state, self.is_paused) {
            let reply = pop.run(id, &pop.sent, marks, checker);
            connection.replies.extend(reply.bytes());
            connection.state = State::Ready;
        }
    }
}

impl Connection {
    /// The gate's socket has taken these bytes.
    pub(crate) fn receive(&mut self, bytes: &mut Vec<u8>, marks: &Marks) {
        self.partial.append(bytes);
        // After bytes that are no RESP, it reads no more.
        while let Ok(CommandStatus::Command(len)) = self.parser.read(&self.partial) {
            let words = self.parser.words(&self.partial);
            let words = words.map(|word| String::from_utf8_lossy(&word[..word.len().min(30)]).into());
            self.arriving.push_back(Command {
                words: words.collect(),
                sent: *marks,
            });
            self.partial.drain(..len);
        }
    }

    /// `CLIENT UNBLOCK`. A command that waits for the end of a pause gets the error, and stays.
    pub(crate) fn unblock(&mut self, checker: &mut Checker) {
        self.state = match self.state {
            State::Blocked(_) => State::Ready,
            State::Postponed { .. } => State::Postponed { was_unblocked: true },
            State::Ready | State::Closed => return,
        };
        checker.record(RareEvent::PopIsUnblocked);
        self.replies
            .extend(b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n");
    }

    pub(crate) fn close(&mut self) {
        self.state = State::Closed;
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }
}

impl Command {
    fn id(&self) -> usize {
        self.words[1].rsplit(':').next().unwrap().parse().unwrap()
    }

    /// Returns the reply. Only some of them are short enough for the machine's fast loop.
    fn run(&self, connection: usize, sent: &Marks, now: &Marks, checker: &mut Checker) -> String {
        let name = &*self.words[0];
        if COMMANDS.iter().any(|known| known.0.eq_ignore_ascii_case(name)) {
            checker.runs(self.id(), sent, now);
        }
        match name {
            "SET" | "DEL" | "GET" => format!(":{}\r\n", self.id()),
            "LRANGE" | "BLPOP" => format!("*2\r\n:{}\r\n$4\r\ntext\r\n", self.id()),
            "CLIENT" if self.words[1] == "ID" => format!(":{connection}\r\n"),
            "CLIENT" => "+OK\r\n".into(),
            "PING" => "+PONG\r\n".into(),
            _ => "-ERR unknown command\r\n".into(),
        }
    }
}
