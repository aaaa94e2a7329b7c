//! The checks of a reload: whether a running gate can take a new configuration, and what the operator should be
//! warned of. `running.rs` calls them and applies the configuration. [`compare`] makes a dry run from two files.
//! Most checks make sure that an old lock holder can't pass under the new rules. For that, new tokens must stay
//! comparable with the *marks*, which are the stored highest tokens of the resources.
//!
//! This file also logs the result of a reload, and watches the file for `reload_on_change`.

use std::cell::LazyCell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::iter;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::formats::check_formats;
use super::succession::{ConfiguredListener, replaced_by, with_successors};
use super::summary::summary;
use crate::config::means_the_same;
use crate::decide::rules::{FenceIndex, FenceSummary, IncomparableMarks, NameShape, RuleMode, TokenKinds};
use crate::gate::GateConfig;
use crate::marks::keeper::Keeper;
use crate::marks::ledger::{LedgerError, SettleAfter};
use crate::observe::record;
use crate::server::admin::{ReloadError, ReloadReport};

/// Keys that can't change while the process runs.
const RESTART_ONLY_KEYS: [&str; 4] = ["store.", "admin.", "log.format", "log.file"];

/// The keys whose values differ, written like `listeners[0].bind`.
pub(crate) fn changed(before: &[(String, Value)], after: &[(String, Value)]) -> Vec<String> {
    fn by_key(shown: &[(String, Value)]) -> HashMap<&String, &Value> {
        shown.iter().map(|(key, value)| (key, value)).collect()
    }
    let before = by_key(before);
    let after = by_key(after);
    let keys = before.keys().chain(after.keys()).copied();
    let changed: BTreeSet<&String> = keys
        .filter(|key| !means_the_same(key, before.get(key).copied(), after.get(key).copied()))
        .collect();
    changed.into_iter().cloned().collect()
}

/// Refuses changes of keys that can't change while the process runs.
pub(crate) fn check_restart_only_keys(changed: &[String]) -> Result<(), ReloadError> {
    let fixed: Vec<&str> = changed
        .iter()
        .map(String::as_str)
        .filter(|key| needs_restart(key))
        .collect();
    match fixed.is_empty() {
        true => Ok(()),
        false => Err(ReloadError(format!(
            "{} can't change while fencegate runs; restart it, or undo the change",
            fixed.join(", ")
        ))),
    }
}

/// The changed keys that need a restart. `running` is the configuration as the running gate shows it.
pub(crate) fn keys_for_restart(running: &Value, after: &GateConfig) -> Vec<String> {
    let differs = |(key, value): &&(String, Value)| {
        let before = running.pointer(&format!("/{}", key.replace(['.', '['], "/").replace(']', "")));
        needs_restart(key) && !means_the_same(key, before, Some(value))
    };
    after
        .shown
        .iter()
        .filter(differs)
        .map(|(key, _)| key.clone())
        .collect()
}

fn needs_restart(key: &str) -> bool {
    RESTART_ONLY_KEYS.iter().any(|fixed| key.starts_with(fixed))
}

/// Describes for people what a reload from `before` to `after` would do.
pub fn compare(before: &GateConfig, after: &GateConfig) -> Vec<String> {
    let changed = changed(&before.shown, &after.shown);
    if changed.is_empty() {
        return vec!["nothing differs".to_owned()];
    }
    let mut lines = vec![summary(&changed, &before.as_json(), &after.as_json())];
    let refused = check_restart_only_keys(&changed)
        .err()
        .into_iter()
        .chain(check_token_kinds(before, &TokenKinds::of(after.fences())).err());
    lines.extend(refused.map(|why| format!("a reload is refused: {why}")));
    let other_format = check_formats(before.fences(), after.fences()).err();
    lines.extend(other_format.map(|why| format!("a plain reload is refused, and so is a restart: {why}")));
    lines.extend(warnings(before, after));
    for (configured, successor) in with_successors(&after.listeners, &before.listeners) {
        let replaced = successor.replaced;
        if replaced.is_some_and(|at| {
            configured
                .settings
                .is_stricter_than(&*before.listeners[at].settings)
        }) {
            lines.push(format!(
                "listener {}: the rules get stricter. A reload ends the open sessions that could write past them",
                configured.listener.name
            ));
        }
        let earlier = successor.predecessors.iter().map(|at| &before.listeners[*at]);
        let typed = newly_typed_resource(configured, earlier.clone());
        lines.extend(typed.map(|resource| {
            format!(
                "listener {}: the id in {resource} gets a type, and the names of locks stay as they are. So the holder of a lock \
                 with another spelling, such as 007 for 7, gets wrong-lock; let all clients lock under the plain spelling first",
                configured.listener.name
            )
        }));
        if earlier
            .clone()
            .any(|old| configured.settings.renames(&*old.settings))
        {
            lines.push(format!(
                "listener {}: some resources get other names. After a reload or a restart, requests are fenced under the earlier names too, until \
                 `fencegate reload --forget-old-names`",
                configured.listener.name
            ));
        }
    }
    lines
}

