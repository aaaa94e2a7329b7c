//! Where a process stands in an election that is a queue, as in etcd and ZooKeeper. Pure.
//!
//! Contenders join at the end and may leave from anywhere. The oldest one leads. So a record that is gone has never
//! led if an older record is still there. Without that proof it may have led, and if it may have been this process's,
//! the process gets no number any more.

use super::{Candidacy, Identity, Number};

/// A contender's key or node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Record {
    /// A later record has a higher place.
    pub(super) place: u64,
    pub(super) name: String,
    /// A contender may overlook the records of other recipes.
    pub(super) recipe: usize,
    /// `None` if the record could not be read. It may have been gone too soon.
    pub(super) number: Option<u64>,
    /// `None` if the record could not be read.
    pub(super) identity: Option<String>,
    /// It may have had another identity before.
    pub(super) is_rewritten: bool,
}

/// What is known about one election since the process started.
pub(super) struct Succession {
    identity: Identity,
    /// The oldest record is the first.
    queue: Vec<(Record, Owner)>,
    /// The highest number so far.
    highest: u64,
    candidacy: Candidacy,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Owner {
    /// The record is older than the process, so its identity doesn't count.
    Earlier,
    Other,
    /// The record has matched the pattern. A later identity doesn't change that.
    Process,
    Unknown,
}

impl Succession {
    pub(super) fn new(identity: Identity) -> Succession {
        Succession {
            identity,
            queue: Vec::new(),
            highest: 0,
            candidacy: Candidacy::Waits { leader: None },
        }
    }

    /// Notes the queue before the process starts.
    pub(super) fn begin(&mut self, mut queue: Vec<Record>) {
        queue.sort_by(|a, b| a.key().cmp(&b.key()));
        self.highest = queue.iter().filter_map(|record| record.number).max().unwrap_or(0);
        self.queue = queue.into_iter().map(|record| (record, Owner::Earlier)).collect();
        self.candidacy = self.first_term();
    }

    pub(super) fn candidacy(&self) -> &Candidacy {
        &self.candidacy
    }

    /// The oldest record is the first.
    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.queue.iter().map(|(record, _)| record)
    }

    /// The next change in the queue's history: a record was made or written.
    pub(super) fn put(&mut self, record: Record) {
        let mut queue = self.without(&record.name);
        queue.push(record);
        self.see(queue, None);
    }

    /// The next change in the queue's history: a record was deleted.
    pub(super) fn remove(&mut self, name: &str) {
        self.see(self.without(name), None);
    }

    /// The whole queue, after any number of changes. If records may have come and gone unseen, `unseen` is the lowest
    /// place that one of them can have had.
    pub(super) fn see(&mut self, mut queue: Vec<Record>, unseen: Option<u64>) {
        queue.sort_by(|a, b| a.key().cmp(&b.key()));
        let queue = queue.into_iter().map(|record| {
            let owner = self.owner_of(&record);
            (record, owner)
        });
        let queue = queue.collect();
        let before = std::mem::replace(&mut self.queue, queue);
        let is_lower = |record: &Record| record.number.is_some_and(|number| number < self.highest);
        if (self.records()).any(|record| is_lower(record) && find(&before, record).is_none()) {
            self.go_back();
        }
        let numbers = self.records().filter_map(|record| record.number);
        self.highest = numbers.fold(self.highest, u64::max);
        match &self.candidacy {
            Candidacy::Waits { .. } if self.may_have_led(&before, unseen) => self.end(MISSED),
            Candidacy::Waits { .. } => self.candidacy = self.first_term(),
            Candidacy::Leads { number, .. } if self.own_number() != Some(*number) => self.end_term(),
            Candidacy::Leads { .. } | Candidacy::Out(_) => {}
        }
        // Behind a leader, two such records do no harm: the older one usually runs out before its turn.
        let own = self.queue.iter().filter(|(_, owner)| *owner == Owner::Process);
        if matches!(self.candidacy, Candidacy::Leads { .. }) && own.count() > 1 {
            self.end(TWICE);
        }
    }

    /// The service has lost a part of its history, so it may give numbers a second time.
    pub(super) fn go_back(&mut self) {
        self.end(WENT_BACK);
    }

    /// Names the new leader, if the queue shows it.
    fn end_term(&mut self) {
        let first = self.records().next().and_then(|first| first.identity.as_ref());
        let reason = match first.filter(|identity| !identity.is_empty()) {
            Some(leader) => format!("{ENDED}, and {leader:?} leads now"),
            None => ENDED.to_owned(),
        };
        self.end(&reason);
    }

    fn end(&mut self, reason: &str) {
        if !matches!(self.candidacy, Candidacy::Out(_)) {
            self.candidacy = Candidacy::Out(reason.to_owned());
        }
    }

    fn without(&self, name: &str) -> Vec<Record> {
        let others = self.records().filter(|record| record.name != name);
        others.cloned().collect()
    }

    fn owner_of(&self, record: &Record) -> Owner {
        match (find(&self.queue, record), &record.identity) {
            (Some(owner @ (Owner::Earlier | Owner::Process)), _) => owner,
            (_, Some(identity)) if self.identity.matches(identity) => Owner::Process,
            (Some(Owner::Other), _) => Owner::Other,
            (_, Some(_)) if !record.is_rewritten => Owner::Other,
            _ => Owner::Unknown,
        }
    }

    /// Whether a record that is gone now may have given the process a term.
    fn may_have_led(&self, before: &[(Record, Owner)], unseen: Option<u64>) -> bool {
        let has_waited = |gone: &Record| {
            let mut older = self.records().take_while(|record| record.place < gone.place);
            older.any(|record| record.recipe == gone.recipe)
        };
        let mut suspects = before
            .iter()
            .filter(|(_, owner)| matches!(owner, Owner::Process | Owner::Unknown));
        suspects.any(|(record, _)| find(&self.queue, record).is_none() && !has_waited(record))
            || unseen.is_some_and(|place| self.records().next().is_none_or(|first| first.place >= place))
    }

    /// The candidacy of a process that has never led before.
    fn first_term(&self) -> Candidacy {
        let leader = self.records().next().and_then(|first| first.identity.clone());
        match self.own_number() {
            Some(number) => Candidacy::Leads {
                number,
                identity: leader.unwrap_or_default(),
            },
            None => Candidacy::Waits {
                leader: leader.filter(|identity| !identity.is_empty()),
            },
        }
    }

    fn own_number(&self) -> Option<Number> {
        let (first, owner) = self.queue.first()?;
        first.number.filter(|_| *owner == Owner::Process).map(Number::of)
    }
}

impl Record {
    fn key(&self) -> (u64, &str) {
        (self.place, &self.name)
    }
}

/// The owner of the same record in this queue. In a ZooKeeper node that was made anew, places and names can repeat.
fn find(queue: &[(Record, Owner)], record: &Record) -> Option<Owner> {
    let at = queue.binary_search_by(|(known, _)| known.key().cmp(&record.key()));
    let (known, owner) = &queue[at.ok()?];
    let is_same = known.number.zip(record.number).is_none_or(|(a, b)| a == b);
    is_same.then_some(*owner)
}

const ENDED: &str = "its place at the head of the election's queue is gone";
const MISSED: &str = "it may have had a term that hold has not seen";
const TWICE: &str = "two contenders match --identity: the command has joined the election anew, or the pattern also \
                     matches another process";
const WENT_BACK: &str = "the tokens of the lock service have gone back; it was restored or replaced";

#[cfg(test)]
mod tests;
