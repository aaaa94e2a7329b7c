//! The types of ids in HTTP rules, as in `{id:int}`. A store treats `7`, `007` and `+7` as the same row, so they must
//! name the same resource. A type maps all spellings of an id to one canonical *name*, and refuses every other text.

use std::borrow::Cow;

/// The type of a capture, as in `{id:int}`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum IdType {
    /// A whole number of any size. Its name has no plus sign and no leading zeros.
    Int,
    /// A UUID. Its name has dashes and lower-case letters.
    Uuid,
}

impl IdType {
    pub(super) fn named(word: &str) -> Option<IdType> {
        [IdType::Int, IdType::Uuid]
            .into_iter()
            .find(|known| known.word().eq_ignore_ascii_case(word))
    }

    /// The type that another tool's word stands for.
    pub(super) fn from_alias(word: &str) -> Option<IdType> {
        match &*word.to_ascii_lowercase() {
            "integer" | "long" | "number" => Some(IdType::Int),
            "guid" => Some(IdType::Uuid),
            _ => IdType::named(word),
        }
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            IdType::Int => "int",
            IdType::Uuid => "uuid",
        }
    }

    /// What a client has to send, for refusals.
    pub(super) fn description(self) -> &'static str {
        match self {
            IdType::Int => "a whole number in decimal digits",
            IdType::Uuid => "a UUID of 32 hexadecimal digits",
        }
    }

    /// The name of the id that this text spells.
    pub(super) fn name_of_text(self, text: &str) -> Option<Cow<'_, str>> {
        match self {
            IdType::Int => integer(text.trim_ascii()),
            IdType::Uuid => uuid(text),
        }
    }

    /// The name of the id that this JSON number spells. `number` is its text in the body.
    pub(super) fn name_of_number(self, number: &str) -> Option<Cow<'_, str>> {
        match self {
            IdType::Int if number.contains(['.', 'e', 'E']) => whole_float(number).map(Cow::Owned),
            IdType::Int | IdType::Uuid => self.name_of_text(number),
        }
    }

    /// The name of the id if this text is a JSON number, else `None`.
    pub(super) fn name_of_json(self, text: &str) -> Option<Cow<'_, str>> {
        let is_number = text.parse::<f64>().is_ok() && text.ends_with(|last: char| last.is_ascii_digit());
        is_number.then(|| self.name_of_number(text))?
    }

    /// Whether some spelling of some id has this character.
    pub(super) fn may_contain(self, character: char) -> bool {
        match self {
            IdType::Int => matches!(character, '0'..='9' | '+' | '-' | ' '),
            IdType::Uuid => character.is_ascii_hexdigit() || character == '-',
        }
    }
}

fn integer(text: &str) -> Option<Cow<'_, str>> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(match digits.trim_start_matches('0') {
        "" => "0".into(),
        digits if text.starts_with('-') => format!("-{digits}").into(),
        digits => digits.into(),
    })
}

/// The name of a number with a fraction or an exponent, such as `7.0`. Most stores read such a number as a float, so it
/// names an id only if it is whole and a float holds it exactly. The digits are checked as text, because parsing
/// them as a float would round `7.00000000000000001` to 7.
fn whole_float(number: &str) -> Option<String> {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    let significant = digits.trim_end_matches('0');
    if matches!(significant, "" | "-") {
        return Some("0".into());
    }
    let dropped_zeros = i64::try_from(digits.len() - significant.len()).ok()?;
    let exponent = i64::from(exponent.parse::<i32>().ok()?);
    let power = exponent + dropped_zeros - i64::try_from(fraction.len()).ok()?;
    let scale = 10_i64.checked_pow(u32::try_from(power).ok()?)?;
    let value = significant.parse::<i64>().ok()?.checked_mul(scale)?;
    (value.unsigned_abs() < 1 << f64::MANTISSA_DIGITS).then(|| value.to_string())
}

fn uuid(text: &str) -> Option<Cow<'_, str>> {
    let is_right = |(at, byte): (usize, u8)| match text.len() == 36 && DASHES.contains(&at) {
        true => byte == b'-',
        false => byte.is_ascii_hexdigit(),
    };
    if !matches!(text.len(), 32 | 36) || !text.bytes().enumerate().all(is_right) {
        return None;
    }
    if text.len() == 36 && !text.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Some(text.into());
    }
    let mut name = text.replace('-', "").to_ascii_lowercase();
    DASHES.into_iter().for_each(|at| name.insert(at, '-'));
    Some(name.into())
}

/// The places of the dashes in a UUID.
const DASHES: [usize; 4] = [8, 13, 18, 23];

#[cfg(test)]
mod tests {
    use super::IdType::{Int, Uuid};

    #[test]
    fn all_spellings_of_an_integer_have_one_name() {
        let long = "123456789012345678901234567890123456789012345";
        for (name, spellings) in [
            ("7", &["7", "007", "+7", " 7\r\n", "+007"][..]),
            ("0", &["0", "-0", "000", "+0"]),
            ("-70", &["-70", "-070"]),
            (long, &[long]),
        ] {
            for text in spellings {
                assert_eq!(Int.name_of_text(text).as_deref(), Some(name), "{text:?}");
            }
        }
        for text in [
            "", " ", "+", "+-7", "7.0", "1e1", "0x7", "7abc", "7,9", "0_7", "1 0", "٧", "7\0",
        ] {
            assert_eq!(Int.name_of_text(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_float_is_an_integer_only_if_it_is_whole_and_exact() {
        for (number, name) in [
            ("7.0", Some("7")),
            ("7e0", Some("7")),
            ("0.07E+2", Some("7")),
            ("700e-2", Some("7")),
            ("-7.5e1", Some("-75")),
            ("-0.0", Some("0")),
            ("0e999999999999", Some("0")),
            ("9007199254740991.0", Some("9007199254740991")),
            ("9007199254740993", Some("9007199254740993")),
            ("9007199254740992.0", None),
            ("-9007199254740993.0", None),
            ("7.9", None),
            ("7.00000000000000000000001", None),
            ("7e-1", None),
            ("1e400", None),
            ("1e99999999999", None),
        ] {
            assert_eq!(Int.name_of_number(number).as_deref(), name, "{number}");
        }
    }

    #[test]
    fn a_uuid_may_have_capitals_or_lack_its_dashes() {
        let name = "0a1b2c3d-0000-4e5f-8a6b-0123456789ab";
        for text in [name, &name.to_uppercase(), &name.replace('-', "")] {
            assert_eq!(Uuid.name_of_text(text).as_deref(), Some(name), "{text}");
        }
        for text in [
            &format!("{{{name}}}"),
            &format!("urn:uuid:{name}"),
            &name.replacen('-', "", 1),
            &name.replacen("d-", "-d", 1),
            &name.replace('a', "g"),
            &name.replacen('-', "", 2)[2..],
            "1-2-3-4-5",
        ] {
            assert_eq!(Uuid.name_of_text(text), None, "{text}");
        }
    }
}
