//! Single values: durations, sizes, numbers, addresses and names. If a value is wrong, the message says how
//! to write it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::key::Scalar;
use super::shape::Form;

/// Declares kinds of single values. Each line has the type that the program gets, the names for one and for
/// several in a problem, the form, and the function that reads the text.
#[macro_export]
macro_rules! scalars {
    ($($(#[doc = $about:literal])+ $name:ident($value:ty): $what:literal, $several:literal, $form:expr, $parse:expr;)+) => {$(
        $(#[doc = $about])+
        #[derive(Clone, Copy, Debug)]
        pub struct $name;

        impl $crate::config::Scalar for $name {
            type Value = $value;
            const WHAT: &'static str = $what;
            const SEVERAL: &'static str = $several;
            const FORM: $crate::config::Form = $form;

            fn parse(text: &str) -> Result<$value, String> {
                $parse(text)
            }
        }
    )+};
}

scalars! {
    /// A length of time. It can be zero.
    Span(Duration): "a duration", "durations", Form::Like("[0-9]+(ms|s|m|h)"), duration;
    /// A length of time that is more than zero.
    Positive(Duration): "a duration", "durations", Form::Like("[0-9]+(ms|s|m|h)"), some_duration;
    /// The size of a head.
    HeadSize(usize): "a size", "sizes", Form::Number(1 << 10, 1 << 20, "[0-9]+(B|KiB|MiB)?"), head_size;
    /// A whole number from 1 to 1000000.
    Count(usize): "a number", "numbers", Form::Number(1, 1_000_000, "[0-9]+"), count;
    /// `true` or `false`.
    Flag(bool): "true or false", "flags", Form::OneOf(&["true", "false"]), flag;
    /// An address to listen at.
    Bind(SocketAddr): "IP:PORT", "addresses", Form::Like("[^ ]+:[0-9]+"), bind;
    /// A name that goes into metrics and logs.
    Name(String): "a name", "names", Form::Text, name;
    /// A text that is not empty.
    Text(String): "a text", "texts", Form::Text, text;
    /// The path of a file.
    File(PathBuf): "a file", "files", Form::Text, |path| text(path).map(PathBuf::from);
    /// The path of a folder.
    Folder(PathBuf): "a folder", "folders", Form::Text, |path| text(path).map(PathBuf::from);
}

/// `true`. Instead of `false`, the user leaves the key out.
#[derive(Clone, Copy, Debug)]
pub struct True;

impl Scalar for True {
    type Value = True;
    const WHAT: &'static str = "true";
    const FORM: Form = Form::OneOf(&["true"]);

    fn parse(text: &str) -> Result<True, String> {
        match text {
            "true" => Ok(True),
            other => Err(format!(
                "{other:?} is not allowed; write true, or leave the key out"
            )),
        }
    }
}

/// `500ms`, `3s`, `2m`, `1h`: a whole number and its unit.
fn duration(text: &str) -> Result<Duration, String> {
    let wrong =
        || format!("{text:?} is not a duration; write a whole number and its unit, as 500ms, 3s, 2m or 1h");
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let number = whole(&text[..digits]).ok_or_else(wrong)?;
    let ms = match &text[digits..] {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return Err(wrong()),
    };
    match number.checked_mul(ms) {
        Some(ms) if ms <= DURATION_MS_MAX => Ok(Duration::from_millis(ms)),
        _ => Err(format!("{text:?} is too long; the maximum is 720h")),
    }
}

const DURATION_MS_MAX: u64 = 720 * 3_600_000;

/// Writes a duration so that [`duration`] can read it.
#[must_use]
pub fn show_duration(duration: Duration) -> String {
    match duration.as_millis() {
        ms if ms % 1000 == 0 => format!("{}s", ms / 1000),
        ms => format!("{ms}ms"),
    }
}

/// Reads a duration that is more than zero.
///
/// # Errors
/// What is wrong with the text, and what would be right.
pub fn some_duration(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err(format!("{text:?} must be more than zero")),
        some => Ok(some),
    }
}

/// `64KiB`, `1MiB`, `4096B`, `4096`: bytes.
fn size(text: &str) -> Result<usize, String> {
    let wrong = || format!("{text:?} is not a size; write it as 64KiB, 1MiB or 4096");
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let number = whole(&text[..digits]).ok_or_else(wrong)?;
    let unit = match &text[digits..] {
        "" | "B" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        _ => return Err(wrong()),
    };
    number
        .checked_mul(unit)
        .and_then(|bytes| usize::try_from(bytes).ok())
        .ok_or_else(wrong)
}

fn head_size(text: &str) -> Result<usize, String> {
    match size(text)? {
        bytes if (1 << 10..=1 << 20).contains(&bytes) => Ok(bytes),
        _ => Err(format!("{text:?} is out of bounds; a head may have 1KiB to 1MiB")),
    }
}

fn count(text: &str) -> Result<usize, String> {
    match whole(text) {
        Some(number @ 1..=1_000_000) => usize::try_from(number).map_err(|error| error.to_string()),
        _ => Err(format!("{text:?} is not a whole number from 1 to 1000000")),
    }
}

fn flag(text: &str) -> Result<bool, String> {
    match text {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(format!("{text:?} is neither true nor false")),
    }
}

fn bind(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        format!("{text:?} is not an address to listen at; write IP:PORT, as 127.0.0.1:8080 or [::1]:8080")
    })
}

fn name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > 64 || text.chars().any(char::is_control) {
        return Err(format!(
            "{text:?} is not a name; it must have 1 to 64 bytes and no control characters"
        ));
    }
    Ok(text.to_owned())
}

fn text(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains('\0') {
        return Err("the text is empty, or has a NUL character".into());
    }
    Ok(text.to_owned())
}

/// A whole number without sign, spaces or leading zeros.
#[must_use]
pub fn whole(text: &str) -> Option<u64> {
    let sound = !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_digit())
        && (text == "0" || !text.starts_with('0'));
    sound.then(|| text.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::{bind, duration, flag, head_size, show_duration, size};
    use std::time::Duration;

    #[test]
    fn durations_need_a_unit() {
        for (text, ms) in [
            ("500ms", 500),
            ("3s", 3_000),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("0s", 0),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
            assert_eq!(
                duration(&show_duration(Duration::from_millis(ms))),
                duration(text)
            );
        }
        for bad in [
            "",
            "3",
            "s",
            "3 s",
            "3 parsecs",
            "03s",
            "-1s",
            "1.5s",
            "3S",
            "3d",
            "99999999999999999999s",
            "721h",
            "１s",
        ] {
            assert!(duration(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn sizes_flags_and_addresses_are_read_exactly() {
        assert_eq!(size("64KiB"), Ok(65_536));
        assert_eq!(size("1MiB"), Ok(1 << 20));
        assert_eq!(head_size("4096"), Ok(4096));
        for bad in ["64kb", "64K", "-1", "", "KiB", "1GiB"] {
            assert!(size(bad).is_err(), "{bad:?}");
        }
        assert!(head_size("1").is_err() && head_size("2MiB").is_err());
        assert_eq!((flag("true"), flag("false")), (Ok(true), Ok(false)));
        assert!(
            ["yes", "no", "True", "1", "on"]
                .iter()
                .all(|text| flag(text).is_err())
        );
        assert!(bind("127.0.0.1:8080").is_ok() && bind("[::1]:0").is_ok());
        let bad = ["127.0.0.1:notaport", "127.0.0.1", ":80", "localhost:80"];
        assert!(bad.iter().all(|text| bind(text).is_err()));
    }
}
