//! Gives free heap memory back to the system, after the start and after each reload.

/// Returns free memory to the system. Reading a configuration takes much more memory than keeping it. glibc would
/// hold on to the freed part, because it lies between blocks that are in use.
pub(super) fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call gets no pointer, and leaves all blocks that are in use as they are.
    unsafe {
        libc::malloc_trim(0);
    }
}
