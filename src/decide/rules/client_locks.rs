//! Chooses which of a client's tokens counts for a resource, if the client names its locks.
//!
//! A client can name the lock that its token comes from, or send a list `NAME=TOKEN,NAME=TOKEN` for several locks. The
//! names are percent-encoded, and the syntax is the same in all protocols. Tokens of different locks can't be compared,
//! so a token counts only for the resources that its own lock guards.

use percent_encoding::percent_decode;

use super::guard::{LockMappings, NAME_BYTES_MAX, ResourceLock};
use super::raw_token::{ParsedToken, RawToken};
use super::{RuleList, RuleMode};
use crate::base::{TokenFormat, TokenLabels};

/// The locks that a client names, and the configuration's `locks` (`guards`), which say what each lock guards.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientLocks<'a> {
    pub(crate) guards: &'a LockMappings,
    /// The name of the lock that the request's ordinary token comes from.
    pub(crate) name: RawFieldValue<'a>,
    /// The tokens of several locks.
    pub(crate) list: RawFieldValue<'a>,
}

/// The unparsed value of a field that may be sent at most once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum RawFieldValue<'a> {
    #[default]
    Nothing,
    Once(&'a [u8]),
    Twice,
}

/// Which token counts for a resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TokenChoice {
    Token(ParsedToken),
    /// The client has no token for this resource, only tokens of other locks.
    Foreign,
}

impl<'a> RawFieldValue<'a> {
    /// Adds one more value of the field.
    pub(crate) fn add(&mut self, value: &'a [u8]) {
        *self = match self {
            RawFieldValue::Nothing => RawFieldValue::Once(value),
            RawFieldValue::Once(_) | RawFieldValue::Twice => RawFieldValue::Twice,
        };
    }
}

