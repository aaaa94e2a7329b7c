//! Where a process stands in an election that is a queue, as in etcd and ZooKeeper. Pure.
//!
//! Contenders join at the end and may leave from anywhere. The oldest one leads. So a record that is gone has never
//! led if an older record is still there. Without that proof it may have led, and if it may have been this process's,
//! the process gets no number any more.

use super::{Candidacy, IdentityPattern, LockToken};

/// A contender's key or node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ElectionEntry {
    /// A later record has a higher place.
    pub(super) position: u64,
    pub(super) name: String,
    /// A contender may overlook the records of other recipes.
    pub(super) recipe: usize,
    /// `None` if the record could not be read. It may have been gone too soon.
    pub(super) token: Option<u64>,
    /// `None` if the record could not be read.
    pub(super) identity: Option<String>,
    /// It may have had another identity before.
    pub(super) is_rewritten: bool,
}

/// What is known about one election since the process started.
pub(super) struct ElectionQueue {
    identity: IdentityPattern,
    /// The oldest record is the first.
    queue: Vec<(ElectionEntry, EntryOwner)>,
    /// The highest number so far.
    highest: u64,
    candidacy: Candidacy,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum EntryOwner {
    /// The record is older than the process, so its identity doesn't count.
    Earlier,
    Other,
    /// The record has matched the pattern. A later identity doesn't change that.
    Process,
    Unknown,
}

impl ElectionQueue {
    pub(super) fn new(identity: IdentityPattern) -> ElectionQueue {
        ElectionQueue {
            identity,
            queue: Vec::new(),
            highest: 0,
            candidacy: Candidacy::Waiting { leader: None },
        }
    }

    /// Notes the queue before the process starts.
    pub(super) fn begin(&mut self, mut queue: Vec<ElectionEntry>) {
        queue.sort_by(|a, b| a.key().cmp(&b.key()));
        self.highest = queue.iter().filter_map(|entry| entry.token).max().unwrap_or(0);
        self.queue = queue
            .into_iter()
            .map(|entry| (entry, EntryOwner::Earlier))
            .collect();
        self.candidacy = self.first_term();
    }

    pub(super) fn candidacy(&self) -> &Candidacy {
        &self.candidacy
    }

    /// The oldest record is the first.
    pub(super) fn entries(&self) -> impl Iterator<Item = &ElectionEntry> {
        self.queue.iter().map(|(entry, _)| entry)
    }

    /// The next change in the queue's history: a record was made or written.
    pub(super) fn put(&mut self, entry: ElectionEntry) {
        let mut queue = self.without(&entry.name);
        queue.push(entry);
        self.update(queue, None);
    }

    /// The next change in the queue's history: a record was deleted.
    pub(super) fn remove(&mut self, name: &str) {
        self.update(self.without(name), None);
    }

    /// The whole queue, after any number of changes. If records may have come and gone unseen, `unseen` is the lowest
    /// place that one of them can have had.
    pub(super) fn update(&mut self, mut queue: Vec<ElectionEntry>, unseen: Option<u64>) {
        queue.sort_by(|a, b| a.key().cmp(&b.key()));
        let queue = queue.into_iter().map(|entry| {
            let owner = self.owner_of(&entry);
            (entry, owner)
        });
        let queue = queue.collect();
        let before = std::mem::replace(&mut self.queue, queue);
        let is_lower = |entry: &ElectionEntry| entry.token.is_some_and(|token| token < self.highest);
        if (self.entries()).any(|entry| is_lower(entry) && find(&before, entry).is_none()) {
            self.record_rollback();
        }
        let numbers = self.entries().filter_map(|entry| entry.token);
        self.highest = numbers.fold(self.highest, u64::max);
        match &self.candidacy {
            Candidacy::Waiting { .. } if self.may_have_led(&before, unseen) => self.end(MISSED),
            Candidacy::Waiting { .. } => self.candidacy = self.first_term(),
            Candidacy::Leading { token, .. } if self.own_token() != Some(*token) => self.end_term(),
            Candidacy::Leading { .. } | Candidacy::Ended(_) => {}
        }
        // Behind a leader, two such records do no harm: the older one usually runs out before its turn.
        let own = self
            .queue
            .iter()
            .filter(|(_, owner)| *owner == EntryOwner::Process);
        if matches!(self.candidacy, Candidacy::Leading { .. }) && own.count() > 1 {
            self.end(TWICE);
        }
    }

