//! Parses durations and sizes, in the spellings of Go, systemd, Kubernetes and plain English. The arithmetic is exact:
//! nothing is rounded, and an ambiguous text is refused.

use std::time::Duration;

use serde_json::Value as Json;

/// The pattern for a duration in the JSON Schema.
pub(super) const DURATION: &str = r" *([Pp][Tt])?([0-9]*\.?[0-9]+ *([NnUuµμMm]?[Ss]|[Mm]?[Ss][Ee][Cc][A-Za-z]*|[Mm]([Ii][A-Za-z]+)?|[Hh][A-Za-z]*|[Dd][A-Za-z]*|[Ww][A-Za-z]*) *)+";
/// The pattern for a size in the JSON Schema.
pub(super) const SIZE: &str = r" *[0-9]*\.?[0-9]+ *([Bb][A-Za-z]*|[KkMmGg][Ii][Bb]?)? *";

/// One millisecond. These constants count nanoseconds.
const MS: u128 = 1_000_000;
const SECOND: u128 = 1000 * MS;
const MINUTE: u128 = 60 * SECOND;
const HOUR: u128 = 60 * MINUTE;

/// Each unit of time in nanoseconds, with its names.
const TIME_UNITS: [(u128, &[&str]); 8] = [
    (7 * 24 * HOUR, &["w", "week", "weeks"]),
    (24 * HOUR, &["d", "day", "days"]),
    (HOUR, &["h", "hr", "hrs", "hour", "hours"]),
    (MINUTE, &["m", "min", "mins", "minute", "minutes"]),
    (SECOND, &["s", "sec", "secs", "second", "seconds"]),
    (
        MS,
        &["ms", "msec", "msecs", "millis", "millisecond", "milliseconds"],
    ),
    (1000, &["us", "µs", "μs"]),
    (1, &["ns"]),
];

/// Each unit of size in bytes, with its names.
const SIZE_UNITS: [(u128, &[&str]); 4] = [
    (1 << 30, &["GiB", "Gi"]),
    (1 << 20, &["MiB", "Mi"]),
    (1 << 10, &["KiB", "Ki"]),
    (1, &["B", "byte", "bytes", ""]),
];

/// Parses `500ms`, `1m30s`, `1.5 hours` or `PT90S`. It also returns the canonical spelling: one whole number with
/// `ms`, `s`, `m` or `h`.
pub(super) fn duration(text: &str) -> Result<(Duration, String), String> {
    let wrong = |why: &str| format!("{text:?} {why}; write a number and its unit, as 500ms, 3s, 2m or 1h");
    let plain = text.trim_matches(' ');
    let iso = plain.get(..2).filter(|start| start.eq_ignore_ascii_case("PT"));
    let terms = terms(&plain[iso.map_or(0, str::len)..]).ok_or_else(|| wrong("is not a duration"))?;
    let has = |names: [&str; 2]| terms.iter().any(|(_, name)| names.contains(name));
    let mut total = Some(0);
    let mut last_unit = u128::MAX;
    for (number, name) in &terms {
        let unit = match (unit_named(&TIME_UNITS, name), *name) {
            (_, "") => return Err(wrong(&format!("has no unit after {number}"))),
            (_, "M") if iso.is_none() && !has(["h", "H"]) && !has(["s", "S"]) => {
                return Err(format!(
                    "{text:?} can mean months or minutes; write {number}m for minutes"
                ));
            }
            (Some(unit), _) if unit < last_unit => unit,
            (Some(_), _) => return Err(wrong("must have each unit once, and the largest first")),
            (None, _) => return Err(wrong("is not a duration")),
        };
        total = total
            .zip(multiply_exactly(number, unit))
            .map(|(sum, more)| more.saturating_add(sum));
        last_unit = unit;
    }
    match total {
        Some(nanos) if nanos > 720 * HOUR => Err(format!("{text:?} is too long; the maximum is 720h")),
        Some(nanos) if nanos % MS == 0 => {
            let clean = format_amount(nanos, last_unit.max(MS), &TIME_UNITS[2..]);
            Ok((Duration::from_nanos_u128(nanos), clean))
        }
        Some(_) | None => Err(format!(
            "{text:?} is not a whole number of milliseconds; round it"
        )),
    }
}

