//! What `hold` puts into the login of PostgreSQL or MySQL: the token, its lock or a list, and the holder.

use super::LocalPort;
use crate::decide::rules::database::LoginLabel;
use crate::hold::presented::PresentedTokens;

/// The changes to a login's startup options or connection attributes.
pub(super) struct LoginChanges {
    /// The client's own settings with these names have to go.
    pub(super) removed: Vec<Vec<u8>>,
    pub(super) added: Vec<(String, String)>,
}

/// `token` is the token's usual name, and the other names begin with `prefix`. `own` are the client's settings.
pub(super) fn changes(
    (port, presented): (&LocalPort, Option<&PresentedTokens>),
    token: &str,
    prefix: &str,
    own: &[(Vec<u8>, Vec<u8>)],
) -> LoginChanges {
    let token = port.token_name(token);
    let Some(presented) = presented else {
        let tokens = own
            .iter()
            .filter(|(name, _)| name.eq_ignore_ascii_case(token.as_bytes()));
        let has_holder = own
            .iter()
            .any(|(name, _)| LoginLabel::named(name) == Some(LoginLabel::Holder));
        let holder = (
            format!("{prefix}{}", LoginLabel::Holder.word()),
            port.term.holder().to_owned(),
        );
        return LoginChanges {
            removed: tokens.map(|(name, _)| name.clone()).collect(),
            added: (!has_holder).then_some(holder).into_iter().collect(),
        };
    };
    // The client's locks go with its token. If it has none in this place, they belong to another fence's token.
    let replaces = own
        .iter()
        .any(|(name, _)| name.eq_ignore_ascii_case(token.as_bytes()));
    let with = |label| {
        own.iter()
            .filter(move |(name, _)| LoginLabel::named(name) == Some(label))
    };
    let (name, entries) = match presented.name() {
        Some(name) if !replaces && with(LoginLabel::Lock).next().is_some() => {
            (None, Some(format!("{name}={}", presented.token())))
        }
        name => (name, presented.list().map(str::to_owned)),
    };
    let list = entries.as_ref().map(|entries| {
        let kept = with(LoginLabel::Tokens).filter(|_| !replaces);
        let kept = kept.map(|(_, list)| String::from_utf8_lossy(list) + ",");
        kept.collect::<String>() + entries
    });
    let removed = with(LoginLabel::Lock).filter(|_| replaces);
    let removed = removed.chain(with(LoginLabel::Tokens).filter(|_| replaces || list.is_some()));
    let holder = with(LoginLabel::Holder)
        .next()
        .is_none()
        .then(|| presented.holder());
    let labels = [
        (LoginLabel::Lock, name),
        (LoginLabel::Tokens, list.as_deref()),
        (LoginLabel::Holder, holder),
    ];
    let labels = labels
        .into_iter()
        .filter_map(|(label, value)| Some((format!("{prefix}{}", label.word()), value?.to_owned())));
    LoginChanges {
        removed: removed.map(|(name, _)| name.clone()).collect(),
        added: labels
            .chain([(token.to_owned(), presented.token().to_owned())])
            .collect(),
    }
}