/// Finds a resource whose name has a typed id (such as `int`) under the new rules, and had none under the earlier ones.
fn newly_typed_resource<'c>(
    configured: &'c ConfiguredListener,
    earlier: impl Iterator<Item = &'c ConfiguredListener> + Clone,
) -> Option<&'c str> {
    let shapes = |configured: &'c ConfiguredListener| configured.fences.iter().map(|(_, fence)| &fence.shape);
    let is_renamed = earlier
        .clone()
        .any(|old| configured.settings.renames(&*old.settings));
    let had_type = |new: &NameShape| {
        earlier
            .clone()
            .flat_map(shapes)
            .all(|old| !old.types.is_empty() || !old.overlaps(new, false))
    };
    let typed = shapes(configured).find(|new| is_renamed && !new.types.is_empty() && !had_type(new));
    typed.map(NameShape::as_str)
}

/// Warnings about the changes after which an old holder could still write.
pub(crate) fn warnings(before: &GateConfig, after: &GateConfig) -> Vec<String> {
    let left_behind = before.listeners.iter().map(|old| &*old.listener).filter(|old| {
        !after.listeners.iter().any(|new| {
            new.listener.upstream.can_keep_sessions_of(&old.upstream)
                && replaced_by(&new.listener, &after.listeners, iter::once(*old)).is_some()
        })
    });
    let left_behind = left_behind.map(|old| {
        format!(
            "listener {}: sessions that are open to {} keep the earlier rules. They are ended if they could write past the \
             new settings, or if the listener has another server now",
            old.name, old.upstream
        )
    });
    left_behind.chain(weakened_rules(before, after)).collect()
}

/// A warning for each rule that only observes a resource which was protected before.
fn weakened_rules(before: &GateConfig, after: &GateConfig) -> BTreeSet<String> {
    let enforced =
        LazyCell::new(|| FenceIndex::of(before.fences().filter(|old| old.mode == RuleMode::Enforce)));
    let weakened = after
        .fences()
        .filter(|new| new.mode == RuleMode::Observe && enforced.first_overlapping(new).is_some());
    weakened
        .map(|new| {
            format!(
                "rule {:?} now only observes {:?}: old holders can write there again",
                new.rule,
                new.shape.as_str()
            )
        })
        .collect()
}

/// Refuses to change a resource's tokens between pairs and single numbers, because lock holders with the old kind may
/// still be running.
pub(crate) fn check_token_kinds(before: &GateConfig, after: &TokenKinds) -> Result<(), ReloadError> {
    for old in before.fences().filter(|fence| fence.mode == RuleMode::Enforce) {
        if let Some(new) = after.conflicting_fence(&old) {
            return Err(ReloadError(format!(
                "the resource {:?} of rule {:?} had {} tokens, and now would have {} ones, which can't be compared with them; give it another name",
                new.shape.as_str(),
                new.rule,
                old.format.as_str(),
                new.format.as_str()
            )));
        }
    }
    Ok(())
}

/// Whether `after` enforces a fence that `before` didn't. Only then can a stored mark have the wrong kind of token.
pub(crate) fn has_new_fences(before: &GateConfig, after: &GateConfig) -> bool {
    let fences = |config: &GateConfig| -> HashSet<_> {
        let enforced = config.fences().filter(|fence| fence.mode == RuleMode::Enforce);
        let naming_keys = |fence: FenceSummary| {
            let names: Vec<_> = fence.shape.parts(fence.fold_case).collect();
            (names, fence.format.as_str())
        };
        enforced.map(naming_keys).collect()
    };
    !fences(after).is_subset(&fences(before))
}

/// Refuses rules whose tokens can't be compared with the stored marks. It blocks on the ledger.
pub(crate) fn check_marks(keeper: &Keeper, kinds: &TokenKinds) -> Result<(), ReloadError> {
    const PAGE: usize = 1000;
    let mut incomparable = IncomparableMarks::default();
    let mut after = None;
    loop {
        let page = match keeper.list("", after.as_deref(), PAGE) {
            Ok(page) => page,
            // A standby gate can't list the marks. It checks each mark later, when the mark is read.
            Err(LedgerError::NotOwner) => return Ok(()),
            Err(error) => return Err(ReloadError(format!("the stored marks can't be read: {error}"))),
        };
        for fence in &page.fences {
            incomparable.check_mark(kinds, &fence.resource, fence.format);
        }
        after = page.next;
        if after.is_none() {
            return incomparable.problem().map(ReloadError).map_or(Ok(()), Err);
        }
    }
}

