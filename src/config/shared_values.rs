//! What the listeners of one configuration use together, such as a connection to a server that many of them have.
//!
//! A reload begins with nothing. So no listener uses the certificates of an earlier configuration, whose files nobody
//! reads again.

use std::any::Any;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Each value lasts for as long as some listener has it.
#[derive(Debug, Default)]
pub(crate) struct SharedValues(Mutex<Vec<Weak<dyn Any + Send + Sync>>>);

// The public `Reader` holds this type, and was released with this trait. A panic leaves no half entry.
impl RefUnwindSafe for SharedValues {}

impl SharedValues {
    /// The value that `fits`, or else a new one.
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
        let (first, second, other) = (get(1, "first"), get(1, "second"), get(2, "other"));
        assert!(Arc::ptr_eq(&first, &second));
        assert_eq!(other.1, "other");
        drop((first, second));
        assert_eq!(get(1, "third").1, "third");
    }
}
