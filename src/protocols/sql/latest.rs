//! Saves memory by sharing equal values between sessions. The sessions of a connection pool log in one after the other, with
//! equal logins, resources and tokens. So remembering only the latest value is enough for them to share one copy.

use std::sync::Arc;

use parking_lot::Mutex;

/// The value of the latest session. A clone of `T` must share its memory.
#[derive(Debug, Default)]
pub(super) struct LastValueCache<T>(Mutex<T>);

impl<T: Clone + PartialEq> LastValueCache<T> {
    /// Replaces `value` by the latest one if they are equal. Otherwise it becomes the latest one.
    pub(super) fn share(&self, value: &mut T) {
        let mut latest = self.0.lock();
        match *latest == *value {
            true => value.clone_from(&latest),
            false => latest.clone_from(value),
        }
    }
}

impl<T: PartialEq> LastValueCache<Arc<T>> {
    /// As [`LastValueCache::share`], without an allocation if the value is the latest one.
    pub(super) fn shared(&self, value: T) -> Arc<T> {
        let mut latest = self.0.lock();
        if **latest != value {
            *latest = Arc::new(value);
        }
        Arc::clone(&latest)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::LastValueCache;

    #[test]
    fn only_equal_values_share_their_memory() {
        let latest = LastValueCache::<Arc<&str>>::default();
        let [first, second, other] = ["pool", "pool", "other"].map(|value| latest.shared(value));
        assert!(Arc::ptr_eq(&first, &second));
        assert_eq!([*first, *other], ["pool", "other"]);
        let mut own = Arc::new("other");
        latest.share(&mut own);
        assert!(Arc::ptr_eq(&own, &other));
    }
}
