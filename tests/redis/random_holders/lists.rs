//! Checks the effects at a Redis server and their order. The effects come from the server's own log of writes
//! (`appendonly`). They are compared with the responses that the clients got.
//!
//! Each write adds a unique element `TOKEN-NUMBER` to a key `orders:RESOURCE…`. [`Outcome`] says what its
//! client knows about it. [`check`] lists the rules.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt::Write as _;

/// The result of a write, as far as its client knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The write took effect: the client has the server's reply.
    Applied,
    /// The write didn't take effect, and never will.
    Refused,
    /// The reply was lost.
    Unknown,
}

/// A write of one element.
#[derive(Clone, Copy, Debug)]
pub struct SentWrite {
    pub number: u64,
    pub resource: usize,
    pub token: u64,
    pub outcome: Outcome,
    /// Writes with the same number belong to the same transaction or script.
    pub transaction: Option<u64>,
}

/// A pop by a holder with this token.
#[derive(Clone, Copy, Debug)]
pub struct SentPop {
    pub resource: usize,
    pub token: u64,
    pub got: PopResult,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PopResult {
    /// The element with this number.
    Element(u64),
    Nothing,
    /// The reply was lost.
    Unknown,
}

/// An answered read by a holder with this token. `len` is the length of the list.
#[derive(Clone, Copy, Debug)]
pub struct SentRead {
    pub resource: usize,
    pub token: u64,
    pub len: usize,
}

/// The requests of the clients, and their results.
#[derive(Clone, Default, Debug)]
pub struct History {
    pub writes: Vec<SentWrite>,
    pub pops: Vec<SentPop>,
    pub reads: Vec<SentRead>,
}

impl History {
    pub fn add(&mut self, other: History) {
        self.writes.extend(other.writes);
        self.pops.extend(other.pops);
        self.reads.extend(other.reads);
    }
}

/// One effect at the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// An element was written to this resource. `in_list` says whether it went to the list.
    /// `server_transaction` is the number of the server's transaction.
    Added {
        resource: usize,
        token: u64,
        number: u64,
        in_list: bool,
        server_transaction: Option<usize>,
    },
    /// An element was removed from the queue of the resource.
    Removed { resource: usize, number: u64 },
}

/// Checks these rules, and returns the first fault:
///
/// 1. On each resource, the tokens of the effects never get lower. A pop counts with the token of its holder.
/// 2. An acknowledged write took effect once, a refused write never, and any other write at most once.
/// 3. A transaction took effect completely and without other writes in between, or not at all.
/// 4. After an answered read with token N, no write with a lower token takes effect (S11).
/// 5. A pop never returns an element of a newer holder.
pub fn check(history: &History, journal: &[Effect]) -> Result<(), String> {
    check_token_order(history, journal)?;
    check_outcomes(history, journal)?;
    check_transactions(history, journal)?;
    check_reads_and_pops(history, journal)
}

fn check_token_order(history: &History, journal: &[Effect]) -> Result<(), String> {
    let poppers: HashMap<u64, u64> = history
        .pops
        .iter()
        .filter_map(|pop| match pop.got {
            PopResult::Element(element) => Some((element, pop.token)),
            PopResult::Nothing | PopResult::Unknown => None,
        })
        .collect();
    // For each resource, the tokens of the pops whose reply was lost, and the number of these pops.
    let mut lost: BTreeMap<usize, BTreeMap<u64, usize>> = BTreeMap::new();
    for pop in history.pops.iter().filter(|pop| pop.got == PopResult::Unknown) {
        *lost
            .entry(pop.resource)
            .or_default()
            .entry(pop.token)
            .or_default() += 1;
    }
    let mut marks: BTreeMap<usize, u64> = BTreeMap::new();
    for (at, effect) in journal.iter().enumerate() {
        let (resource, token) = match *effect {
            Effect::Added { resource, token, .. } => (resource, token),
            Effect::Removed { resource, number } => match poppers.get(&number) {
                Some(token) => (resource, *token),
                None => {
                    let mark = marks.get(&resource).copied().unwrap_or_default();
                    let lost = lost.entry(resource).or_default();
                    let Some((&token, _)) = lost.range(mark..).next() else {
                        return Err(format!(
                            "orders:{resource}: element {number} was removed, but no pop with token {mark} or higher can have done it: {}",
                            effects_before(journal, at)
                        ));
                    };
                    let left = lost.entry(token).or_default();
                    *left -= 1;
                    if *left == 0 {
                        lost.remove(&token);
                    }
                    (resource, token)
                }
            },
        };
        let mark = marks.entry(resource).or_insert(token);
        if token < *mark {
            return Err(format!(
                "orders:{resource}: {effect:?} of token {token} took effect after {mark}: {}",
                effects_before(journal, at)
            ));
        }
        *mark = token;
    }
    Ok(())
}

