//! Decides when the file of the marks (each resource's highest token) is compacted, by copying it to a new one. The
//! embedded database redb reuses the space of deleted marks, but seldom returns it to the file system.

/// Estimates how many bytes a mark takes in a file without unused space.
#[derive(Debug, Default)]
pub(super) struct CompactionPolicy {
    bytes_per_mark: u64,
}

impl CompactionPolicy {
    /// Whether most of a file with `len` bytes and this many marks is unused, and a copy would not take long.
    pub(super) fn should_compact(&self, len: u64, marks: u64) -> bool {
        let needed = marks
            .saturating_add(MARKS_HEADROOM)
            .saturating_mul(self.bytes_per_mark.max(BYTES_PER_MARK_MIN));
        marks <= COPIED_MARKS_MAX && len / 4 > needed
    }

    /// Records the file's size after a copy, or after a failed attempt. Otherwise marks with long names would cause
    /// one copy after the other.
    pub(super) fn record_size(&mut self, len: u64, marks: u64) {
        self.bytes_per_mark = len / marks.saturating_add(MARKS_HEADROOM);
    }
}

const BYTES_PER_MARK_MIN: u64 = 128;
/// Is added to the number of marks, so that a file of up to 4 MiB is never copied.
const MARKS_HEADROOM: u64 = 8192;
/// A file with more marks is never copied, because new lock holders have to wait during a copy.
const COPIED_MARKS_MAX: u64 = 250_000;

#[cfg(test)]
mod tests {
    use super::CompactionPolicy;

    #[test]
    fn a_file_is_copied_once_when_most_of_it_is_unused() {
        let mut compaction = CompactionPolicy::default();
        assert!(!compaction.should_compact(4 << 20, 0) && !compaction.should_compact(40 << 20, 100_000));
        assert!(compaction.should_compact(40 << 20, 1_000));
        compaction.record_size(40 << 20, 1_000);
        assert!(!compaction.should_compact(40 << 20, 1_000));
    }
}
