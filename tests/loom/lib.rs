//! The gate's own source files of `fence/` and `base/`, compiled with loom's atomics (see `build.rs`).
#![cfg(test)]

#[allow(dead_code, unused_imports, reason = "the gate uses more of it")]
#[path = "../../src/base/mod.rs"]
mod base;
#[allow(dead_code, unused_imports, reason = "the gate uses more of it")]
#[path = "../../src/decide"]
mod decide {
    pub mod fence;
}

mod fast_path;
mod index;