fn check_outcomes(history: &History, journal: &[Effect]) -> Result<(), String> {
    let mut found: HashMap<u64, usize> = HashMap::new();
    for effect in journal {
        if let Effect::Added { number, .. } = effect {
            *found.entry(*number).or_default() += 1;
        }
    }
    for write in &history.writes {
        let times = found.remove(&write.number).unwrap_or_default();
        let fine = match write.outcome {
            Outcome::Applied => times == 1,
            Outcome::Refused => times == 0,
            Outcome::Unknown => times <= 1,
        };
        if !fine {
            return Err(format!("{write:?} took effect {times} times"));
        }
    }
    match found.keys().next() {
        Some(number) => Err(format!("no client wrote {number}")),
        None => Ok(()),
    }
}

fn check_transactions(history: &History, journal: &[Effect]) -> Result<(), String> {
    let mut places: HashMap<u64, (usize, Option<usize>)> = HashMap::new();
    for (at, effect) in journal.iter().enumerate() {
        if let Effect::Added {
            number,
            server_transaction,
            ..
        } = effect
        {
            places.insert(*number, (at, *server_transaction));
        }
    }
    let mut transactions: BTreeMap<u64, Vec<&SentWrite>> = BTreeMap::new();
    for write in &history.writes {
        if let Some(transaction) = write.transaction {
            transactions.entry(transaction).or_default().push(write);
        }
    }
    for writes in transactions.values() {
        let found: Vec<_> = writes
            .iter()
            .filter_map(|write| places.get(&write.number))
            .collect();
        let outcome = writes[0].outcome;
        let is_complete = found.is_empty() || found.len() == writes.len();
        let has_one_outcome = writes.iter().all(|write| write.outcome == outcome);
        // If a transaction has only one write, the server's log doesn't contain a transaction.
        let is_together =
            found.len() < 2 || found[0].1.is_some() && found.iter().all(|place| place.1 == found[0].1);
        let is_in_order = found.windows(2).all(|pair| pair[0].0 < pair[1].0);
        if !(is_complete && has_one_outcome && is_together && is_in_order) {
            return Err(format!("a transaction was split: {writes:?} at {found:?}"));
        }
    }
    Ok(())
}

fn check_reads_and_pops(history: &History, journal: &[Effect]) -> Result<(), String> {
    let lists = lists(journal);
    for read in &history.reads {
        let list = lists.get(&read.resource).map(Vec::as_slice).unwrap_or_default();
        if read.len > list.len() {
            return Err(format!(
                "{read:?} saw more elements than the {} in the list",
                list.len()
            ));
        }
        // Tokens never get lower, so the next element has the lowest token of all later ones.
        if let Some(older) = list.get(read.len).filter(|(token, _)| *token < read.token) {
            return Err(format!("{older:?} took effect after the read {read:?}"));
        }
    }
    let pushers: HashMap<u64, u64> = journal
        .iter()
        .filter_map(|effect| match effect {
            Effect::Added { number, token, .. } => Some((*number, *token)),
            Effect::Removed { .. } => None,
        })
        .collect();
    for pop in &history.pops {
        let PopResult::Element(element) = pop.got else {
            continue;
        };
        let pushed = pushers.get(&element);
        if pushed.is_none_or(|token| *token > pop.token) {
            return Err(format!("{pop:?} returned an element of token {pushed:?}"));
        }
    }
    Ok(())
}

/// The lists of all resources that result from the journal. The elements are `(token, number)`.
pub fn lists(journal: &[Effect]) -> BTreeMap<usize, Vec<(u64, u64)>> {
    let mut lists: BTreeMap<usize, Vec<(u64, u64)>> = BTreeMap::new();
    for effect in journal {
        if let Effect::Added {
            resource,
            token,
            number,
            in_list: true,
            ..
        } = *effect
        {
            lists.entry(resource).or_default().push((token, number));
        }
    }
    lists
}

