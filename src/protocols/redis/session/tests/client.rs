//! A simulated Redis client on one connection, for the seeded simulation in this folder. It sends commands without waiting
//! for replies, and checks that each reply fits its command.

use std::collections::VecDeque;

use super::checker::{Checker, RareEvent, Rule};
use super::fences::RESOURCES;
use crate::base::seeded_rng::SeededRng;
use crate::wire::resp::{ReplyParser, RespValue, write_command};

#[derive(Default)]
pub(crate) struct Client {
    token: Option<u64>,
    /// The bytes that the gate has not read yet.
    pub(crate) unsent: VecDeque<u8>,
    /// The bytes from the gate that it has not read yet.
    pub(crate) unread: Vec<u8>,
    expected: VecDeque<Expected>,
    /// The commands that have got `QUEUED`.
    queued: Vec<Expected>,
    /// It has sent `MULTI`, and not the end of that transaction.
    in_transaction: bool,
    /// A command has failed since the last reply to `MULTI`.
    has_failure: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Expected {
    Data {
        id: usize,
    },
    /// The gate answers it with nothing when its time is over.
    PopWithTimeout {
        id: usize,
    },
    Word(&'static str),
    Multi,
    Exec,
    Discard,
}

impl Client {
    pub(crate) fn send(&mut self, expected: Option<Expected>, command: &str) {
        let mut bytes = Vec::new();
        write_command(
            &mut bytes,
            command
                .split(' ')
                .map(str::as_bytes)
                .collect::<Vec<_>>()
                .into_iter(),
        );
        self.unsent.extend(bytes);
        self.expected.extend(expected);
    }

    pub(crate) fn present(&mut self, token: u64, rng: &mut SeededRng) {
        self.end_transaction(rng);
        self.token = Some(token);
        let start = rng.pick(&["FENCE ", "CLIENT SETNAME fencing-token="]);
        self.send(Some(Expected::Word("OK")), &format!("{start}{token}"));
    }

    /// Sends the next piece of work.
    pub(crate) fn work(&mut self, rng: &mut SeededRng, checker: &mut Checker) {
        if self.in_transaction {
            return self.fill_transaction(rng, checker);
        }
        let resource = self.resource(rng);
        match rng.below(100) {
            0..35 => (0..=rng.below(4)).for_each(|_| self.touch(self.resource(rng), rng, checker)),
            35..70 => self.transaction(rng, checker),
            70..90 => self.pop(resource, rng, checker),
            90..94 => self.send(Some(Expected::Word("PONG")), "PING"),
            94..97 => {
                self.send(None, "CLIENT REPLY SKIP");
                self.touch(resource, rng, checker);
                self.expected.pop_back();
            }
            97..99 => {
                checker.record(RareEvent::LongPipeline);
                (0..100).for_each(|_| self.set(resource, "v", checker));
            }
            _ => {
                checker.record(RareEvent::LargeCommand);
                self.set(resource, &"v".repeat(100_000), checker);
            }
        }
    }

    fn resource(&self, rng: &mut SeededRng) -> usize {
        match self.token {
            Some(_) => rng.pick(&[0, 0, 0, 1, 2, 3]),
            None => rng.pick(&[0, 2, 2, 2, 3, 3]),
        }
    }

    fn touch(&mut self, resource: usize, rng: &mut SeededRng, checker: &mut Checker) {
        let (name, writes) = match rng.below(8) {
            0 => ("GET", vec![]),
            1 => ("LRANGE", vec![]),
            2 => ("DEL", vec![resource, self.resource(rng)]),
            _ => return self.set(resource, "v", checker),
        };
        let id = checker.begin(&writes, self.token, self.in_transaction);
        let keys = [&resource].into_iter().chain(writes.get(1));
        let keys: Vec<_> = keys.map(|key| format!("{}:{id}", RESOURCES[*key])).collect();
        self.send(Some(Expected::Data { id }), &format!("{name} {}", keys.join(" ")));
    }

    pub(crate) fn set(&mut self, resource: usize, value: &str, checker: &mut Checker) {
        let id = checker.begin(&[resource], self.token, self.in_transaction);
        self.send(
            Some(Expected::Data { id }),
            &format!("SET {}:{id} {value}", RESOURCES[resource]),
        );
    }

    fn pop(&mut self, resource: usize, rng: &mut SeededRng, checker: &mut Checker) {
        let id = checker.begin(&[resource], self.token, self.in_transaction);
        let (expected, timeout) = rng.pick(&[
            (Expected::Data { id }, "0"),
            (Expected::PopWithTimeout { id }, "0.1"),
        ]);
        self.send(
            Some(expected),
            &format!("BLPOP {}:{id} {timeout}", RESOURCES[resource]),
        );
    }

    fn transaction(&mut self, rng: &mut SeededRng, checker: &mut Checker) {
        self.in_transaction = true;
        self.send(Some(Expected::Multi), "MULTI");
        if let Some(token) = self.token.filter(|_| rng.one_in(3)) {
            self.send(Some(Expected::Word("OK")), &format!("FENCE {token}"));
        }
        self.fill_transaction(rng, checker);
    }

    fn fill_transaction(&mut self, rng: &mut SeededRng, checker: &mut Checker) {
        for _ in 0..rng.below(4) {
            let resource = self.resource(rng);
            match rng.one_in(12) {
                true => self.pop(resource, rng, checker),
                false => self.touch(resource, rng, checker),
            }
        }
        if !rng.one_in(5) {
            self.end_transaction(rng);
        }
    }

    pub(crate) fn end_transaction(&mut self, rng: &mut SeededRng) {
        match rng.one_in(8) {
            _ if !std::mem::take(&mut self.in_transaction) => {}
            true => self.send(Some(Expected::Discard), "DISCARD"),
            false => self.send(Some(Expected::Exec), "EXEC"),
        }
    }

    /// Reads the whole replies that have come.
    pub(crate) fn read(&mut self, checker: &mut Checker) {
        while let Ok((len, true)) = ReplyParser::default().read(&self.unread) {
            let reply = RespValue::read(&self.unread[..len]).unwrap();
            let text = self.unread.drain(..len).as_slice().escape_ascii().to_string();
            let expected = self.expected.pop_front();
            checker
                .history
                .push(format!("client reads {text:.70} for {expected:?}"));
            let fits = expected.is_some_and(|expected| self.take(expected, &reply, checker));
            checker.require(fits, Rule::OneReplyInOrder, || {
                format!("{text} is no reply for {expected:?}")
            });
        }
    }

    /// Whether the reply can belong to such a command.
    fn take(&mut self, expected: Expected, reply: &RespValue, checker: &mut Checker) -> bool {
        let has_no_effect = reply.has_code("FENCED") || reply.has_code("ERR") || reply.has_code("NOPERM");
        self.has_failure |= has_no_effect;
        if let Some(id) = expected
            .id()
            .filter(|_| reply.error().is_some_and(|(_, text)| text.starts_with("stale")))
        {
            checker.called_stale(id);
        }
        match (expected, reply) {
            (Expected::Multi, _) => {
                self.has_failure = false;
                has_no_effect || reply.as_str() == Some("OK")
            }
            (Expected::Exec, RespValue::List(replies)) => {
                checker.require(!self.has_failure, Rule::RefusedHasNotRun, || {
                    "a part of a transaction has run".into()
                });
                let queued = std::mem::take(&mut self.queued);
                let mut pairs = queued.iter().zip(replies);
                queued.len() == replies.len()
                    && pairs.all(|(queued, reply)| self.take(*queued, reply, checker))
            }
            (Expected::Exec | Expected::Discard, _) => {
                let ids = self.queued.drain(..).filter_map(Expected::id);
                ids.for_each(|id| checker.refused(id));
                has_no_effect
                    || reply.has_code("EXECABORT")
                    || matches!(expected, Expected::Discard) && reply.as_str() == Some("OK")
            }
            _ if reply.as_str() == Some("QUEUED") => {
                self.queued.push(expected);
                true
            }
            (Expected::Word(word), _) => has_no_effect || reply.as_str() == Some(word),
            (Expected::PopWithTimeout { id }, RespValue::Null) => {
                checker.refused(id);
                true
            }
            (Expected::Data { id } | Expected::PopWithTimeout { id }, _) if has_no_effect => {
                checker.refused(id);
                true
            }
            (Expected::Data { id } | Expected::PopWithTimeout { id }, _) => {
                let named = reply.integer().or_else(|| reply.list().first()?.integer());
                named == id.try_into().ok() && checker.has_run(id)
            }
        }
    }

    pub(crate) fn has_all_replies(&self) -> bool {
        self.expected.is_empty()
    }

    /// The connection has ended in order. A library would repeat the commands without a reply, so none of them may run.
    pub(crate) fn on_orderly_end(&mut self, checker: &mut Checker) {
        self.read(checker);
        let unanswered = self.queued.iter().chain(&self.expected);
        unanswered
            .filter_map(|expected| expected.id())
            .for_each(|id| checker.refused(id));
    }
}

impl Expected {
    fn id(self) -> Option<usize> {
        match self {
            Expected::Data { id } | Expected::PopWithTimeout { id } => Some(id),
            Expected::Word(_) | Expected::Multi | Expected::Exec | Expected::Discard => None,
        }
    }
}
