//! An index that finds among thousands of rules the few that could match a request, or that could overlap with another
//! rule. The index only filters: the caller still tries each rule that it returns.
//!
//! The index is a tree. A node sorts its rules by the text that they require at one *anchor*, which is the start or the
//! end of one field, for example the start of the first path segment. A lookup enters only the branches whose text the
//! request has there. Rules without a constraint at that anchor are sorted by another anchor, or stay in the node.

mod constraints;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

use self::constraints::{FieldAnchor, IndexKey};
pub(crate) use self::constraints::{IndexField, IndexValue, PatternSketch, RuleConstraints};

/// A node of the tree. It refers to rules by their positions in the caller's list.
#[derive(Clone, Debug, Default)]
pub(crate) struct RuleIndex {
    /// The rules that are in no branch, in order.
    rules: Vec<usize>,
    forks: Vec<IndexFork>,
}

#[derive(Clone, Debug)]
/// The rules of a node that have a constraint at one anchor, with a branch for each text that they require there.
struct IndexFork {
    anchor: FieldAnchor,
    /// Sorted by their keys.
    branches: Vec<IndexBranch>,
}

#[derive(Clone, Debug)]
struct IndexBranch {
    key: IndexKey,
    /// The branch with the longest key that this key begins with.
    longest_prefix: Option<usize>,
    node: RuleIndex,
}

/// Up to this many rules, a linear search is no slower than a fork.
pub(crate) const LINEAR_SEARCH_MAX: usize = 8;
/// The limits on depth and forks bound the time to build the tree, and the number of forks that a lookup visits.
const DEPTH_MAX: usize = 6;
const FORKS_MAX: usize = 16;

type NodeVisitor<'e> = &'e mut dyn FnMut(&RuleIndex);

impl RuleIndex {
    /// Builds the index from the constraints of each rule.
    pub(crate) fn new(constraints: &[RuleConstraints]) -> RuleIndex {
        RuleIndex::node(constraints, (0..constraints.len()).collect(), &[])
    }