/// Parses `4096`, `64KiB`, `64 Ki` or `0.5MiB`, as bytes. It also returns the canonical spelling.
pub(super) fn size(text: &str) -> Result<(usize, String), String> {
    let wrong = || format!("{text:?} is not a size; write it as 64KiB, 1MiB or 4096");
    let Some([(number, name)]) = terms(text).and_then(|terms| <[_; 1]>::try_from(terms).ok()) else {
        return Err(wrong());
    };
    // nginx and haproxy count 1024 for k, Kubernetes and Redis 1000. They disagree about kB too.
    if let prefix @ ("K" | "M" | "G") = name.to_ascii_uppercase().trim_end_matches('B') {
        return Err(format!(
            "{text:?} counts by 1000 in some programs and by 1024 in others; write {number}{prefix}iB, or the number of bytes"
        ));
    }
    let unit = unit_named(&SIZE_UNITS, name).ok_or_else(wrong)?;
    let bytes = multiply_exactly(number, unit)
        .ok_or_else(|| format!("{text:?} is not a whole number of bytes; round it"))?;
    let clean = match name {
        "" => bytes.to_string(),
        _ => format_amount(bytes, unit, &SIZE_UNITS),
    };
    Ok((usize::try_from(bytes).map_err(|_| wrong())?, clean))
}

/// Whether two values of this key mean the same, as `2m` and `120s` do. The key's last word tells whether it is a
/// duration or a size.
pub(crate) fn means_the_same(key: &str, a: Option<&Json>, b: Option<&Json>) -> bool {
    let amount = |value: Option<&Json>| {
        let value = value?;
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match key.rsplit('_').next()? {
            "after" | "delay" | "timeout" | "ttl" => Some(duration(&text).ok()?.0.as_nanos()),
            "bytes" => Some(size(&text).ok()?.0 as u128),
            _ => None,
        }
    };
    a == b || amount(a).is_some_and(|a| Some(a) == amount(b))
}

/// Splits `1h 30 min` into its numbers, each with the name of its unit.
fn terms(text: &str) -> Option<Vec<(&str, &str)>> {
    let take = |rest: &str, fits: fn(char) -> bool| rest.find(|c| !fits(c)).unwrap_or(rest.len());
    let mut terms = Vec::new();
    let mut rest = text.trim_matches(' ');
    while terms.len() < TIME_UNITS.len() {
        let (number, after) = rest.split_at(take(rest, |c| c.is_ascii_digit() || c == '.'));
        if number.is_empty() || number.ends_with('.') || number.matches('.').count() > 1 {
            return None;
        }
        let after = after.trim_start_matches(' ');
        let (name, after) = after.split_at(take(after, char::is_alphabetic));
        terms.push((number, name));
        rest = after.trim_start_matches(' ');
        if rest.is_empty() {
            return Some(terms);
        }
    }
    None
}

fn unit_named(units: &[(u128, &[&str])], name: &str) -> Option<u128> {
    let has = |names: &[&str]| names.iter().any(|known| known.eq_ignore_ascii_case(name));
    units.iter().find(|(_, names)| has(names)).map(|(unit, _)| *unit)
}

/// Multiplies a decimal number by a unit. `None` if the product is not a whole number. An overflow saturates.
fn multiply_exactly(number: &str, unit: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let fraction = fraction.trim_end_matches('0');
    let value = |digits: &str| {
        let add = |sum: u128, digit: u8| sum.saturating_mul(10).saturating_add((digit - b'0').into());
        digits.bytes().fold(0, add)
    };
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let part = value(fraction).checked_mul(unit)?;
    (part % scale == 0).then(|| value(whole).saturating_mul(unit).saturating_add(part / scale))
}

/// The amount in the largest unit up to `unit_max` that gives a whole number.
fn format_amount(amount: u128, unit_max: u128, units: &[(u128, &[&str])]) -> String {
    let mut units = units.iter();
    let fitting = units.find(|(unit, _)| *unit <= unit_max && amount.is_multiple_of(*unit));
    let (unit, names) = fitting.expect("the smallest unit is 1");
    format!("{}{}", amount / unit, names[0])
}
