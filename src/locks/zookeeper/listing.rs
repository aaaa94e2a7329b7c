//! Lists the contenders of a ZooKeeper election. After a lost connection, `fencegate hold --follow` compares two
//! listings to tell whether a contender, perhaps the process that it runs, can have come and gone in between.
//!
//! ZooKeeper keeps no history, but each node counts the children that were ever created in it. That count is the next
//! child's sequence number. So if a number below the count is missing from the listing, that child has come and gone.

use futures_util::future::join_all;
use zookeeper_client::{Client, Error, Stat};

use super::queue::split_sequence;
use super::to_lock_error;
use crate::clients::warnings::warn;
use crate::locks::election_queue::ElectionEntry;

#[derive(Default, Debug)]
pub(super) struct ElectionListing {
    /// The nodes from the root down to the election's own.
    levels: Vec<PathLevel>,
    /// The contenders, as far as their names describe them. Their nodes are not read yet.
    pub(super) records: Vec<ElectionEntry>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PathLevel {
    Absent,
    /// This client may not read the node.
    Hidden,
    Node(NodeCounters),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct NodeCounters {
    /// The zxid (ZooKeeper's transaction id) of the node's creation.
    czxid: i64,
    /// The zxid of the last change among the node's children.
    pzxid: i64,
    /// How many children were ever created.
    made: u64,
}

impl ElectionListing {
    /// Lists the election in one round trip. The member first syncs with its leader, which may have been replaced. That
    /// risk is accepted: a check through the quorum would add an entry to ZooKeeper's log for each poll.
    pub(super) async fn read(client: &Client, path: &str) -> Result<ElectionListing, Error> {
        // Each request is sent at the call, and not at the `await`. The responses keep that order.
        let synced = client.sync("/");
        let parents = path.match_indices('/').map(|(at, _)| &path[..at.max(1)]);
        let parents = join_all(parents.map(|parent| client.check_stat(parent)));
        let listed = client.get_children(path);
        synced.await?;
        let (names, own) = match listed.await {
            Ok((names, stat)) => (names, Some(stat)),
            Err(Error::NoNode) => (Vec::new(), None),
            Err(error) => return Err(error),
        };
        let levels = parents.await.into_iter().chain([Ok(own)]).map(PathLevel::of);
        Ok(ElectionListing {
            levels: levels.collect::<Result<_, _>>()?,
            records: names.iter().filter_map(|name| contender(name)).collect(),
        })
    }

    /// The sequence number of the next child.
    pub(super) fn next_position(&self) -> u64 {
        match self.levels.last() {
            Some(PathLevel::Node(own)) => own.made,
            _ => 0,
        }
    }

    /// Whether ZooKeeper has lost changes that it had shown `before`.
    pub(super) fn is_behind(&self, before: &ElectionListing) -> bool {
        let mut pairs = self.levels.iter().zip(&before.levels);
        pairs.any(
            |pair| matches!(pair, (PathLevel::Node(now), PathLevel::Node(then)) if now.pzxid < then.pzxid),
        )
    }

    /// The lowest sequence number of a contender that may have come and gone since `before`. The contenders below `next`
    /// are known.
    pub(super) fn first_unseen(&self, before: &ElectionListing, next: u64) -> Option<u64> {
        if !self.continues(before) {
            return Some(0);
        }
        (next..self.next_position())
            .find(|position| self.records.iter().all(|record| record.position != *position))
    }

    /// Whether the election's node was not deleted since `before`, which would have erased its count. If the node didn't
    /// exist then, the counts of its parents must show that it was created once at most.
    fn continues(&self, before: &ElectionListing) -> bool {
        let Some(top) = before
            .levels
            .iter()
            .rposition(|level| *level != PathLevel::Absent)
        else {
            return false;
        };
        let mut made = match (before.levels[top], self.levels[top]) {
            (PathLevel::Node(then), PathLevel::Node(now)) if then.czxid == now.czxid => then.made,
            _ => return false,
        };
        for pair in self.levels[top..].windows(2) {
            match pair {
                [PathLevel::Node(parent), PathLevel::Node(child)]
                    if parent.made == made + 1 && child.czxid <= parent.pzxid =>
                {
                    made = 0;
                }
                [PathLevel::Node(parent), PathLevel::Absent] if parent.made == made => {
                    return self.levels.last() == Some(&PathLevel::Absent);
                }
                _ => return false,
            }
        }
        true
    }
}

impl PathLevel {
    fn of(stat: Result<Option<Stat>, Error>) -> Result<PathLevel, Error> {
        Ok(match stat {
            Ok(Some(stat)) => PathLevel::Node(NodeCounters {
                czxid: stat.czxid,
                pzxid: stat.pzxid,
                // `cversion` counts both the creation and the deletion of a child.
                made: u64::from(stat.cversion.wrapping_add(stat.num_children).cast_unsigned() / 2),
            }),
            Ok(None) => PathLevel::Absent,
            Err(Error::NoAuth) => PathLevel::Hidden,
            Err(error) => return Err(error),
        })
    }
}

/// Builds a queue entry from a child's name alone. `None` if the child is no contender.
pub(super) fn contender(name: &str) -> Option<ElectionEntry> {
    let (start, position) = split_sequence(name).filter(|_| !name.contains('/'))?;
    Some(ElectionEntry {
        position,
        name: name.to_owned(),
        recipe: RECIPES.iter().position(|end| start.ends_with(end))?,
        token: None,
        identity: None,
        is_rewritten: false,
    })
}

/// Reads the node, and adds its token and its identity to the entry, unless the node is gone or unreadable.
pub(super) async fn read_entry_data(
    client: &Client,
    path: &str,
    mut record: ElectionEntry,
) -> Result<ElectionEntry, Error> {
    match client.get_data(&format!("{path}/{}", record.name)).await {
        Ok((data, stat)) => {
            record.token = Some(stat.czxid.unsigned_abs());
            record.identity = Some(String::from_utf8_lossy(&data).into_owned());
            record.is_rewritten = stat.version != 0;
        }
        Err(Error::NoNode) => {}
        Err(error @ Error::NoAuth) => warn(&to_lock_error(&error, &format!("{path}/*")).to_string()),
        Err(error) => return Err(error),
    }
    Ok(record)
}

/// The text before the sequence number in each election algorithm (recipe): Curator's `LeaderLatch`, its
/// `LeaderSelector` and mutex, kazoo's `Election` and `Lock`, and kazoo's `ReadLock`, for which a `WriteLock` waits.
const RECIPES: [&str; 4] = ["latch-", "lock-", "__lock__", "__rlock__"];

#[cfg(test)]
mod tests {
    use super::PathLevel::{Absent, Hidden};
    use super::{ElectionListing, NodeCounters, PathLevel, contender};

    fn node(czxid: i64, pzxid: i64, made: u64) -> PathLevel {
        PathLevel::Node(NodeCounters { czxid, pzxid, made })
    }

    fn listing(levels: &[PathLevel], places: &[u64]) -> ElectionListing {
        let record = |position: &u64| contender(&format!("_c_a-latch-{position:010}")).unwrap();
        ElectionListing {
            levels: levels.to_vec(),
            records: places.iter().map(record).collect(),
        }
    }

    #[test]
    fn a_missing_sequence_number_or_a_new_parent_shows_a_gap() {
        let before = listing(&[Hidden, node(5, 9, 3)], &[2]);
        for (own, places, unseen) in [
            (node(5, 12, 3), &[][..], None),
            (node(5, 12, 5), &[3, 4], None),
            (node(5, 12, 6), &[2, 3, 5], Some(4)),
            (node(11, 12, 3), &[2], Some(0)),
            (Absent, &[], Some(0)),
        ] {
            let now = listing(&[Hidden, own], places);
            assert_eq!(now.first_unseen(&before, 3), unseen, "{now:?}");
            assert!(!now.is_behind(&before));
        }
        assert!(listing(&[Hidden, node(5, 8, 3)], &[2]).is_behind(&before));
    }

    #[test]
    fn the_parents_show_whether_a_missing_node_was_made_only_once() {
        let before = listing(&[node(0, 4, 2), Absent, Absent], &[]);
        for (levels, places, unseen) in [
            ([node(0, 4, 2), Absent, Absent], &[][..], None),
            ([node(0, 7, 3), node(7, 7, 0), Absent], &[], None),
            ([node(0, 7, 3), node(7, 8, 1), node(8, 9, 1)], &[0], None),
            ([node(0, 7, 3), node(7, 8, 1), node(8, 11, 2)], &[1], Some(0)),
            ([node(0, 7, 3), node(7, 12, 2), node(12, 13, 1)], &[0], Some(0)),
            ([node(0, 12, 3), Absent, Absent], &[], Some(0)),
            ([node(0, 7, 3), Hidden, node(8, 9, 1)], &[0], Some(0)),
        ] {
            assert_eq!(
                listing(&levels, places).first_unseen(&before, 0),
                unseen,
                "{levels:?}"
            );
        }
    }

    #[test]
    fn only_the_nodes_of_known_recipes_are_contenders() {
        for name in [
            "config",
            "member-0000000001",
            "latch-1",
            "a/lock-0000000001",
            "lock--2147483648",
        ] {
            assert_eq!(contender(name), None, "{name}");
        }
    }
}
