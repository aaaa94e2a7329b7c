//! Reads the nodes below a lock's path in ZooKeeper, and decides which of them holds the lock. Other libraries may use
//! the same path, each with its own algorithm (*recipe*):
//!
//! | name | made by | waits for `hold` |
//! | --- | --- | --- |
//! | `…lock-N` | `hold`, Curator's mutex and `LeaderSelector`, go-zookeeper | yes |
//! | `…__lock__N`, `…__rlock__N` | kazoo's locks and `Election`, `hold` | yes |
//! | `…__READ__N`, `…__WRIT__N`, `…latch-N`, `leases/…lease-N` | Curator's other recipes | no |
//! | any other ephemeral `…N`, as `x-SESSION-N` or `n_N` | ZooKeeper's own recipes, and others | maybe |
//!
//! `N` is a sequence number. The nodes of the first two rows wait for each other, and form the *line*. The others are
//! *foreign*. A node that has or has had children belongs to other locks, and `PARTIES-round` to a barrier. Any other
//! node is unknown, and keeps the lock from counting as free.

use futures_util::future::join_all;
use zookeeper_client::{Client, Error, Stat};

use crate::locks::{LockState, LockToken};

#[derive(Default, Debug)]
pub(super) struct LockQueue {
    /// The names of the nodes that wait for each other, in the order of their sequence numbers.
    pub(super) line: Vec<String>,
    /// The `czxid` (the id of the creating transaction) of the first node of the line, if this client may read it.
    head: Option<i64>,
    foreign: Vec<ForeignNode>,
}

