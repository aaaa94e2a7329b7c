//! The entries of a listener's `clients`: the logins that the gate checks before it looks at a token.
//!
//! Each client's secret is read from files and kept in memory. A request never reads a file; a task of the server
//! reads the files again when they change.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine as _};

use super::secret_text::{ascii_secret_in, password_in};
use super::trusted_proxies::TrustedProxies;
use crate::base::Secret;
use crate::decide::rules::ClientAllowlist;
use crate::net::{FileContents, FromFiles, RefreshOutcome, TlsFileError, WatchedFiles};
use crate::report::LoginKind;
use crate::wire::login::{HttpLogin, SigV4Key, SigV4Signature};

/// The hosts, logins and proxies that a listener accepts.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListenerAccess {
    /// The hosts that may connect. `None` allows all hosts.
    pub(crate) hosts: Option<ClientAllowlist>,
    /// The accepted logins. The list is empty if the gate checks no login.
    pub(crate) clients: Vec<Arc<AllowedClient>>,
    pub(crate) proxies: TrustedProxies,
}

impl ListenerAccess {
    /// Whether the listener's `allow` keeps some clients out. An `allow` that lists only trusted proxies doesn't,
    /// because every client of these proxies gets in.
    pub(super) fn limits_clients(&self) -> bool {
        let is_proxy = |network| self.proxies.contains(network);
        self.hosts.iter().any(|hosts| !hosts.cidr.iter().all(is_proxy))
    }

    #[inline]
    pub(crate) fn checks_logins(&self) -> bool {
        !self.clients.is_empty()
    }
}

/// A client that may use a listener.
pub(crate) struct AllowedClient {
    pub(crate) name: String,
    pub(crate) is_read_only: bool,
    pub(crate) kind: LoginKind,
    /// Watches the files, and caches their last valid contents. Logins are compared only with `account`.
    files: FromFiles<ClientSecrets>,
    /// The secrets in force. `None` while the files can't be used: the old secret must not stay valid, because an
    /// operator may remove a file to revoke it.
    account: ArcSwapOption<ClientSecrets>,
}

/// The files that hold a client's secret, for each kind of login.
pub(super) enum LoginFiles {
    Password {
        user: String,
        file: PathBuf,
    },
    Bearer(PathBuf),
    S3 {
        access_key: PathBuf,
        secret_key: PathBuf,
    },
}

/// The result of comparing a request's login with that of a configured client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LoginMatch {
    Same,
    /// The user name or the access key matches, but the secret doesn't.
    WrongSecret,
    Other,
}

struct ClientSecrets {
    /// The user name or the access key. It is empty for a bearer token.
    id: String,
    secret: Secret,
    /// `id:secret` in Base64, the form that [`HttpLogin::Basic`] has.
    basic: Secret,
    /// The S3 signing key of the last valid signature, cached for the next request.
    signing_key: ArcSwapOption<SigV4Key>,
}

impl AllowedClient {
    pub(super) fn load(
        name: String,
        is_read_only: bool,
        files: LoginFiles,
    ) -> Result<AllowedClient, TlsFileError> {
        let (kind, paths) = match &files {
            LoginFiles::Password { file, .. } => (LoginKind::Password, vec![("password_file", file)]),
            LoginFiles::Bearer(file) => (LoginKind::Bearer, vec![("token_file", file)]),
            LoginFiles::S3 {
                access_key,
                secret_key,
            } => (
                LoginKind::S3,
                vec![("access_key_file", access_key), ("secret_key_file", secret_key)],
            ),
        };
        let paths: Vec<_> = paths
            .into_iter()
            .map(|(key, path)| (key, Some(path.clone())))
            .collect();
        let files = FromFiles::new(paths, move |contents| Ok((files.account(contents)?, None)))?;
        Ok(AllowedClient {
            name,
            is_read_only,
            kind,
            account: ArcSwapOption::new(Some(files.get())),
            files: files.only_when_steady(),
        })
    }

    /// Compares a request's login with this client's. The time taken doesn't reveal how much of a secret is right.
    pub(crate) fn compare(&self, login: &HttpLogin<'_>) -> LoginMatch {
        let Some(account) = &*self.account.load() else {
            return LoginMatch::Other;
        };
        let is_right = match (self.kind, login) {
            (LoginKind::Password, HttpLogin::Basic(pair)) if account.basic.is(pair) => true,
            (LoginKind::Password, HttpLogin::Basic(pair)) if account.matches_basic_user(pair) => false,
            (LoginKind::Password, HttpLogin::Password { user, password })
                if *user == account.id.as_bytes() =>
            {
                account.secret.is(password)
            }
            (LoginKind::S3, HttpLogin::Signature(signature)) if signature.access_key() == account.id => {
                account.verifies(signature)
            }
            (LoginKind::S3, HttpLogin::SigV2Url(url)) if url.access_key == account.id => {
                url.is_made_with(account.secret.reveal())
            }
            (LoginKind::Bearer, HttpLogin::Bearer(token)) if account.secret.is(token) => true,
            _ => return LoginMatch::Other,
        };
        match is_right {
            true => LoginMatch::Same,
            false => LoginMatch::WrongSecret,
        }
    }
}

impl LoginFiles {
    /// Parses the secrets from the contents of these files.
    fn account(&self, contents: &FileContents) -> Result<ClientSecrets, TlsFileError> {
        let (id, secret) = match self {
            LoginFiles::Password { user, .. } => (user.clone(), password_in(contents, "password_file")?),
            LoginFiles::Bearer(_) => (String::new(), ascii_secret_in(contents, "token_file")?),
            LoginFiles::S3 { .. } => (
                ascii_secret_in(contents, "access_key_file")?.reveal().to_owned(),
                password_in(contents, "secret_key_file")?,
            ),
        };
        let basic = BASE64_STANDARD_NO_PAD.encode(format!("{id}:{}", secret.reveal()));
        Ok(ClientSecrets {
            basic: Secret::of_password(&basic).expect("it has at least the colon"),
            id,
            secret,
            signing_key: ArcSwapOption::empty(),
        })
    }
}

impl ClientSecrets {
    #[cold]
    /// Whether `basic`, which is `user:password` in Base64, has this client's user name.
    fn matches_basic_user(&self, basic: &[u8]) -> bool {
        let pair = BASE64_STANDARD_NO_PAD.decode(basic).unwrap_or_default();
        pair.split(|byte| *byte == b':').next() == Some(self.id.as_bytes())
    }

    #[inline(never)]
    fn verifies(&self, signature: &SigV4Signature<'_>) -> bool {
        if self
            .signing_key
            .load()
            .as_ref()
            .is_some_and(|key| signature.is_made_with(key))
        {
            return true;
        }
        let key = signature.derive_key(self.secret.reveal());
        let is_right = signature.is_made_with(&key);
        if is_right {
            self.signing_key.store(Some(Arc::new(key)));
        }
        is_right
    }
}

impl WatchedFiles for AllowedClient {
    fn refresh(&self) -> RefreshOutcome {
        let refreshed = self.files.refresh();
        match refreshed {
            RefreshOutcome::Same => {}
            RefreshOutcome::Taken => self.account.store(Some(self.files.get())),
            RefreshOutcome::Refused(_) => self.account.store(None),
        }
        refreshed
    }

    fn not_after(&self) -> Option<i64> {
        None
    }
}

/// Shows the paths, and never what is in the files.
impl fmt::Debug for AllowedClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AllowedClient")
            .field(&self.name)
            .field(&self.files)
            .finish()
    }
}
