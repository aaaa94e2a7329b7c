//! Decides when the file is copied to a smaller one. The embedded store uses the room of deleted marks again,
//! but seldom gives it back.

/// What a mark takes in a file without unused room.
#[derive(Debug, Default)]
pub(super) struct CompactionPolicy {
    bytes_per_mark: u64,
}

impl CompactionPolicy {
    /// Whether most of a file of `len` bytes is unused.
    pub(super) fn should_compact(&self, len: u64, marks: u64) -> bool {
        let needed = marks
            .saturating_add(SPARE_MARKS)
            .saturating_mul(self.bytes_per_mark.max(BYTES_PER_MARK_MIN));
        marks <= COPIED_MARKS_MAX && len / 4 > needed
    }

    /// The file has this size after a copy, or after a failed attempt. Long names then cause no endless copies.
    pub(super) fn record_size(&mut self, len: u64, marks: u64) {
        self.bytes_per_mark = len / marks.saturating_add(SPARE_MARKS);
    }
}

const BYTES_PER_MARK_MIN: u64 = 128;
/// So that a file of up to 4 MiB is never copied.
const SPARE_MARKS: u64 = 8192;
/// Raises wait during a copy, so it must be short.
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