/// Saves a larger `settle_after` (how long a lost write may still take effect) beside the marks, before the first
/// request that may need it. It blocks on the disk or on etcd.
pub(crate) fn grow_settle_after(
    keeper: &Keeper,
    largest: &SettleAfter,
    settle_after: Duration,
) -> Result<(), ReloadError> {
    if settle_after <= largest.get() {
        return Ok(());
    }
    let left = keeper.recovery_wait_left();
    if !left.is_zero() {
        return Err(ReloadError(format!(
            "settle_after can't be raised before the wait after a crash is over: reload again in {} s",
            left.as_secs() + 1
        )));
    }
    match keeper.record_settle_after(settle_after) {
        // A standby saves the value when it next acquires the lease in etcd. But a gate that renews its expired lease
        // may resume without saving the value.
        Ok(()) | Err(LedgerError::NotOwner) => {
            largest.grow(settle_after);
            Ok(())
        }
        Err(error) => Err(ReloadError(format!(
            "the larger settle_after can't be stored: {error}"
        ))),
    }
}

/// The warning for a reload that renames resources while writes of a crashed gate may still take effect.
pub(crate) const CRASH_WRITES_WARNING: &str = "a gate has not stopped cleanly, and its writes under the old names of resources may \
    still take effect. If this reload merges resources, let their holders wait for settle_after";

/// The warning for a reload after the admin token's file has changed.
pub(super) const ADMIN_TOKEN_WARNING: &str =
    "admin.token_file has a new token, but the gate still takes only the old one; restart the gate";

/// Logs what a new configuration has changed.
pub(crate) fn log(reloaded: &ReloadReport) {
    const SHOWN_MAX: usize = 20;
    let changed = &reloaded.changed[..reloaded.changed.len().min(SHOWN_MAX)];
    tracing::info!(
        changes = reloaded.changed.len(),
        keys = changed.join(", "),
        ended_sessions = reloaded.ended_sessions,
        "{}",
        record::RELOADED
    );
    for warning in &reloaded.warnings {
        tracing::warn!("{warning}");
    }
    warn_of_old_names(&reloaded.old_names);
}

/// Logs which listeners fence under earlier names too.
pub(crate) fn warn_of_old_names(listeners: &[String]) {
    if !listeners.is_empty() {
        tracing::warn!(
            listeners = listeners.join(", "),
            "some resources have new names; requests are fenced under the earlier names too, until you run `fencegate reload --forget-old-names`"
        );
    }
}

/// Notices a change of the file, even if the whole folder is replaced, as Kubernetes does it.
pub(crate) struct ConfigFileWatcher {
    path: PathBuf,
    seen: Option<Vec<u8>>,
}

/// The time between two reads of the file. Polling works on every file system, and the file is small.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl ConfigFileWatcher {
    pub(crate) fn new(path: &Path) -> ConfigFileWatcher {
        ConfigFileWatcher {
            path: path.to_owned(),
            seen: std::fs::read(path).ok(),
        }
    }

    /// Waits for the next change. A file that can't be read doesn't count as a change.
    pub(crate) async fn changed(&mut self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let path = self.path.clone();
            if let Ok(Ok(text)) = tokio::task::spawn_blocking(move || std::fs::read(path)).await
                && self.seen.as_ref() != Some(&text)
            {
                self.seen = Some(text);
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{changed, check_restart_only_keys};

    #[test]
    fn keys_that_came_went_or_changed_are_named() {
        let shown = |pairs: &[(&str, u64)]| {
            pairs
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).into()))
                .collect::<Vec<_>>()
        };
        let before = shown(&[("a", 1), ("b", 1), ("c", 1)]);
        let after = shown(&[("b", 2), ("c", 1), ("d", 1)]);
        assert_eq!(changed(&before, &after), ["a", "b", "d"]);
        assert!(changed(&before, &before).is_empty());
    }

    #[test]
    fn the_store_and_the_admin_address_are_for_a_restart() {
        let check = |key: &str| check_restart_only_keys(&[key.to_owned()]);
        assert!(check("listeners[0].bind").is_ok() && check("log.level").is_ok());
        for key in ["store.path", "admin.bind", "log.file"] {
            assert!(check(key).unwrap_err().0.starts_with(key), "{key}");
        }
    }
}