impl<'a> ClientLocks<'a> {
    /// The locks that these labels name.
    #[inline]
    pub(crate) fn of(labels: &'a TokenLabels, guards: &'a LockMappings) -> ClientLocks<'a> {
        ClientLocks {
            guards,
            name: labels
                .lock
                .as_deref()
                .map_or(RawFieldValue::Nothing, RawFieldValue::Once),
            list: labels
                .tokens
                .as_deref()
                .map_or(RawFieldValue::Nothing, RawFieldValue::Once),
        }
    }

    /// Checks the form of the name and of the list, for a protocol that can refuse them before any request.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        if let RawFieldValue::Once(name) = self.name {
            validate_lock_name(name)?;
        }
        self.listed(None).map(drop)
    }

    /// A client that names no lock.
    pub(crate) const NONE: ClientLocks<'static> = ClientLocks {
        guards: LockMappings::NONE,
        name: RawFieldValue::Nothing,
        list: RawFieldValue::Nothing,
    };

    /// Whether the request's ordinary token counts for every resource, so that there is nothing to choose.
    #[inline]
    pub(super) fn has_no_choice(&self) -> bool {
        !self.has_list()
            && (self.guards.is_empty()
                || self.name == RawFieldValue::Nothing && !self.guards.requires_lock_names())
    }

    pub(super) fn names_no_lock(&self) -> bool {
        !self.has_list() && self.name == RawFieldValue::Nothing
    }

    #[inline]
    pub(crate) fn has_list(&self) -> bool {
        self.list != RawFieldValue::Nothing
    }

    /// Parses the request's ordinary token. Together with a list, the text [`BY_LOCK`] means that there is none.
    #[inline]
    pub(super) fn default_token(&self, sent: &RawToken<'_>, format: TokenFormat) -> ParsedToken {
        match sent {
            RawToken::One(text) if **text == *BY_LOCK.as_bytes() => match self.has_list() {
                true => Ok(None),
                false => Err("by-lock stands for the tokens of several locks, and their list is missing"),
            },
            _ => sent.read(format),
        }
    }

    /// Chooses the token for this resource: the request's ordinary token `usual`, or one from the list.
    pub(super) fn choose(&self, resource: &str, usual: ParsedToken, format: TokenFormat) -> TokenChoice {
        self.try_choose(resource, usual, format)
            .unwrap_or_else(|detail| TokenChoice::Token(Err(detail)))
    }

    fn try_choose(
        &self,
        resource: &str,
        usual: ParsedToken,
        format: TokenFormat,
    ) -> Result<TokenChoice, &'static str> {
        let usual = usual?;
        let guard = self.guards.of(resource);
        let listed = self.listed(guard.as_ref())?;
        let Some(guard) = guard else {
            return Ok(match usual.is_none() && self.has_list() {
                true => TokenChoice::Foreign,
                false => TokenChoice::Token(Ok(usual)),
            });
        };
        let is_own = match self.name {
            RawFieldValue::Nothing => false,
            RawFieldValue::Once(name) => is_name_of(validate_lock_name(name)?, &guard),
            RawFieldValue::Twice => return Err("the lock's name was sent twice"),
        };
        let Some(text) = listed else {
            return Ok(if is_own {
                TokenChoice::Token(Ok(usual))
            } else {
                TokenChoice::Foreign
            });
        };
        let token = RawToken::One(text.into()).read(format)?;
        match is_own && usual.is_some() && usual != token {
            true => Err("one lock is named twice, with two different tokens"),
            false => Ok(TokenChoice::Token(Ok(token))),
        }
    }

    /// Checks the whole list, and returns the text of this lock's token.
    fn listed(&self, guard: Option<&ResourceLock<'_>>) -> Result<Option<&'a [u8]>, &'static str> {
        let list = match self.list {
            RawFieldValue::Nothing => return Ok(None),
            RawFieldValue::Once(list) if list.len() > LIST_BYTES_MAX => return Err(TOO_LONG),
            RawFieldValue::Once(list) => list,
            RawFieldValue::Twice => return Err("the list of tokens was sent twice"),
        };
        let mut found = None;
        for (index, entry) in entries(list).enumerate() {
            let (name, token) = entry.ok_or(MALFORMED_LIST)?;
            let name = validate_lock_name(name)?;
            if index == LOCKS_MAX {
                return Err(TOO_LONG);
            }
            if guard.is_some_and(|guard| is_name_of(name, guard)) && found.replace(token).is_some() {
                return Err("the list of tokens names one lock twice");
            }
        }
        Ok(found)
    }

    /// Says why a write of this resource is [`TokenChoice::Foreign`].
    #[cold]
    pub(super) fn why_foreign(&self, resource: &str) -> String {
        let name = match self.name {
            RawFieldValue::Once(name) => Some(name),
            RawFieldValue::Nothing | RawFieldValue::Twice => None,
        };
        let listed = match self.list {
            RawFieldValue::Once(list) => entries(list).flatten().map(|(name, _)| name).collect(),
            RawFieldValue::Nothing | RawFieldValue::Twice => Vec::new(),
        };
        let all: Vec<&[u8]> = name.into_iter().chain(listed).collect();
        let shown = all.iter().take(SHOWN_MAX);
        let shown = shown.map(|name| format!("{:?}", percent_decode(name).decode_utf8_lossy()));
        let mut held = shown.collect::<Vec<_>>().join(", ");
        if all.len() > SHOWN_MAX {
            held += &format!(" and {} more", all.len() - SHOWN_MAX);
        }
        match self.guards.of(resource) {
            Some(guard) if all.is_empty() => format!(
                "{resource} belongs to the lock {:?}, which has required: true, and the client names no lock; send the lock's \
                 name with the token, as hold does",
                guard.name()
            ),
            Some(guard) => format!(
                "{resource} belongs to the lock {:?}, and the client holds {held}; take that lock to write here",
                guard.name()
            ),
            None => format!(
                "the client holds {held}, and no entry of locks says which lock guards {resource}; add one to the \
                 configuration"
            ),
        }
    }
}

/// Whether a reload changes which lock guards which resource, while some rule enforces. Every such change can stop a
/// write. A new entry can assign a resource to another lock than the client's. After an entry is removed, the gate
/// can't choose a token for that entry's resources from a client's list.
pub(crate) fn changes_locks<R: RuleList>(after: &R, before: &R) -> bool {
    after.guards() != before.guards() && after.terms().any(|rule| rule.mode == RuleMode::Enforce)
}

/// The name and the token of each entry. `None` is an entry that lacks one of them.
fn entries(list: &[u8]) -> impl Iterator<Item = Option<(&[u8], &[u8])>> {
    list.split(|byte| *byte == b',').map(|entry| {
        let at = memchr::memrchr(b'=', entry)?;
        let name = entry[..at].trim_ascii();
        let token = entry[at + 1..].trim_ascii();
        (!token.is_empty()).then_some((name, token))
    })
}

/// Returns the name if it is a valid, percent-encoded name of a lock.
fn validate_lock_name(name: &[u8]) -> Result<&[u8], &'static str> {
    let mut length = name.len();
    for at in memchr::memchr2_iter(b'%', b',', name) {
        match name[at..] {
            [b'%', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => length -= 2,
            _ => return Err(MALFORMED_NAME),
        }
    }
    (1..=NAME_BYTES_MAX)
        .contains(&length)
        .then_some(name)
        .ok_or(MALFORMED_NAME)
}

#[inline]
fn is_name_of(name: &[u8], guard: &ResourceLock<'_>) -> bool {
    match name.contains(&b'%') {
        false => guard.is(name),
        true => percent_decode(name).eq(guard.parts().flat_map(str::bytes)),
    }
}

