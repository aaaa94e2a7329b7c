//! `upstream.credentials` for Redis: the gate logs in to the server on behalf of its clients. This file has that user,
//! reads the login in a client's `AUTH` or `HELLO`, and lists the commands that clients may not run as the gate's user,
//! because they could reveal or change a password.

use std::sync::Arc;

use super::command::lower;
use crate::base::Secret;
use crate::config::{AllowKeys, AllowedClient, ConfigReader, File, Optional, Text, UpstreamCredentials};
use crate::section;
use crate::wire::login::HttpLogin;

/// A user of the server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RedisUser {
    /// The name; without one it is the default user.
    pub(crate) username: Option<String>,
    /// The password.
    pub(crate) password: Secret,
}

/// A login that the gate has checked.
#[derive(Clone, Debug)]
pub(crate) struct CheckedRedisLogin {
    pub(crate) client: Arc<AllowedClient>,
    /// The credentials that the client has sent. They are kept so that they can be checked again after a reload.
    pub(crate) user: RedisUser,
}

impl RedisUser {
    pub(super) fn login(&self) -> HttpLogin<'_> {
        HttpLogin::Password {
            user: self.username.as_deref().unwrap_or("default").as_bytes(),
            password: self.password.reveal().as_bytes(),
        }
    }

    /// The words of the `AUTH` command. Servers before version 6 know no names.
    #[must_use]
    pub(crate) fn auth(&self) -> Vec<&[u8]> {
        let words = [
            Some("AUTH"),
            self.username.as_deref(),
            Some(self.password.reveal()),
        ];
        words.into_iter().flatten().map(str::as_bytes).collect()
    }
}

section! {
    /// How the gate logs in to the server.
    pub struct RedisCredentialKeys = "credentials" => UpstreamCredentials<RedisUser> {
        /// The user's name. If left out, the default user.
        username: Optional<Text> => "gate",
        /// The file with the user's password.
        password_file: File => "/run/secrets/redis",
        /// The clients that may use this listener at all, with or without a token. It is required, unless the
        /// listener is on a loopback address, or has clients, allow or tls.client_ca_file.
        allow: Optional<AllowKeys>,
    }
}

impl RedisCredentialKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<UpstreamCredentials<RedisUser>> {
        let files = [("password_file", Some(self.password_file))];
        UpstreamCredentials::load(reader, &self.places, files, self.allow, move |files| {
            Ok(RedisUser {
                username: self.username.clone(),
                password: files.password("password_file")?,
            })
        })
    }
}

/// The reason for refusing a command that [`touches_secrets`].
pub(crate) const TOUCHES_SECRETS: &str =
    "this command could show or change the server's passwords, and the gate has upstream.credentials";

/// Whether a command could show a password, change one, or open another way into the server. `words` are the command's
/// words that have arrived so far, and `is_whole` says whether these are all.
pub(crate) fn touches_secrets(words: &[&[u8]], is_whole: bool) -> bool {
    let word = |index: usize| lower(words.get(index).copied().unwrap_or_default());
    match (&word(0)[..], &word(1)[..]) {
        (b"config", b"get") => !is_whole || !words[2..].iter().all(|name| is_public_setting(name)),
        (b"acl", b"whoami" | b"cat") | (b"module", b"list") | (b"slowlog", b"len") => false,
        (b"acl" | b"config" | b"debug" | b"module" | b"monitor" | b"slowlog", _) => true,
        // A replica sends `masterauth` to the server that the command names.
        (b"replicaof" | b"slaveof", _) => true,
        // Redis compares names only up to a zero byte, so this could be any command.
        (name, _) => name.contains(&0),
    }
}

/// Whether `name` names exactly one setting (it is not a pattern), and that setting holds no secret.
fn is_public_setting(name: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    name.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        && !["pass", "auth", "secret"].iter().any(|part| name.contains(part))
}

/// The words of a `HELLO` without its `AUTH` option. `None` if the command has an unknown option, because a password
/// could follow that option.
pub(crate) fn hello_without_auth<'w>(words: &[&'w [u8]]) -> Option<Vec<&'w [u8]>> {
    let (start, mut rest) = words.split_at(words.len().min(2));
    let mut kept = start.to_vec();
    loop {
        rest = match rest {
            [] => return Some(kept),
            [option, _, _, tail @ ..] if option.eq_ignore_ascii_case(b"auth") => tail,
            [option, name, tail @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                kept.extend([*option, *name]);
                tail
            }
            _ => return None,
        };
    }
}

/// The login in an `AUTH` or a `HELLO`. `None` if there are several, because servers differ in which one counts.
pub(super) fn login_in(words: &[&[u8]]) -> Option<RedisUser> {
    let is = |word: &[u8], known: &str| word.eq_ignore_ascii_case(known.as_bytes());
    let (username, password) = match *words {
        [auth, password] if is(auth, "auth") => (None, password),
        [auth, username, password] if is(auth, "auth") => (Some(username), password),
        [first, ..] if !is(first, "hello") => return None,
        [_, _, auth, username, password] if is(auth, "auth") => (Some(username), password),
        [_, _, auth, username, password, other, _] | [_, _, other, _, auth, username, password]
            if is(auth, "auth") && is(other, "setname") =>
        {
            (Some(username), password)
        }
        _ => return None,
    };
    Some(RedisUser {
        username: username
            .map(|name| String::from_utf8(name.to_vec()))
            .transpose()
            .ok()?,
        password: Secret::of_password(str::from_utf8(password).ok()?)?,
    })
}