/// A node outside the line. Its owner may believe that it holds the lock, whichever nodes are in the line.
#[derive(Debug)]
pub(super) struct ForeignNode {
    pub(super) path: String,
    /// `None` if this client may not read the node.
    czxid: Option<i64>,
    pub(super) kind: ForeignNodeKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ForeignNodeKind {
    /// A node of another lock recipe, in which the oldest node holds the lock.
    Recipe,
    /// An ephemeral node without a sequence number.
    Unknown,
    /// An unknown node that may never vanish: it is not ephemeral, or can't be read.
    Stray,
}

/// Where a node of the line stands, and what its owner has to do.
#[derive(Debug)]
pub(super) enum QueuePosition<'a> {
    /// The owner holds the lock, with this token.
    Holder(u64),
    /// The owner waits for the node with this name.
    Behind(&'a str),
    BehindForeign(&'a ForeignNode),
    /// The owner must go to the end of the line. A younger foreign node may hold the lock, so the next holder needs a
    /// higher token. The foreign node may also be waiting for the owner's node.
    Yield,
    /// The node is not in the line, or can't be read.
    Gone,
}

impl LockQueue {
    pub(super) async fn read(client: &Client, path: &str) -> Result<LockQueue, Error> {
        loop {
            if let Some(queue) = LockQueue::try_read(client, path).await? {
                return Ok(queue);
            }
        }
    }

    /// One attempt to read the queue. `None` if a node has vanished meanwhile, so that another one may hold the lock.
    async fn try_read(client: &Client, path: &str) -> Result<Option<LockQueue>, Error> {
        let leases = format!("{path}/{LEASES}");
        let (listed, leases) = tokio::join!(client.get_children(path), client.list_children(&leases));
        let names = match listed {
            Err(Error::NoNode) => return Ok(Some(LockQueue::default())),
            Ok((_, stat)) if stat.ephemeral_owner != 0 => {
                return Ok(Some(LockQueue::of_one_node(path, &stat)));
            }
            listed => listed?.0,
        };
        let leases = match leases {
            Err(Error::NoNode) => Vec::new(),
            leases => leases?,
        };
        let leases = leases.iter().filter(|name| is_lease(name));
        let leases = leases.map(|name| format!("{LEASES}/{name}"));
        let line = line_of(&names);
        let others = names
            .into_iter()
            .filter(|name| sequence_of(name).is_none() && !is_round(name));
        let names = line.first().cloned().into_iter().chain(others).chain(leases);
        let paths: Vec<String> = names.map(|name| format!("{path}/{name}")).collect();
        let stats = join_all(paths.iter().map(|path| client.check_stat(path))).await;
        let mut queue = LockQueue {
            line,
            ..LockQueue::default()
        };
        for (at, (path, stat)) in paths.into_iter().zip(stats).enumerate() {
            let stat = match stat {
                Ok(None) => return Ok(None),
                Err(Error::NoAuth) => None,
                stat => stat?,
            };
            match at == 0 && !queue.line.is_empty() {
                true => queue.head = stat.map(|stat| stat.czxid),
                false => queue.foreign.extend(ForeignNode::of(path, stat.as_ref())),
            }
        }
        Ok(Some(queue))
    }

    /// The queue for the simplest recipe, in which the holder creates the lock's own path as an ephemeral node.
    fn of_one_node(path: &str, stat: &Stat) -> LockQueue {
        let node = ForeignNode {
            path: path.to_owned(),
            czxid: Some(stat.czxid),
            kind: ForeignNodeKind::Recipe,
        };
        LockQueue {
            foreign: vec![node],
            ..LockQueue::default()
        }
    }

    pub(super) fn position_of(&self, node: &str) -> QueuePosition<'_> {
        match (self.line.iter().position(|name| name == node), self.head) {
            (None, _) | (Some(0), None) => QueuePosition::Gone,
            (Some(0), Some(own)) => match self.foreign.iter().min_by_key(|other| other.czxid) {
                None => QueuePosition::Holder(own.unsigned_abs()),
                Some(oldest) if oldest.czxid < Some(own) => QueuePosition::BehindForeign(oldest),
                Some(_) => QueuePosition::Yield,
            },
            (Some(at), _) => QueuePosition::Behind(&self.line[at - 1]),
        }
    }

    pub(super) fn state(&self) -> LockState {
        let czxid = match self.foreign_in_front() {
            None if self.line.is_empty() => return LockState::Free(None),
            None => self.head,
            Some(other) => other.czxid.filter(|_| other.kind == ForeignNodeKind::Recipe),
        };
        czxid.map_or(LockState::Unclear, |czxid| {
            LockState::Held(LockToken::of(czxid.unsigned_abs()))
        })
    }

    /// The oldest foreign node, unless the first node of the line holds the lock.
    pub(super) fn foreign_in_front(&self) -> Option<&ForeignNode> {
        // Only `fencegate hold` waits for a stray node. Other libraries ignore it, so their node can hold the lock.
        let has_holder = self
            .foreign
            .iter()
            .any(|other| other.kind == ForeignNodeKind::Recipe)
            || !self.line.is_empty() && !self.begins_with_hold();
        let others = self.foreign.iter();
        let others = others.filter(|other| !(has_holder && other.kind == ForeignNodeKind::Stray));
        let oldest = others.min_by_key(|other| other.czxid);
        oldest.filter(|oldest| self.line.is_empty() || oldest.czxid < self.head)
    }

    /// Whether the line begins with the two nodes of one `fencegate hold` process (see [`NAME_SUFFIXES`]).
    fn begins_with_hold(&self) -> bool {
        let id = |at: usize| {
            split_sequence(self.line.get(at)?)?
                .0
                .strip_suffix(NAME_SUFFIXES[at])
        };
        id(0).is_some() && id(0) == id(1)
    }
}

impl ForeignNode {
    /// Classifies a node outside the line. `None` if it is the parent of other locks.
    fn of(path: String, stat: Option<&Stat>) -> Option<ForeignNode> {
        let kind = match stat {
            Some(stat) if stat.ephemeral_owner != 0 && split_sequence(&path).is_some() => {
                ForeignNodeKind::Recipe
            }
            Some(stat) if stat.ephemeral_owner != 0 => ForeignNodeKind::Unknown,
            Some(stat) if stat.num_children > 0 || stat.cversion != 0 => return None,
            _ => ForeignNodeKind::Stray,
        };
        let czxid = stat.map(|stat| stat.czxid);
        Some(ForeignNode { path, czxid, kind })
    }

