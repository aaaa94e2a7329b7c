//! Values that the listeners of one configuration share, such as a connection to a server that many of them use.
//!
//! Each reload starts with an empty set. Otherwise a listener could keep the certificates of an earlier
//! configuration, whose files are no longer watched for changes.

use std::any::Any;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// A set of shared values of any type. Each value lives only as long as some listener holds it.
#[derive(Debug, Default)]
pub(crate) struct SharedValues(Mutex<Vec<Weak<dyn Any + Send + Sync>>>);

impl SharedValues {
    /// Returns an existing value for which `fits` is true, or else adds the one that `make` returns.
    pub(crate) fn find_or_add<T: Any + Send + Sync>(
        &self,
        fits: impl Fn(&T) -> bool,
        make: impl FnOnce() -> T,
    ) -> Arc<T> {
        let mut all = self.0.lock();
        all.retain(|value| value.strong_count() > 0);
        let mut values = all
            .iter()
            .filter_map(|value| value.upgrade()?.downcast::<T>().ok());
        values.find(|value| fits(value)).unwrap_or_else(|| {
            let made = Arc::new(make());
            all.push(Arc::downgrade(&made) as _);
            made
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::SharedValues;

    #[test]
    fn a_value_is_shared_until_its_last_user_drops_it() {
        let common = SharedValues::default();
        let get = |key: u8, new: &'static str| common.find_or_add(|(own, _)| *own == key, || (key, new));
        let first = get(1, "first");
        let second = get(1, "second");
        let other = get(2, "other");
        assert!(Arc::ptr_eq(&first, &second));
        assert_eq!(other.1, "other");
        drop((first, second));
        assert_eq!(get(1, "third").1, "third");
    }
}
