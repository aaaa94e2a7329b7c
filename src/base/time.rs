//! Reads and writes times of the calendar, in the format of RFC 3339. It reads no clock.

use std::time::{Duration, SystemTime};

use jiff::SignedDuration;
use jiff::civil::{self, DateTime};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::Offset;

/// Writes milliseconds since 1970 as `2026-11-29T19:47:22.123Z`. RFC 3339 ends with the year 9999, so a later
/// time is written as the last moment of that year.
pub(crate) fn rfc3339(ms: u64) -> String {
    format!("{:.3}Z", EPOCH.saturating_add(Duration::from_millis(ms)))
}

/// Parses a time that has its offset from UTC, in any spelling of [`WrittenTime`].
pub(crate) fn parse_rfc3339(text: &str) -> Option<SystemTime> {
    let time = WrittenTime::parse(text)?;
    // jiff's `Timestamp` ends before 9999-12-31, which is a usual way to write "never".
    let since_epoch = time.civil.duration_since(EPOCH) - SignedDuration::from(time.offset?);
    match since_epoch.is_negative() {
        true => SystemTime::UNIX_EPOCH.checked_sub(since_epoch.unsigned_abs()),
        false => SystemTime::UNIX_EPOCH.checked_add(since_epoch.unsigned_abs()),
    }
}

/// A time as people and other programs write it. Beyond RFC 3339, the seconds and the offset may be missing, a space may
/// stand before the time and the offset, and the offset may be `UTC`, `+0100` or `+01`.
pub(crate) struct WrittenTime {
    pub(crate) civil: DateTime,
    pub(crate) offset: Option<Offset>,
}

impl WrittenTime {
    pub(crate) fn parse(text: &str) -> Option<WrittenTime> {
        let (date, rest) = parse_prefix(text.trim(), &["%F"])?;
        let rest = rest.strip_prefix(['T', 't', ' '])?.trim_start();
        let (time, rest) = parse_prefix(rest, &["%T%.f", "%R"])?;
        let offset = match rest.trim_start() {
            "" => None,
            "Z" | "z" | "UTC" | "utc" => Some(Offset::UTC),
            offset => parse_offset(offset).map(Some)?,
        };
        let civil = date.to_date().ok()?.to_datetime(time.to_time().ok()?);
        Some(WrittenTime { civil, offset })
    }
}

/// Parses the start of the text with the first format that fits, and returns the rest too.
fn parse_prefix<'t>(text: &'t str, formats: &[&str]) -> Option<(BrokenDownTime, &'t str)> {
    formats.iter().find_map(|format| {
        let (fields, len) = BrokenDownTime::parse_prefix(format, text).ok()?;
        Some((fields, text.get(len..)?))
    })
}

fn parse_offset(text: &str) -> Option<Offset> {
    ["%:::z", "%z"]
        .iter()
        .find_map(|format| BrokenDownTime::parse(format, text).ok()?.offset())
}

const EPOCH: DateTime = civil::datetime(1970, 1, 1, 0, 0, 0, 0);

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::{parse_rfc3339, rfc3339};

    /// The last millisecond of the year 9999.
    const MS_MAX: u64 = 253_402_300_799_999;

    fn at(ms: u64) -> Option<SystemTime> {
        Some(SystemTime::UNIX_EPOCH + Duration::from_millis(ms))
    }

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

    #[test]
    fn the_usual_spellings_of_a_time_are_the_same_moment() {
        for text in [
            "2000-02-29T00:00:00Z",
            "2000-02-29t00:00:00.000000z",
            "2000-02-29 00:00:00 UTC",
            "2000-02-29T01:00:00+01:00",
            "2000-02-29 01:00:00 +0100",
            "2000-2-29 1:00+01",
            "2000-02-28T18:30:00-05:30",
        ] {
            assert_eq!(parse_rfc3339(text), at(951_782_400_000), "{text}");
        }
    }

    #[test]
    fn the_last_day_of_the_calendar_and_times_before_1970_are_read() {
        assert_eq!(parse_rfc3339("9999-12-31T23:59:59.999Z"), at(MS_MAX));
        assert!(parse_rfc3339("0001-01-01T00:00:00Z").unwrap() < SystemTime::UNIX_EPOCH);
    }

    #[test]
    fn a_text_that_names_no_single_moment_is_refused() {
        for text in [
            "",
            "2000-02-29",
            "2000-02-29T00:00:00",
            "2001-02-29T00:00:00Z",
            "2000-02-29T24:00:00Z",
            "2000-02-29T00:00:00 CET",
            "2000-02-29T00:00:00+01:00 tomorrow",
        ] {
            assert_eq!(parse_rfc3339(text), None, "{text}");
        }
    }
}