    /// The warning for the user if this node blocks the lock. A node of a known recipe needs none.
    pub(super) fn warning(&self) -> Option<String> {
        (self.kind != ForeignNodeKind::Recipe).then(|| {
            format!(
                "the node {:?} belongs to no known lock recipe, or can't be read, so the lock above it does \
                 not count as free; delete the node, or give the lock a path of its own",
                self.path
            )
        })
    }
}

/// Selects the nodes that wait for each other, and sorts them by their sequence numbers.
pub(super) fn line_of(names: &[String]) -> Vec<String> {
    let mut line: Vec<_> = names
        .iter()
        .filter_map(|name| Some((sequence_of(name)?, name)))
        .collect();
    line.sort_unstable();
    line.into_iter().map(|(_, name)| name.clone()).collect()
}

/// The sequence number of a node. `None` if the node doesn't belong in the line.
pub(super) fn sequence_of(name: &str) -> Option<u64> {
    let (start, sequence) = split_sequence(name)?;
    let is_in_line = ["lock-", "__lock__", "__rlock__"]
        .iter()
        .any(|end| start.ends_with(end));
    is_in_line.then_some(sequence)
}

/// Splits a name into its prefix and the sequence number that ZooKeeper has appended.
pub(super) fn split_sequence(name: &str) -> Option<(&str, u64)> {
    let (start, digits) = name.split_at_checked(name.len().checked_sub(10)?)?;
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
    Some((start, digits.parse().ok().filter(|_| is_number)?))
}

/// The paths of the locks whose state can change when this node is created or deleted.
pub(super) fn affected_lock_paths(path: &str) -> impl Iterator<Item = &str> {
    let (parent, name) = path.rsplit_once('/').unwrap_or_default();
    let semaphore = parent
        .strip_suffix(LEASES)
        .and_then(|rest| rest.strip_suffix('/'));
    let itself = sequence_of(name).is_none().then_some(path);
    [Some(parent), semaphore, itself].into_iter().flatten()
}

fn is_lease(name: &str) -> bool {
    split_sequence(name).is_some_and(|(start, _)| start.ends_with("lease-"))
}

fn is_round(name: &str) -> bool {
    name.strip_suffix("-round")
        .is_some_and(|parties| parties.parse::<usize>().is_ok())
}

/// `fencegate hold` creates two nodes, and these are the texts before their sequence numbers. Curator recognizes only
/// the first text, and kazoo only the second, so no single name suits both. Each library ignores the other node.
pub(super) const NAME_SUFFIXES: [&str; 2] = ["-lock-", "__lock__"];
/// The child in which Curator's semaphores keep their holders.
const LEASES: &str = "leases";

#[cfg(test)]
mod tests {
    use super::{ForeignNode, ForeignNodeKind, LockQueue, LockState, LockToken, QueuePosition, line_of};

    const HOLD: [&str; 2] = ["_c_a-lock-0000000007", "_c_a__lock__0000000008"];

    /// Builds a queue whose first node in the line has the `czxid` 50.
    fn queue(line: &[&str], kind: ForeignNodeKind, czxid: i64) -> LockQueue {
        let path = String::new();
        let czxid = Some(czxid);
        LockQueue {
            line: line.iter().map(|name| (*name).to_owned()).collect(),
            head: line.first().map(|_| 50),
            foreign: vec![ForeignNode { path, czxid, kind }],
        }
    }

    #[test]
    fn the_line_is_in_the_order_of_the_sequence_whatever_the_library() {
        let names = [
            HOLD[0],
            "x",
            "block-a",
            "é__rlock__0000000003",
            "lock-0000000005",
            "ééééé1",
        ];
        assert_eq!(
            line_of(&names.map(str::to_owned)),
            ["é__rlock__0000000003", "lock-0000000005", HOLD[0]]
        );
    }

    #[test]
    fn hold_waits_for_an_older_foreign_node_and_goes_behind_a_younger_one() {
        for kind in [
            ForeignNodeKind::Recipe,
            ForeignNodeKind::Unknown,
            ForeignNodeKind::Stray,
        ] {
            assert!(matches!(
                queue(&HOLD, kind, 40).position_of(HOLD[0]),
                QueuePosition::BehindForeign(_)
            ));
            assert!(matches!(
                queue(&HOLD, kind, 60).position_of(HOLD[0]),
                QueuePosition::Yield
            ));
        }
    }

    #[test]
    fn an_unknown_node_in_front_makes_the_lock_neither_free_nor_the_waiters() {
        let held = |number| LockState::Held(LockToken::of(number));
        for kind in [ForeignNodeKind::Unknown, ForeignNodeKind::Stray] {
            assert_eq!(queue(&[], kind, 40).state(), LockState::Unclear);
            assert_eq!(queue(&HOLD, kind, 40).state(), LockState::Unclear);
            assert_eq!(queue(&HOLD, kind, 60).state(), held(50));
        }
        assert_eq!(queue(&HOLD, ForeignNodeKind::Recipe, 40).state(), held(40));
        assert_eq!(queue(&HOLD[..1], ForeignNodeKind::Stray, 40).state(), held(50));
    }
}
