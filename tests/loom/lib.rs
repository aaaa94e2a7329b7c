//! The gate's own source files of `fence/` and `base/`, compiled with loom's atomics (see `build.rs`).
#![allow(dead_code, unused_imports)]

#[path = "../../src/base/mod.rs"]
pub mod base;
#[path = "../../src/decide"]
pub mod decide {
    pub mod fence;
}

/// Records that a request has used the fast path. The method itself is private to its crate.
pub fn touch(fast_path: &decide::fence::FastPath) {
    fast_path.touch();
}

/// Those files re-export their released names from here.
#[path = "../../src/released"]
mod released {
    pub(crate) mod names {
        pub(crate) mod base;

        pub(crate) mod decide {
            pub(crate) mod fence {}
        }
    }
}
