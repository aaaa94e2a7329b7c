//! Decides when the file is copied to a smaller one. The embedded store uses the room of deleted marks again,
//! but seldom gives it back.

/// What a mark takes in a file without unused room.
#[derive(Debug, Default)]
pub(super) struct Slack {
    bytes_per_mark: u64,
}

impl Slack {
    /// Whether most of a file of `len` bytes is unused.
    pub(super) fn is_large(&self, len: u64, marks: u64) -> bool {
        let needed = marks
            .saturating_add(SPARE_MARKS)
            .saturating_mul(self.bytes_per_mark.max(BYTES_PER_MARK_MIN));
        marks <= COPIED_MARKS_MAX && len / 4 > needed
    }

    /// The file has this size after a copy, or after a failed attempt. Long names then cause no endless copies.
    pub(super) fn learn(&mut self, len: u64, marks: u64) {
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
    use super::Slack;

    #[test]
    fn a_file_is_copied_once_when_most_of_it_is_unused() {
        let mut slack = Slack::default();
        assert!(!slack.is_large(4 << 20, 0) && !slack.is_large(40 << 20, 100_000));
        assert!(slack.is_large(40 << 20, 1_000));
        slack.learn(40 << 20, 1_000);
        assert!(!slack.is_large(40 << 20, 1_000));
    }
}
