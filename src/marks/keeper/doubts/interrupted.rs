//! Why writes are in doubt although they have an answer. It is only for people: no decision depends on it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::decide::fence::Key;
use crate::observe::paced;

/// The latest reason of each resource, and the end of its doubt.
#[derive(Debug, Default)]
pub(crate) struct Interrupted(Mutex<HashMap<Key, (Arc<str>, Instant)>>);

impl Interrupted {
    pub(super) fn why(&self, key: Key, now: Instant) -> Option<String> {
        let all = self.0.lock();
        let (why, _) = all.get(&key).filter(|(_, until)| now < *until)?;
        Some(format!("an answered write may still take effect: {why}"))
    }

    /// Tells operators why a write on these resources is in doubt for `settle_after`.
    pub(crate) fn tell(
        &self,
        listener: &str,
        resources: impl Iterator<Item = Key>,
        settle_after: Duration,
        why: &Arc<str>,
    ) {
        paced!(
            warn,
            listener,
            why = &**why,
            "an answered write may still take effect: new holders wait for settle_after"
        );
        let (mut all, now) = (self.0.lock(), Instant::now());
        for key in resources {
            if all.len() == all.capacity() {
                all.retain(|_, (_, until)| now < *until);
            }
            all.insert(key, (Arc::clone(why), now + settle_after));
        }
    }
}
