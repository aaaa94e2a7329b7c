//! Finds a token or the name of a resource in the login of a PostgreSQL or MySQL client.

use super::DatabaseLogin;
use crate::decide::rules::raw_token::single_token;
use crate::decide::rules::{RawToken, TokenPattern};

/// Where a client sends a token or the name of a resource.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LoginSource {
    /// The part of the login.
    pub(crate) field: LoginField,
    /// Finds the text in a longer value.
    pub(crate) pattern: Option<TokenPattern>,
}

/// A part of a login.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum LoginField {
    /// A startup option of PostgreSQL, or a connection attribute of MySQL.
    Setting(String),
    /// The user's name.
    User,
    /// The type-length-value field of this type in the PROXY protocol's header.
    Tlv(u8),
}

impl LoginSource {
    pub(super) fn find_value<'a>(&self, login: &'a DatabaseLogin) -> RawToken<'a> {
        let found = match &self.field {
            LoginField::User => RawToken::One(login.user.as_bytes().into()),
            LoginField::Setting(name) => {
                let named = login
                    .settings
                    .iter()
                    .filter(|(other, _)| other.eq_ignore_ascii_case(name.as_bytes()));
                single_token(named.map(|(_, value)| &value[..]))
            }
            LoginField::Tlv(kind) => single_token(
                login
                    .tlvs
                    .iter()
                    .filter(|(other, _)| other == kind)
                    .map(|(_, value)| &value[..]),
            ),
        };
        match (&self.pattern, found) {
            (Some(pattern), RawToken::One(value)) => pattern.find_in(value),
            (_, found) => found,
        }
    }

    /// Whether the source is the whole value of a setting, and not a part that a pattern finds in it.
    pub(super) fn is_whole_setting(&self) -> bool {
        matches!(self.field, LoginField::Setting(_)) && self.pattern.is_none()
    }

    pub(super) fn is_tlv(&self) -> bool {
        matches!(self.field, LoginField::Tlv(_))
    }
}
