//! Finds import cycles: two files or folders that import from each other can only be understood together. Imports
//! between a module and the files below it don't count, because they belong together anyway.

use std::collections::{BTreeMap, BTreeSet};

use super::paths::{mentioned, module_of};

/// The module of one file, for example `decide::rules::client_locks`, and the paths that it mentions.
pub struct Module {
    name: String,
    paths: Vec<String>,
}

impl Module {
    /// `path` is relative to `src/`.
    pub fn new(path: &str, code: &str) -> Module {
        let name = module_of(path);
        // Tests are at the end of a file, and may import from everywhere.
        let code = code.split("#[cfg(test)]\nmod tests {").next().unwrap_or(code);
        let paths = mentioned(&name, code);
        Module { name, paths }
    }
}

/// Each cycle as a list of its modules.
pub fn import_cycles(modules: &[Module]) -> Vec<String> {
    let by_name: BTreeMap<&str, &Module> = modules.iter().map(|module| (&*module.name, module)).collect();
    let mut imported_by: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for module in modules {
        let others = module
            .paths
            .iter()
            .filter_map(|path| defining_module(path, &by_name, 0));
        for (from, to) in others.filter_map(|other| siblings(&module.name, other)) {
            imported_by.entry(from).or_default().insert(to);
        }
    }
    let reached: BTreeMap<&str, BTreeSet<&str>> = imported_by
        .keys()
        .map(|name| (*name, reached_from(name, &imported_by)))
        .collect();
    let mut found = BTreeSet::new();
    for (name, all) in reached.iter().filter(|(name, all)| all.contains(**name)) {
        let cycle: Vec<&str> = all
            .iter()
            .copied()
            .filter(|other| reached.get(other).is_some_and(|its| its.contains(name)))
            .collect();
        found.insert(cycle.join(" <-> "));
    }
    found.into_iter().collect()
}

/// All modules that `from` imports from, directly or through other modules.
fn reached_from<'m>(from: &'m str, imported_by: &BTreeMap<&'m str, BTreeSet<&'m str>>) -> BTreeSet<&'m str> {
    let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(module) = next.pop() {
        let further = imported_by.get(module).into_iter().flatten();
        next.extend(further.filter(|other| seen.insert(**other)));
    }
    seen
}

/// The two files or folders, side by side, that hold these modules. `None` if one module holds the other.
fn siblings<'m>(a: &'m str, b: &'m str) -> Option<(&'m str, &'m str)> {
    from_the_root(a).zip(from_the_root(b)).find(|(a, b)| a != b)
}

/// For `a::b::c` these are `a`, `a::b` and `a::b::c`.
fn from_the_root(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices("::").map(|(at, _)| &path[..at]).chain([path])
}

/// The module that defines the item in `path`. It follows the `use` lines of the modules on the way.
fn defining_module<'m>(path: &str, modules: &BTreeMap<&str, &'m Module>, depth: usize) -> Option<&'m str> {
    let module = *from_the_root(path).filter_map(|name| modules.get(name)).last()?;
    let item = path[module.name.len()..].split("::").nth(1);
    let is_source = |other: &&String| {
        let (above, name) = other.rsplit_once("::").unwrap_or_default();
        Some(name) == item && modules.contains_key(above)
    };
    match module.paths.iter().find(is_source) {
        Some(source) if depth < 8 => defining_module(source, modules, depth + 1),
        _ => Some(&module.name),
    }
}