fn effects_before(journal: &[Effect], at: usize) -> String {
    let mut text = String::new();
    for effect in &journal[at.saturating_sub(12)..=at] {
        let _ = write!(text, "\n  {effect:?}");
    }
    text
}

// ---- the server's log

/// Reads the `appendonly` log of a server.
pub fn journal(log: &[u8]) -> Vec<Effect> {
    let mut journal = Vec::new();
    let (mut server_transaction, mut server_transactions) = (None, 0);
    let mut queues: HashMap<Vec<u8>, VecDeque<(usize, u64)>> = HashMap::new();
    let mut rest = log;
    while !rest.is_empty() {
        if rest[0] == b'#' {
            // This line has only a time.
            let end = rest.iter().position(|byte| *byte == b'\n').unwrap();
            rest = &rest[end + 1..];
            continue;
        }
        let words = command(&mut rest);
        let name = String::from_utf8_lossy(words[0]).to_ascii_lowercase();
        match name.as_str() {
            "select" | "del" => {}
            "multi" => {
                server_transactions += 1;
                server_transaction = Some(server_transactions);
            }
            "exec" => server_transaction = None,
            "rpush" => {
                for element in &words[2..] {
                    let effect = added(words[1], element, server_transaction);
                    if words[1].ends_with(b":q") {
                        let Effect::Added { resource, number, .. } = effect else {
                            unreachable!("this effect is an addition")
                        };
                        let queue = queues.entry(words[1].to_vec()).or_default();
                        queue.push_back((resource, number));
                    }
                    journal.push(effect);
                }
            }
            "set" => journal.push(added(words[1], words[2], server_transaction)),
            "mset" => {
                // All writes of one command take effect together, like a transaction.
                server_transactions += 1;
                let server_transaction = server_transaction.or(Some(server_transactions));
                for pair in words[1..].chunks(2) {
                    journal.push(added(pair[0], pair[1], server_transaction));
                }
            }
            "lpop" | "lmove" | "rpoplpush" => {
                let queue = queues.get_mut(words[1]).unwrap();
                let from_right =
                    name == "rpoplpush" || name == "lmove" && words[3].eq_ignore_ascii_case(b"right");
                let left = match from_right {
                    true => queue.pop_back(),
                    false => queue.pop_front(),
                };
                let (resource, number) =
                    left.expect("the server removes elements only from a queue that has some");
                journal.push(Effect::Removed { resource, number });
            }
            _ => panic!("unexpected command in the server's log: {name}"),
        }
    }
    journal
}

fn added(key: &[u8], element: &[u8], server_transaction: Option<usize>) -> Effect {
    let key = std::str::from_utf8(key).unwrap();
    let of_key = key.strip_prefix("orders:").unwrap();
    let (resource, kind) = of_key.split_once(':').unwrap_or((of_key, ""));
    let (token, number) = split(element);
    Effect::Added {
        resource: resource.parse().unwrap(),
        token,
        number,
        in_list: kind.is_empty(),
        server_transaction,
    }
}

/// The token and the number of an element. A large element has padding after them.
pub fn split(element: &[u8]) -> (u64, u64) {
    let text = std::str::from_utf8(&element[..element.len().min(60)]).unwrap();
    let mut parts = text.split('-');
    let mut part = || parts.next().unwrap().parse().unwrap();
    (part(), part())
}

fn command<'a>(rest: &mut &'a [u8]) -> Vec<&'a [u8]> {
    let count = number(rest, b'*');
    let mut words = Vec::new();
    for _ in 0..count {
        let len = number(rest, b'$');
        words.push(&rest[..len]);
        *rest = &rest[len + 2..];
    }
    words
}

fn number(rest: &mut &[u8], sign: u8) -> usize {
    let end = rest.iter().position(|byte| *byte == b'\r').unwrap();
    assert_eq!(rest[0], sign);
    let number = std::str::from_utf8(&rest[1..end]).unwrap().parse().unwrap();
    *rest = &rest[end + 2..];
    number
}