    /// The position of the first rule for which `takes` is true. `value_of` gives the request's value for a field.
    pub(crate) fn first<'a>(
        &self,
        value_of: impl Fn(&IndexField) -> IndexValue<'a>,
        takes: impl FnMut(usize) -> bool,
    ) -> Option<usize> {
        let pick = |fork: &IndexFork, enter: NodeVisitor<'_>| match value_of(&fork.anchor.field) {
            IndexValue::Value(value) => fork.visit_prefixes_of(&fork.anchor.of(&value), enter),
            IndexValue::Unclear => fork.visit_extensions_of(&[], enter),
            IndexValue::Absent => {}
        };
        self.lowest(&pick, takes)
    }

    /// The position of the first rule for which `covers` is true. Only rules whose constraints are no stricter than
    /// `of` are tried.
    pub(crate) fn first_cover(
        &self,
        of: &RuleConstraints,
        covers: impl FnMut(usize) -> bool,
    ) -> Option<usize> {
        let pick = |fork: &IndexFork, enter: NodeVisitor<'_>| {
            if let Some([key, ..]) = of.at(&fork.anchor) {
                fork.visit_prefixes_of(key, enter);
            }
        };
        self.lowest(&pick, covers)
    }

    /// The position of the first rule for which `meets` is true. Only rules that may overlap with `of` are tried.
    pub(crate) fn first_overlapping(
        &self,
        of: &RuleConstraints,
        meets: impl FnMut(usize) -> bool,
    ) -> Option<usize> {
        let pick = |fork: &IndexFork, enter: NodeVisitor<'_>| match of.at(&fork.anchor) {
            None => fork.visit_extensions_of(&[], enter),
            Some(keys) => keys.iter().for_each(|key| {
                fork.visit_prefixes_of(key, enter);
                fork.visit_extensions_of(key, enter);
            }),
        };
        self.lowest(&pick, meets)
    }

    /// The lowest position for which `fits` is true. `pick` chooses the branches to enter at each fork.
    fn lowest(
        &self,
        pick: &impl Fn(&IndexFork, NodeVisitor<'_>),
        mut fits: impl FnMut(usize) -> bool,
    ) -> Option<usize> {
        let mut lowest = None;
        self.walk(pick, &mut |rules| {
            let end = lowest.unwrap_or(usize::MAX);
            let mut earlier = rules.iter().copied().take_while(|at| *at < end);
            lowest = earlier.find(|at| fits(*at)).or(lowest);
        });
        lowest
    }

    fn walk(&self, pick: &impl Fn(&IndexFork, NodeVisitor<'_>), found: &mut impl FnMut(&[usize])) {
        for fork in &self.forks {
            pick(fork, &mut |node| node.walk(pick, found));
        }
        found(&self.rules);
    }

    /// Builds a node. `above` are the anchors by which these rules were already sorted.
    fn node(constraints: &[RuleConstraints], mut rules: Vec<usize>, above: &[&FieldAnchor]) -> RuleIndex {
        let mut forks = Vec::new();
        while rules.len() > LINEAR_SEARCH_MAX
            && above.len() < DEPTH_MAX
            && forks.len() < FORKS_MAX
            && let Some(anchor) = best_anchor(constraints, &rules, above)
        {
            let mut by_key: BTreeMap<&IndexKey, Vec<usize>> = BTreeMap::new();
            rules.retain(|at| {
                let keys = constraints[*at].at(anchor);
                for key in keys.unwrap_or_default() {
                    by_key.entry(key).or_default().push(*at);
                }
                keys.is_none()
            });
            let above = [above, &[anchor]].concat();
            let nodes = by_key.into_iter();
            let nodes = nodes.map(|(key, rules)| (key.clone(), RuleIndex::node(constraints, rules, &above)));
            forks.push(IndexFork::new(anchor.clone(), nodes));
        }
        RuleIndex { rules, forks }
    }
}

/// The anchor at which these rules require the most different keys. `None` if no anchor tells them apart.
fn best_anchor<'d>(
    constraints: &'d [RuleConstraints],
    rules: &[usize],
    above: &[&FieldAnchor],
) -> Option<&'d FieldAnchor> {
    let mut keys: HashMap<&FieldAnchor, HashSet<&IndexKey>> = HashMap::new();
    let all = rules.iter().flat_map(|at| constraints[*at].iter());
    for (anchor, demanded) in all.filter(|(anchor, _)| !above.contains(anchor)) {
        keys.entry(anchor).or_default().extend(demanded);
    }
    let counts = keys
        .into_iter()
        .map(|(anchor, keys)| (Reverse(keys.len()), anchor));
    counts
        .min()
        .filter(|(count, _)| count.0 > 1)
        .map(|(_, anchor)| anchor)
}

impl IndexFork {
    fn new(anchor: FieldAnchor, sorted: impl Iterator<Item = (IndexKey, RuleIndex)>) -> IndexFork {
        let mut branches: Vec<IndexBranch> = Vec::new();
        for (key, node) in sorted {
            let longest_prefix = prefix_chain(&branches).find(|at| key.starts_with(&branches[*at].key));
            branches.push(IndexBranch {
                key,
                longest_prefix,
                node,
            });
        }
        IndexFork { anchor, branches }
    }

    /// Visits the branches whose keys are prefixes of `key`.
    fn visit_prefixes_of(&self, key: &[u8], enter: NodeVisitor<'_>) {
        let lower = &self.branches[..self.branches.partition_point(|branch| *branch.key <= *key)];
        let near = prefix_chain(lower).map(|at| &lower[at]);
        near.filter(|branch| key.starts_with(&branch.key))
            .for_each(|branch| enter(&branch.node));
    }

    /// Visits the branches whose keys begin with `key` and are longer.
    fn visit_extensions_of(&self, key: &[u8], enter: NodeVisitor<'_>) {
        let higher = &self.branches[self.branches.partition_point(|branch| *branch.key <= *key)..];
        let longer = higher.iter().take_while(|branch| branch.key.starts_with(key));
        longer.for_each(|branch| enter(&branch.node));
    }
}

/// The positions of the last branch, and of all branches whose keys are prefixes of the last key. For a key that sorts
/// directly after `branches`, this includes every branch that is a prefix of that key.
fn prefix_chain(branches: &[IndexBranch]) -> impl Iterator<Item = usize> {
    std::iter::successors(branches.len().checked_sub(1), |at| branches[*at].longest_prefix)
}
