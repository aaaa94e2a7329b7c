//! Formats times for people: RFC 3339 in UTC, with milliseconds. No decision depends on these times.

use chrono::{DateTime, SecondsFormat};

/// Writes milliseconds since 1970 as `2026-11-29T19:47:22.123Z`. RFC 3339 ends with the year 9999, so a later
/// time is written as the last moment of that year.
pub fn rfc3339(ms: u64) -> String {
    DateTime::from_timestamp_millis(ms.min(MS_MAX).cast_signed())
        .expect("chrono's calendar goes beyond the year 9999")
        .to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// The last millisecond of the year 9999.
const MS_MAX: u64 = 253_402_300_799_999;

#[cfg(test)]
mod tests {
    use super::{MS_MAX, rfc3339};

    #[test]
    fn moments_are_written_as_the_calendar_has_them() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(rfc3339(1_709_164_799_999), "2024-02-28T23:59:59.999Z");
        assert_eq!(rfc3339(4_107_542_400_000), "2100-03-01T00:00:00.000Z");
    }

    #[test]
    fn a_time_beyond_the_year_9999_is_its_last_moment() {
        for ms in [MS_MAX, MS_MAX + 1, i64::MAX.cast_unsigned(), u64::MAX] {
            assert_eq!(rfc3339(ms), "9999-12-31T23:59:59.999Z");
        }
    }
}