    /// The service has lost a part of its history, so it may give numbers a second time.
    pub(super) fn record_rollback(&mut self) {
        self.end(WENT_BACK);
    }

    /// Names the new leader, if the queue shows it.
    fn end_term(&mut self) {
        let first = self.entries().next().and_then(|first| first.identity.as_ref());
        let reason = match first.filter(|identity| !identity.is_empty()) {
            Some(leader) => format!("{ENDED}, and {leader:?} leads now"),
            None => ENDED.to_owned(),
        };
        self.end(&reason);
    }

    fn end(&mut self, reason: &str) {
        if !matches!(self.candidacy, Candidacy::Ended(_)) {
            self.candidacy = Candidacy::Ended(reason.to_owned());
        }
    }

    fn without(&self, name: &str) -> Vec<ElectionEntry> {
        let others = self.entries().filter(|entry| entry.name != name);
        others.cloned().collect()
    }

    fn owner_of(&self, entry: &ElectionEntry) -> EntryOwner {
        match (find(&self.queue, entry), &entry.identity) {
            (Some(owner @ (EntryOwner::Earlier | EntryOwner::Process)), _) => owner,
            (_, Some(identity)) if self.identity.matches(identity) => EntryOwner::Process,
            (Some(EntryOwner::Other), _) => EntryOwner::Other,
            (_, Some(_)) if !entry.is_rewritten => EntryOwner::Other,
            _ => EntryOwner::Unknown,
        }
    }

    /// Whether a record that is gone now may have given the process a term.
    fn may_have_led(&self, before: &[(ElectionEntry, EntryOwner)], unseen: Option<u64>) -> bool {
        let has_waited = |gone: &ElectionEntry| {
            let mut older = self.entries().take_while(|entry| entry.position < gone.position);
            older.any(|entry| entry.recipe == gone.recipe)
        };
        let mut suspects = before
            .iter()
            .filter(|(_, owner)| matches!(owner, EntryOwner::Process | EntryOwner::Unknown));
        suspects.any(|(entry, _)| find(&self.queue, entry).is_none() && !has_waited(entry))
            || unseen.is_some_and(|position| {
                self.entries()
                    .next()
                    .is_none_or(|first| first.position >= position)
            })
    }

    /// The candidacy of a process that has never led before.
    fn first_term(&self) -> Candidacy {
        let leader = self.entries().next().and_then(|first| first.identity.clone());
        match self.own_token() {
            Some(token) => Candidacy::Leading {
                token,
                identity: leader.unwrap_or_default(),
            },
            None => Candidacy::Waiting {
                leader: leader.filter(|identity| !identity.is_empty()),
            },
        }
    }

    fn own_token(&self) -> Option<LockToken> {
        let (first, owner) = self.queue.first()?;
        first
            .token
            .filter(|_| *owner == EntryOwner::Process)
            .map(LockToken::of)
    }
}

impl ElectionEntry {
    fn key(&self) -> (u64, &str) {
        (self.position, &self.name)
    }
}

/// The owner of the same record in this queue. In a ZooKeeper node that was made anew, places and names can repeat.
fn find(queue: &[(ElectionEntry, EntryOwner)], entry: &ElectionEntry) -> Option<EntryOwner> {
    let at = queue.binary_search_by(|(known, _)| known.key().cmp(&entry.key()));
    let (known, owner) = &queue[at.ok()?];
    let is_same = known.token.zip(entry.token).is_none_or(|(a, b)| a == b);
    is_same.then_some(*owner)
}

const ENDED: &str = "its place at the head of the election's queue is gone";
const MISSED: &str = "it may have had a term that hold has not seen";
const TWICE: &str = "two contenders match --identity: the command has joined the election anew, or the pattern also \
                     matches another process";
const WENT_BACK: &str = "the tokens of the lock service have gone back; it was restored or replaced";

#[cfg(test)]
mod tests;
