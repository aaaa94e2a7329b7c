//! The gate's own source files of `fence/` and `base/`, compiled with loom's atomics (see `build.rs`).
#![allow(dead_code, unused_imports)]

#[path = "../../src/base/mod.rs"]
pub mod base;
#[path = "../../src/decide"]
pub mod decide {
    pub mod fence;
}

/// Notes a use of the door. The method itself is private to its crate.
pub fn touch(door: &decide::fence::Door) {
    door.touch();
}
