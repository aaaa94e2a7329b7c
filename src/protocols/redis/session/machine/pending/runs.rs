//! Saves work in long Redis pipelines. Consecutive commands that need the same flight (the permit to be sent) share one
//! entry in the queue of pending replies. Such a group is a *run*, and the commands after its first are its *followers*.
//!
//! Until a run is sent, its request covers only its first command. So the flight commits (its token is compared one last
//! time) before the server can have any command of the run. Commands that the socket has not taken whole are split off at
//! once, with a flight that has to commit again. Thus each command is compared when it is sent, as a single one is.

use std::collections::VecDeque;

use super::{MachineFlight, PendingReplies, PendingReply, ReplyKind};

/// What the queue knows about the followers of all its runs.
#[derive(Debug, Default)]
pub(super) struct RunFollowers {
    pub(super) count: usize,
    /// The lengths of the followers that were not sent, in their order.
    pub(super) unsent: VecDeque<u32>,
}

impl<F: MachineFlight> PendingReplies<F> {
    /// The number of commands that wait for a reply.
    #[inline]
    pub(super) fn commands(&self) -> usize {
        self.queue.len() + self.followers.count
    }

    /// Whether writes may form runs. In a short pipeline, each write keeps its own flight, so that the metrics count it.
    #[inline]
    pub(crate) fn takes_runs_of_writes(&self) -> bool {
        self.commands() >= RUNS_OF_WRITES_FROM
    }

    /// Adds a command of this length to the last entry. That entry must be plain, and its request must come right before
    /// the command in the outbox.
    #[inline(always)]
    pub(crate) fn extend_last(&mut self, len: u32) {
        if let Some(last) = self.queue.back_mut() {
            last.followers += 1;
            self.followers.count += 1;
            self.followers.unsent.push_back(len);
        }
    }

    /// The first command of the run at `index` was sent, and the socket has taken `sent` bytes in all.
    #[inline(never)]
    pub(super) fn record_run_sent(&mut self, index: usize, sent: u64) {
        let run = &mut self.queue[index];
        let mut left = run.followers;
        while left > 0
            && let Some(len) =
                (self.followers.unsent).pop_front_if(|len| run.range.end + u64::from(*len) <= sent)
        {
            run.range.end += u64::from(len);
            left -= 1;
        }
        self.split_off(index, left);
    }

    /// Lets the next request stand alone, so that it can be refused or admitted again.
    pub(crate) fn isolate_next(&mut self) {
        if let Some(index) = self.next_unsent_index() {
            self.split_off(index, self.queue[index].followers);
        }
    }

    /// Moves the last `count` commands of the run at `index` into a new run. They are the first unsent followers.
    fn split_off(&mut self, index: usize, count: u32) {
        if count == 0 {
            return;
        }
        let len = self.followers.unsent.pop_front();
        let len = len.expect("each follower has a length until it is sent");
        let run = &mut self.queue[index];
        let mut rest = run.twin();
        rest.range.start = run.range.end;
        rest.range.end = run.range.end + u64::from(len);
        rest.followers = count - 1;
        rest.sent = None;
        run.followers -= count;
        self.followers.count -= 1;
        self.queue.insert(index + 1, rest);
    }

    /// Takes one command from a run at the front. The run keeps its flight until its last reply.
    pub(super) fn pop_follower(&mut self) -> Option<PendingReply<F>> {
        let run = self.queue.front_mut().filter(|first| first.followers > 0)?;
        run.followers -= 1;
        self.followers.count -= 1;
        Some(run.twin())
    }

    /// Forgets the unsent followers, because the queue's entries from the first unsent one on were dropped.
    pub(super) fn forget_unsent_followers(&mut self) {
        self.followers.count -= self.followers.unsent.len();
        self.followers.unsent.clear();
    }
}

impl<F: MachineFlight> PendingReply<F> {
    /// An entry for another command of this run. Its flight has not committed.
    fn twin(&self) -> PendingReply<F> {
        PendingReply {
            sent: self.sent,
            is_timed: self.is_timed,
            resources: self.resources.clone(),
            ..PendingReply::new(ReplyKind::Plain, self.flight.twin(), self.range.clone())
        }
    }
}

const RUNS_OF_WRITES_FROM: usize = 64;
