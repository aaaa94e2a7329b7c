//! The limits on memory that the top level of a configuration sets for all listeners.

/// The memory that all listeners share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryLimits {
    pub(crate) max_pipeline_bytes: usize,
    pub(crate) max_buffered_body_bytes: usize,
}

/// No limits. They stand in for top-level keys that have a problem, so that the listeners report no further one.
impl Default for MemoryLimits {
    fn default() -> Self {
        MemoryLimits {
            max_pipeline_bytes: usize::MAX,
            max_buffered_body_bytes: usize::MAX,
        }
    }
}
