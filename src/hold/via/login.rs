//! Computes what `hold` adds when the user's command logs in to PostgreSQL or MySQL: the token, the name of its lock
//! (or a list of several locks and tokens), and a description of the lock's holder. They travel as startup options in
//! PostgreSQL, and as connection attributes in MySQL. The gate reads them there.

use super::LocalPort;
use crate::decide::rules::database::LoginLabel;
use crate::hold::presented::PresentedTokens;

/// The changes to a login's startup options or connection attributes.
pub(super) struct LoginChanges {
    /// The names of the client's own settings that must be removed.
    pub(super) removed: Vec<Vec<u8>>,
    pub(super) added: Vec<(String, String)>,
}

/// The changes for one login. `token` is the usual name of the token's setting, and the names of the other
/// settings begin with `prefix`. `own` are the settings that the client has sent. `presented` is `None` while the
/// command has no token yet, under `--follow`.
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
    // If our token replaces a token that the client has sent, the client's lock names are removed too. Otherwise those
    // names belong to a token in another setting, and stay.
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
