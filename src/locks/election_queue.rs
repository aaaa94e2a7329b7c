//! Decides whether the user's process under `fencegate hold --follow` is the leader, in an election that is a queue
//! (etcd and ZooKeeper). The caller feeds in the queue's changes, which may have gaps. This file does no I/O.
//!
//! Contenders join at the end and may leave from any position. The oldest contender leads. So a deleted entry has
//! never led if an older entry is still there. Otherwise it may have led. If such an entry may have belonged to the
//! process, the process gets no fencing token any more, because only its first term as leader may have one.

use super::{Candidacy, IdentityPattern, LockToken};

/// One contender's entry in the queue: a key in etcd, or a node in ZooKeeper.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ElectionEntry {
    /// The sort key of the queue. A later entry has a higher position.
    pub(super) position: u64,
    pub(super) name: String,
    /// The id of the *recipe* that made the entry: the election algorithm of a client library. A contender may ignore
    /// entries of other recipes.
    pub(super) recipe: usize,
    /// The token of this entry. `None` if the entry could not be read, for example because it was deleted too soon.
    pub(super) token: Option<u64>,
    /// The contender's name. `None` if the entry could not be read.
    pub(super) identity: Option<String>,
    /// The entry was written again after its creation, so it may have had another identity before.
    pub(super) is_rewritten: bool,
}

/// What is known about one election since the process started.
pub(super) struct ElectionQueue {
    identity: IdentityPattern,
    /// The entries, oldest first.
    queue: Vec<(ElectionEntry, EntryOwner)>,
    /// The highest token so far.
    highest: u64,
    candidacy: Candidacy,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum EntryOwner {
    /// The entry is older than the process, so its identity doesn't count.
    Earlier,
    Other,
    /// The entry has matched `--identity`. A later change of its identity doesn't undo that.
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

    /// Records the queue as it is before the process starts.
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

    /// The entries, oldest first.
    pub(super) fn entries(&self) -> impl Iterator<Item = &ElectionEntry> {
        self.queue.iter().map(|(entry, _)| entry)
    }

    /// Applies the next event of the queue's history: an entry was created or written.
    pub(super) fn put(&mut self, entry: ElectionEntry) {
        let mut queue = self.without(&entry.name);
        queue.push(entry);
        self.update(queue, None);
    }

    /// Applies the next event of the queue's history: an entry was deleted.
    pub(super) fn remove(&mut self, name: &str) {
        self.update(self.without(name), None);
    }

    /// Replaces the whole queue, after any number of changes. If entries may have come and gone unobserved, `unseen` is
    /// the lowest position that such an entry can have had.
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
            Candidacy::Waiting { .. } if self.may_have_led(&before, unseen) => self.end(MISSED_TERM_REASON),
            Candidacy::Waiting { .. } => self.candidacy = self.first_term(),
            Candidacy::Leading { token, .. } if self.own_token() != Some(*token) => self.end_term(),
            Candidacy::Leading { .. } | Candidacy::Ended(_) => {}
        }
        // While another process leads, two matching entries are harmless: the older one usually expires unelected.
        let own = self
            .queue
            .iter()
            .filter(|(_, owner)| *owner == EntryOwner::Process);
        if matches!(self.candidacy, Candidacy::Leading { .. }) && own.count() > 1 {
            self.end(TWO_MATCHES);
        }
    }

    /// Ends the candidacy because the service has lost a part of its history, and may issue tokens a second time.
    pub(super) fn record_rollback(&mut self) {
        self.end(ROLLBACK_REASON);
    }

    /// Ends the candidacy because the term is over. The reason names the new leader, if the queue shows it.
    fn end_term(&mut self) {
        let first = self.entries().next().and_then(|first| first.identity.as_ref());
        let reason = match first.filter(|identity| !identity.is_empty()) {
            Some(leader) => format!("{TERM_ENDED_REASON}, and {leader:?} leads now"),
            None => TERM_ENDED_REASON.to_owned(),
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

    /// Whether an entry that is gone now may have made the process the leader.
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

/// Looks up the owner of the same entry in `queue`. It also compares the tokens, because positions and names can
/// repeat after a ZooKeeper node was deleted and created again.
fn find(queue: &[(ElectionEntry, EntryOwner)], entry: &ElectionEntry) -> Option<EntryOwner> {
    let at = queue.binary_search_by(|(known, _)| known.key().cmp(&entry.key()));
    let (known, owner) = &queue[at.ok()?];
    let is_same = known.token.zip(entry.token).is_none_or(|(a, b)| a == b);
    is_same.then_some(*owner)
}

const TERM_ENDED_REASON: &str = "its place at the head of the election's queue is gone";
const MISSED_TERM_REASON: &str = "it may have had a term that hold has not seen";
const TWO_MATCHES: &str = "two contenders match --identity: the command has joined the election anew, or the pattern also \
                     matches another process";
const ROLLBACK_REASON: &str = "the tokens of the lock service have gone back; it was restored or replaced";

#[cfg(test)]
mod tests;
