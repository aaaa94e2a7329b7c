//! Finds among thousands of rules the few that could take a request, or that could share requests with another
//! rule. The index only leaves rules out: the caller still tries each rule that it names.
//!
//! It is a tree. A node sorts its rules by what they demand at one edge of one field, for example by the start
//! of the first segment. A request goes only into the branches whose keys it has. Rules without a demand at
//! that edge are sorted by another edge, or stay in the node.

mod demands;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

pub use self::demands::Demands;
use self::demands::{Edge, Key};
pub(crate) use self::demands::{Field, Seen, Sketch};

/// A node of the tree. It knows rules by their places in a list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    /// The rules that are in no branch, in order.
    rules: Vec<usize>,
    forks: Vec<Fork>,
}

#[derive(Clone, Debug)]
struct Fork {
    edge: Edge,
    /// Sorted by their keys.
    branches: Vec<Branch>,
}

#[derive(Clone, Debug)]
struct Branch {
    key: Key,
    /// The branch with the longest key that this key begins with.
    shorter: Option<usize>,
    node: Index,
}

/// To try so many rules is no slower than a fork.
pub(crate) const FEW: usize = 8;
/// These bound the time to build the tree, and the forks that a request can meet.
const DEPTH_MAX: usize = 6;
const FORKS_MAX: usize = 16;

type Enter<'e> = &'e mut dyn FnMut(&Index);

impl Index {
    /// The index of the rules with these demands.
    pub(crate) fn new(demands: &[Demands]) -> Index {
        Index::node(demands, (0..demands.len()).collect(), &[])
    }

    /// The first rule that `takes` a request. `see` says what the request has in a field.
    pub(crate) fn first<'a>(
        &self,
        see: impl Fn(&Field) -> Seen<'a>,
        takes: impl FnMut(usize) -> bool,
    ) -> Option<usize> {
        let pick = |fork: &Fork, enter: Enter<'_>| match see(&fork.edge.field) {
            Seen::Value(value) => fork.starts_of(&fork.edge.of(&value), enter),
            Seen::Unclear => fork.extensions_of(&[], enter),
            Seen::Absent => {}
        };
        self.lowest(&pick, takes)
    }

    /// The first rule that `covers` one with these demands. Such a rule demands no more than it.
    pub(crate) fn first_cover(&self, of: &Demands, covers: impl FnMut(usize) -> bool) -> Option<usize> {
        let pick = |fork: &Fork, enter: Enter<'_>| {
            if let Some([key, ..]) = of.at(&fork.edge) {
                fork.starts_of(key, enter);
            }
        };
        self.lowest(&pick, covers)
    }

    /// The first rule that `meets` one with these demands.
    pub(crate) fn first_meeting(&self, of: &Demands, meets: impl FnMut(usize) -> bool) -> Option<usize> {
        let pick = |fork: &Fork, enter: Enter<'_>| match of.at(&fork.edge) {
            None => fork.extensions_of(&[], enter),
            Some(keys) => keys.iter().for_each(|key| {
                fork.starts_of(key, enter);
                fork.extensions_of(key, enter);
            }),
        };
        self.lowest(&pick, meets)
    }

    fn lowest(&self, pick: &impl Fn(&Fork, Enter<'_>), mut fits: impl FnMut(usize) -> bool) -> Option<usize> {
        let mut lowest = None;
        self.walk(pick, &mut |rules| {
            let end = lowest.unwrap_or(usize::MAX);
            let mut earlier = rules.iter().copied().take_while(|at| *at < end);
            lowest = earlier.find(|at| fits(*at)).or(lowest);
        });
        lowest
    }

    fn walk(&self, pick: &impl Fn(&Fork, Enter<'_>), found: &mut impl FnMut(&[usize])) {
        for fork in &self.forks {
            pick(fork, &mut |node| node.walk(pick, found));
        }
        found(&self.rules);
    }

    /// `above` are the edges by which these rules were sorted into this node.
    fn node(demands: &[Demands], mut rules: Vec<usize>, above: &[&Edge]) -> Index {
        let mut forks = Vec::new();
        while rules.len() > FEW
            && above.len() < DEPTH_MAX
            && forks.len() < FORKS_MAX
            && let Some(edge) = best_edge(demands, &rules, above)
        {
            let mut by_key: BTreeMap<&Key, Vec<usize>> = BTreeMap::new();
            rules.retain(|at| {
                let keys = demands[*at].at(edge);
                for key in keys.unwrap_or_default() {
                    by_key.entry(key).or_default().push(*at);
                }
                keys.is_none()
            });
            let above = [above, &[edge]].concat();
            let nodes = by_key.into_iter();
            let nodes = nodes.map(|(key, rules)| (key.clone(), Index::node(demands, rules, &above)));
            forks.push(Fork::new(edge.clone(), nodes));
        }
        Index { rules, forks }
    }
}

/// The edge at which these rules demand the most different keys, if any tells them apart.
fn best_edge<'d>(demands: &'d [Demands], rules: &[usize], above: &[&Edge]) -> Option<&'d Edge> {
    let mut keys: HashMap<&Edge, HashSet<&Key>> = HashMap::new();
    let all = rules.iter().flat_map(|at| demands[*at].iter());
    for (edge, demanded) in all.filter(|(edge, _)| !above.contains(edge)) {
        keys.entry(edge).or_default().extend(demanded);
    }
    let counts = keys.into_iter().map(|(edge, keys)| (Reverse(keys.len()), edge));
    counts
        .min()
        .filter(|(count, _)| count.0 > 1)
        .map(|(_, edge)| edge)
}

impl Fork {
    fn new(edge: Edge, sorted: impl Iterator<Item = (Key, Index)>) -> Fork {
        let mut branches: Vec<Branch> = Vec::new();
        for (key, node) in sorted {
            let shorter = chain(&branches).find(|at| key.starts_with(&branches[*at].key));
            branches.push(Branch { key, shorter, node });
        }
        Fork { edge, branches }
    }

    /// Enters the branches whose keys `key` begins with.
    fn starts_of(&self, key: &[u8], enter: Enter<'_>) {
        let lower = &self.branches[..self.branches.partition_point(|branch| *branch.key <= *key)];
        let near = chain(lower).map(|at| &lower[at]);
        near.filter(|branch| key.starts_with(&branch.key))
            .for_each(|branch| enter(&branch.node));
    }

    /// Enters the branches whose keys begin with `key` and are longer.
    fn extensions_of(&self, key: &[u8], enter: Enter<'_>) {
        let higher = &self.branches[self.branches.partition_point(|branch| *branch.key <= *key)..];
        let longer = higher.iter().take_while(|branch| branch.key.starts_with(key));
        longer.for_each(|branch| enter(&branch.node));
    }
}

/// The last branch, and those whose keys its key begins with. If a key is sorted right behind these branches, all
/// keys that it begins with are in this chain.
fn chain(branches: &[Branch]) -> impl Iterator<Item = usize> {
    std::iter::successors(branches.len().checked_sub(1), |at| branches[*at].shorter)
}
