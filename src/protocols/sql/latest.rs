//! The sessions of a pool come one after the other, and have equal values. They need only one copy.

use parking_lot::Mutex;

/// The value of the latest session. A clone of `T` must share its memory.
#[derive(Debug, Default)]
pub(super) struct Latest<T>(Mutex<T>);

impl<T: Clone + PartialEq> Latest<T> {
    /// Replaces `value` by the latest one if they are equal. Otherwise it becomes the latest one.
    pub(super) fn share(&self, value: &mut T) {
        let mut latest = self.0.lock();
        match *latest == *value {
            true => value.clone_from(&latest),
            false => latest.clone_from(value),
        }
    }
}
