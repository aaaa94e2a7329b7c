//! Deliberate mistakes in the protocol, which `.ci/chaos --mistakes` must find. Only a build with
//! `--cfg fence_mistakes` has this file and its hooks. The variable `FENCEGATE_MISTAKE` selects one.

use std::sync::LazyLock;

/// `tests/chaos/options.py` reads these lines.
const NAMES: &[&str] = &[
    // A mark changes although other gates use the resource.
    "raise-ignores-users",
    // A gate serves a resource, and the others don't know it.
    "join-records-no-use",
    // A gate leaves or raises while the store still works on its writes.
    "leave-without-draining",
    // A gate leaves or raises while a write whose answer was lost can still take effect.
    "leave-during-doubt",
    // The others delete a gate's uses as soon as they have retired it.
    "no-wait-after-retiring",
    // A gate goes on when it hasn't heard from etcd for `owner_ttl`.
    "no-renewal",
    // An old session counts as gone before anybody has ended it.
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
