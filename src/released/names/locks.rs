//! The released names of items in `locks/`.

pub use crate::locks::{
    BoxFuture as Doing, Grant as Taken, LeaseAction as Next, LockChanges as Changes, LockError as Trouble,
    LockObserver as Observer, LockToken as Number, PostgresConnector as PostgresServer, helper_pid as asked,
};
