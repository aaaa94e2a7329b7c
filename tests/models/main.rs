//! Model checks: every state of small worlds is explored. The models call the gate's real functions for
//! fences, for ownership and for several active gates.

mod fence;
mod forgetting;
mod membership;
mod ownership;
mod paused;
mod probe_results;

/// The gate's own source files, because the model of several gates needs what is not public. `.ci/models` skips their
/// unit tests, which run with the library.
#[path = "../../src/decide"]
#[allow(
    dead_code,
    unused_imports,
    unreachable_pub,
    reason = "the gate's shell uses more of it"
)]
mod decide {
    pub mod fence;
    pub mod membership;
    pub mod resource;

    pub use fencegate::internals::decide::owner;
}

/// For the paths in those files.
mod base {
    pub use fencegate::internals::base::*;

    pub mod atomic {
        pub use std::thread::yield_now;

        pub use fencegate::internals::base::atomic::*;
    }
}