/// The text that a client with a list of tokens sends in place of the ordinary token. An older gate that doesn't know
/// lists refuses it as malformed, and so doesn't mistake the request for one without a token.
pub(crate) const BY_LOCK: &str = "by-lock";
/// The most locks in one list.
pub(crate) const LOCKS_MAX: usize = 64;
/// The list is bounded because it is parsed again for each key of a request.
pub(crate) const LIST_BYTES_MAX: usize = 8192;
/// The most lock names in one message.
const SHOWN_MAX: usize = 4;
const TOO_LONG: &str = "the list of tokens has more than 64 locks or 8192 bytes";
const MALFORMED_LIST: &str = "the tokens of several locks must be written as NAME=TOKEN,NAME=TOKEN";
const MALFORMED_NAME: &str =
    "a lock's name must be one name of 1 to 1024 bytes, with %25 for % and %2C for a comma";

#[cfg(test)]
mod tests {
    use super::{ClientLocks, RawFieldValue, TokenChoice};
    use crate::base::{Token, TokenFormat};
    use crate::decide::rules::LockNames;
    use crate::decide::rules::guard::LockMappings;

    fn choose(
        resource: &str,
        name: &str,
        list: &str,
        usual: Option<u128>,
    ) -> Result<Option<u128>, &'static str> {
        let guards = LockMappings::new([LockNames::parse("table/{t}", "tables/{t}").unwrap()]);
        fn said(text: &str) -> RawFieldValue<'_> {
            match text {
                "-" => RawFieldValue::Nothing,
                text => RawFieldValue::Once(text.as_bytes()),
            }
        }
        let locks = ClientLocks {
            guards: &guards,
            name: said(name),
            list: said(list),
        };
        match locks.choose(resource, Ok(usual.map(Token)), TokenFormat::Integer) {
            TokenChoice::Token(Ok(token)) => Ok(token.map(|token| token.0)),
            TokenChoice::Token(Err(_)) => Err("malformed"),
            TokenChoice::Foreign => Err("foreign"),
        }
    }

    #[test]
    fn a_resource_takes_the_token_of_its_own_lock() {
        for (resource, name, list, usual, wanted) in [
            ("table/a", "tables/a", "-", Some(7), Ok(Some(7))),
            ("table/a", "tables%2f%61", "-", Some(7), Ok(Some(7))),
            ("table/ä ,", "tables/ä%20%2C", "-", Some(7), Ok(Some(7))),
            ("table/a", "tables/a", "-", None, Ok(None)),
            ("table/a", "tables/ab", "-", Some(7), Err("foreign")),
            ("table/ab", "tables/a", "-", Some(7), Err("foreign")),
            ("table/a", "tables/A", "-", Some(7), Err("foreign")),
            ("other", "tables/a", "-", Some(7), Ok(Some(7))),
            ("other", "a,b", "-", Some(7), Ok(Some(7))),
            ("table/a", "-", "tables/b=2, tables/a=1", None, Ok(Some(1))),
            ("table/a=b", "-", "tables/a=b=1", None, Ok(Some(1))),
            ("table/c", "-", "tables/b=2,tables/a=1", Some(7), Err("foreign")),
            ("other", "-", "tables/a=1", None, Err("foreign")),
            ("other", "-", "tables/a=1", Some(7), Ok(Some(7))),
            ("table/a", "tables/a", "tables/b=1", Some(7), Ok(Some(7))),
            ("table/b", "tables/a", "tables/b=1", Some(7), Ok(Some(1))),
            ("table/a", "tables/a", "tables/a=7", Some(7), Ok(Some(7))),
            ("table/a", "tables/a", "tables/a=1", Some(7), Err("malformed")),
        ] {
            assert_eq!(
                choose(resource, name, list, usual),
                wanted,
                "{resource} {name} {list}"
            );
        }
    }

    #[test]
    fn what_can_be_read_in_two_ways_is_malformed() {
        let long = "x".repeat(1025);
        for name in ["", "tables/a,tables/b", "tables/%", "tables/%6", "%%61", &long] {
            assert_eq!(choose("table/a", name, "-", Some(7)), Err("malformed"), "{name}");
        }
        let many = vec!["x=1"; 65].join(",");
        for list in [
            "",
            "1",
            "tables/a",
            "tables/a=",
            "=1",
            "tables/a=1,",
            "tables/a=x",
            "tables/a=1;tables/b=2,%=3",
            "tables/a=1,tables/%61=1",
            &many,
        ] {
            assert_eq!(choose("table/a", "-", list, None), Err("malformed"), "{list}");
        }
    }
}
