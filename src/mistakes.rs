//! Deliberate bugs in the protocol by which several gates share their resources. They test the chaos tests:
//! `.ci/chaos --mistakes` must find each.
//!
//! Only a build with `--cfg fence_mistakes` has this file and its hooks. The environment variable
//! `FENCEGATE_MISTAKE` selects one mistake.

use std::sync::LazyLock;

/// The names of all mistakes. `tests/chaos/options.py` parses these lines.
const NAMES: &[&str] = &[
    // A resource's highest token changes although other gates use the resource.
    "raise-ignores-users",
    // A gate serves a resource, and the other gates don't know that it does.
    "join-records-no-use",
    // A gate gives a resource up, or accepts a higher token, while the store still works on its writes.
    "leave-without-draining",
    // The same, while a write whose response was lost can still take effect.
    "leave-during-doubt",
    // When a gate is retired, the other gates delete its usage records at once, without waiting for its writes.
    "no-wait-after-retiring",
    // A gate keeps serving when it hasn't heard from etcd for `owner_ttl`.
    "no-renewal",
    // A session that a gate has left behind at the store counts as gone before any gate has ended it.
    "proof-without-looking",
];

/// Whether this process makes the mistake.
pub(crate) fn makes(name: &str) -> bool {
    static CHOSEN: LazyLock<String> =
        LazyLock::new(|| std::env::var("FENCEGATE_MISTAKE").unwrap_or_default());
    assert!(NAMES.contains(&name), "{name} is not in the list of mistakes");
    *CHOSEN == name
}

/// `wrong` if this process makes the mistake, else `right`.
pub(crate) fn instead<T>(name: &str, wrong: T, right: T) -> T {
    if makes(name) { wrong } else { right }
}
