//! The basic value types that [`section!`](crate::section) blocks use for their keys: durations, sizes, numbers,
//! addresses, names and paths. Each is a marker type with a parser. The error for an invalid value says how to
//! write it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::key::ScalarKind;
use super::reader::{ConfigItem, ConfigReader};
use super::shape::ScalarForm;
use super::units;

/// Declares kinds of single values. Each line has the Rust type of the value, the kind's singular and plural name in
/// problems, its syntax for the JSON Schema, and the function that parses the text. An optional second function after
/// `=>` is used while a configuration is read; it also gets the reader and the item.
#[macro_export]
macro_rules! scalars {
    ($($(#[doc = $about:literal])+ $vis:vis $name:ident($value:ty): $what:literal, $several:literal, $form:expr, $parse:expr $(=> $parse_in:expr)?;)+) => {$(
        $(#[doc = $about])+
        #[derive(Clone, Copy, Debug)]
        $vis struct $name;

        impl $crate::config::ScalarKind for $name {
            type Value = $value;
            const WHAT: &'static str = $what;
            const SEVERAL: &'static str = $several;
            const FORM: $crate::config::ScalarForm = $form;

            fn parse(text: &str) -> Result<$value, String> {
                $parse(text)
            }

            $(fn parse_in(
                reader: &mut $crate::config::ConfigReader,
                item: &$crate::config::ConfigItem<'_>,
                text: &str,
            ) -> Result<$value, String> {
                let parse: fn(&mut $crate::config::ConfigReader, &$crate::config::ConfigItem<'_>, &str) -> Result<$value, String> =
                    $parse_in;
                parse(reader, item, text)
            })?
        }
    )+};
}

scalars! {
    /// A length of time. It can be zero.
    pub Span(Duration): "a duration", "durations", ScalarForm::Like(units::DURATION), duration => parse_canonical_duration::<Span>;
    /// A length of time that is more than zero.
    pub Positive(Duration): "a duration", "durations", ScalarForm::Like(units::DURATION), some_duration => parse_canonical_duration::<Positive>;
    /// The size limit for the head of an HTTP message.
    pub HeadSize(usize): "a size", "sizes", ScalarForm::Number(1 << 10, 1 << 20, units::SIZE), head_size => parse_canonical_head_size;
    /// The size of a memory budget.
    pub(crate) MemorySize(usize): "a size", "sizes", ScalarForm::Number(1 << 20, 1 << 40, units::SIZE), memory_size => parse_canonical_memory_size;
    /// The size limit for a body.
    pub BodySize(usize): "a size", "sizes", ScalarForm::Number(1, 1 << 30, units::SIZE), body_size => parse_canonical_body_size;
    /// A whole number from 1 to 1000000.
    pub Count(usize): "a number", "numbers", ScalarForm::Number(1, 1_000_000, "[0-9]+"), count;
    /// `true` or `false`.
    pub Flag(bool): "true or false", "flags", ScalarForm::OneOf(&["true", "false"]), flag => clean::<Flag>;
    /// An address to listen at.
    pub Bind(SocketAddr): "IP:PORT", "addresses", ScalarForm::Like("[^ ]*:[0-9]+"), bind => parse_canonical_bind;
    /// A name that goes into metrics and logs.
    pub Name(String): "a name", "names", ScalarForm::Text, name;
    /// A text that is not empty.
    pub Text(String): "a text", "texts", ScalarForm::Text, text;
    /// The path of a file.
    pub File(PathBuf): "a file", "files", ScalarForm::Text, |path| text(path).map(PathBuf::from)
        => |reader, item, path| reader.file(item, File::parse(path)?);
    /// The path of a folder.
    pub(crate) Folder(PathBuf): "a folder", "folders", ScalarForm::Text, |path| text(path).map(PathBuf::from);
}

/// A flag that can only be `true`. Instead of `false`, the user leaves the key out.
#[derive(Clone, Copy, Debug)]
pub struct True;

impl ScalarKind for True {
    type Value = True;
    const WHAT: &'static str = "true";
    const FORM: ScalarForm = ScalarForm::OneOf(&["true"]);

    fn parse(text: &str) -> Result<True, String> {
        match flag(text) {
            Ok(true) => Ok(True),
            Ok(false) | Err(_) => Err(format!(
                "{text:?} is not allowed; write true, or leave the key out"
            )),
        }
    }

    fn parse_in(reader: &mut ConfigReader, item: &ConfigItem<'_>, text: &str) -> Result<True, String> {
        reader.set_canonical_spelling(item, "true");
        True::parse(text)
    }
}

/// Parses a value, and records its `to_string` form as the canonical spelling.
fn clean<S: ScalarKind<Value: ToString>>(
    reader: &mut ConfigReader,
    item: &ConfigItem<'_>,
    text: &str,
) -> Result<S::Value, String> {
    S::parse(text).inspect(|value| reader.set_canonical_spelling(item, value.to_string()))
}

/// Parses a duration of any kind, and records its canonical spelling.
pub(super) fn parse_canonical_duration<S: ScalarKind>(
    reader: &mut ConfigReader,
    item: &ConfigItem<'_>,
    text: &str,
) -> Result<S::Value, String> {
    reader.set_canonical_spelling(item, units::duration(text)?.1);
    S::parse(text)
}

/// Parses the size of an HTTP head, and records its canonical spelling. The next two functions do so for other sizes.
fn parse_canonical_head_size(
    reader: &mut ConfigReader,
    item: &ConfigItem<'_>,
    text: &str,
) -> Result<usize, String> {
    reader.set_canonical_spelling(item, units::size(text)?.1);
    head_size(text)
}

fn parse_canonical_memory_size(
    reader: &mut ConfigReader,
    item: &ConfigItem<'_>,
    text: &str,
) -> Result<usize, String> {
    reader.set_canonical_spelling(item, units::size(text)?.1);
    memory_size(text)
}

fn parse_canonical_body_size(
    reader: &mut ConfigReader,
    item: &ConfigItem<'_>,
    text: &str,
) -> Result<usize, String> {
    reader.set_canonical_spelling(item, units::size(text)?.1);
    body_size(text)
}

/// Parses an address. An `IP:PORT` is displayed as it is written, and any other form as the address that it means.
fn parse_canonical_bind(
    reader: &mut ConfigReader,
    item: &ConfigItem<'_>,
    text: &str,
) -> Result<SocketAddr, String> {
    text.parse().or_else(|_| clean::<Bind>(reader, item, text))
}

fn duration(text: &str) -> Result<Duration, String> {
    units::duration(text).map(|(duration, _)| duration)
}

/// Writes a duration so that [`duration`] can read it.
#[must_use]
pub(crate) fn show_duration(duration: Duration) -> String {
    match duration.as_millis() {
        ms if ms % 1000 == 0 => format!("{}s", ms / 1000),
        ms => format!("{ms}ms"),
    }
}

/// Reads a duration that is more than zero.
///
/// # Errors
/// The text is invalid or zero. The message says how to correct it.
pub(crate) fn some_duration(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err(format!("{text:?} must be more than zero")),
        some => Ok(some),
    }
}

fn head_size(text: &str) -> Result<usize, String> {
    match units::size(text)?.0 {
        bytes if (1 << 10..=1 << 20).contains(&bytes) => Ok(bytes),
        _ => Err(format!("{text:?} is out of bounds; a head may have 1KiB to 1MiB")),
    }
}

fn memory_size(text: &str) -> Result<usize, String> {
    match units::size(text)?.0 {
        bytes if (1 << 20..=1 << 40).contains(&bytes) => Ok(bytes),
        _ => Err(format!("{text:?} is out of bounds; write 1MiB to 1024GiB")),
    }
}

fn body_size(text: &str) -> Result<usize, String> {
    match units::size(text)?.0 {
        bytes if (1..=1 << 30).contains(&bytes) => Ok(bytes),
        _ => Err(format!(
            "{text:?} is out of bounds; a body may have 1 byte to 1GiB"
        )),
    }
}

fn count(text: &str) -> Result<usize, String> {
    match whole(text) {
        Some(number @ 1..=1_000_000) => usize::try_from(number).map_err(|error| error.to_string()),
        _ => Err(format!("{text:?} is not a whole number from 1 to 1000000")),
    }
}

/// All words that YAML 1.1 has for `true` or for `false`. For any other word, the list has only that word.
pub(super) fn synonyms(word: &str) -> Vec<&str> {
    match word {
        "true" => vec!["true", "yes", "on"],
        "false" => vec!["false", "no", "off"],
        other => vec![other],
    }
}

fn flag(text: &str) -> Result<bool, String> {
    let is = |word| synonyms(word).iter().any(|word| word.eq_ignore_ascii_case(text));
    match (is("true"), is("false")) {
        (false, false) => Err(format!("{text:?} is neither true nor false")),
        (is_true, _) => Ok(is_true),
    }
}

/// Parses an address to listen on. `:8080` and `*:8080` are all IPv4 addresses, as in haproxy and nginx. No name is
/// resolved, so `localhost` is always 127.0.0.1.
fn bind(text: &str) -> Result<SocketAddr, String> {
    let address = match text.rsplit_once(':') {
        Some(("" | "*", port)) => format!("{}:{port}", Ipv4Addr::UNSPECIFIED),
        Some((host, port)) if host.eq_ignore_ascii_case("localhost") => {
            format!("{}:{port}", Ipv4Addr::LOCALHOST)
        }
        Some(_) | None => text.to_owned(),
    };
    address.parse().map_err(|_| {
        format!(
            "{text:?} is not an address to listen at; write IP:PORT, as 127.0.0.1:8080 or [::1]:8080, or localhost:8080, \
             or :8080 for all IPv4 addresses"
        )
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
pub(crate) fn whole(text: &str) -> Option<u64> {
    let number: u64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}
