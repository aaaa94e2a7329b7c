//! The accessors of a parsed URL, for the commands that connect with it: its address, its login, and what it says about
//! TLS. Where a URL has several hosts, the accessors describe the first.

use std::path::PathBuf;

use super::options::normalize;
use super::tls::{DatabaseTls, DatabaseTlsMode};
use super::{Endpoint, SCHEMES, UrlLogin, UrlProtocol};
use super::{variable, variable_os};
use crate::base::url::{UrlHost, is_secret};

impl Endpoint {
    /// `HOST:PORT` of the first host.
    pub(crate) fn address(&self) -> String {
        let (name, port) = self.hosts[0].host_and_port();
        UrlHost { name, port: None }.address(port)
    }

    /// The first host as it is written.
    pub(crate) fn host(&self) -> &str {
        &self.hosts[0].display_name
    }

    /// The scheme without a driver's name.
    pub(crate) fn family(&self) -> &str {
        &self.hosts[0].scheme
    }

    pub(crate) fn checks_certificate(&self) -> bool {
        self.hosts[0].tls_mode != DatabaseTlsMode::Disable && self.hosts[0].tls_options.checks_certificate
    }

    /// Whether the URL itself names a CA, or demands a check of the certificate.
    pub(crate) fn asks_for_check(&self) -> bool {
        let options = &self.hosts[0].tls_options;
        options.ca.is_some() || options.demands_check.is_some()
    }

    /// Whether a store's certificate is checked only against the CA, and not for the host's name.
    pub(crate) fn waives_name(&self) -> bool {
        self.hosts[0].tls_options.waives_name
    }

    /// The client's certificate and its key.
    pub(crate) fn pair(&self) -> Option<(PathBuf, PathBuf)> {
        self.hosts[0].tls_options.pair.clone()
    }

    /// Whether the URL itself names the user that logs in.
    pub(crate) fn has_login(&self) -> bool {
        let names = match self.protocol {
            // A password alone is that of the default user.
            UrlProtocol::Redis => "user username password",
            _ => "user username",
        };
        !self.written_login.is_empty() || self.option(names).is_some()
    }

    /// The name of an option that points to a file with the client's login, in a form that only its driver reads.
    pub(crate) fn unsupported_login_option(&self) -> Option<&str> {
        let mut unused = self.hosts[0].tls_options.unused.iter();
        let of_tls =
            unused.find(|name| ["keystore", "clientcertificatekeystoreurl"].contains(&&*normalize(name)));
        let file = self
            .options
            .find("readdefaultfile optionfiles")
            .map(|option| &option.written_name);
        of_tls.or(file).map(String::as_str)
    }

    pub(crate) fn has_written_password(&self) -> bool {
        let has_own = self
            .written_login
            .split_once(':')
            .is_some_and(|(_, password)| password != "@");
        has_own || self.options.0.iter().any(|option| is_secret(&option.name))
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.hosts[0].tls_options.mode != DatabaseTlsMode::Disable && self.hosts[0].tls_options.pair.is_some()
    }

    /// The file with the CA certificates, if the server's certificate is checked.
    pub(crate) fn authority(&self) -> Option<PathBuf> {
        self.named_authority().filter(|_| self.checks_certificate())
    }

    pub(crate) fn named_authority(&self) -> Option<PathBuf> {
        let own = self.hosts[0].tls_options.ca.clone();
        own.or(variable_os("SSL_CERT_FILE").map(Into::into))
    }

    /// The name of an option that asks for a check which our connections don't make.
    pub(crate) fn unsupported_check_option(&self) -> Option<&str> {
        let options = &self.hosts[0].tls_options;
        let demand = options
            .demands_check
            .as_deref()
            .filter(|_| !options.checks_certificate);
        let needs_kerberos = self.requires("gssencmode").then_some("gssencmode=require");
        options
            .unused
            .first()
            .map(String::as_str)
            .or(demand)
            .or(needs_kerberos)
    }

    /// Whether the login requires channel binding, which ties it to the server's certificate. A gate makes that impossible.
    pub(crate) fn binds_channel(&self) -> bool {
        self.requires("channelbinding")
    }

    /// Whether this option of libpq, or else its variable, is `require`.
    fn requires(&self, name: &str) -> bool {
        let value = self
            .option(name)
            .or_else(|| variable(&format!("PG{}", name.to_uppercase())));
        self.protocol == UrlProtocol::Postgres && value.as_deref() == Some("require")
    }

    /// The names of the TLS options that our connections ignore.
    pub(crate) fn unknown_tls_options(&self) -> &[String] {
        &self.hosts[0].tls_options.unknown
    }

    pub(crate) fn has_same_tls_as(&self, other: &Endpoint) -> bool {
        let tls = |url: &Endpoint| (url.forced_tls().mode, url.hosts[0].tls_mode, url.authority());
        tls(self) == tls(other)
    }

    pub(crate) fn login(&self) -> UrlLogin {
        self.login.clone()
    }

    /// The value of an option that is neither about the address nor about TLS.
    pub(crate) fn option(&self, names: &str) -> Option<String> {
        self.options.get(names).map(str::to_owned)
    }

    /// The name that the first host's certificate must have.
    pub(crate) fn server_name(&self) -> &str {
        self.hosts[0].name()
    }

    /// `HOST:PORT`, or `HOST` at the scheme's usual port.
    pub(crate) fn short_address(&self) -> String {
        let address = self.address();
        let scheme = SCHEMES.into_iter().find(|(name, ..)| *name == self.family());
        let usual = scheme.and_then(|(.., port)| address.strip_suffix(&format!(":{}", port?)));
        usual.unwrap_or(&address).to_owned()
    }

    /// The TLS settings for trying a database with TLS, whatever the URL's mode is.
    pub(crate) fn forced_tls(&self) -> DatabaseTls {
        let options = &self.hosts[0].tls_options;
        let mode = match (self.checks_certificate(), self.waives_name()) {
            (true, false) => DatabaseTlsMode::VerifyFull,
            (true, true) => DatabaseTlsMode::VerifyCa,
            (false, _) => DatabaseTlsMode::Require,
        };
        DatabaseTls {
            mode,
            ca_file: options.ca.clone().filter(|_| self.checks_certificate()),
            pair: options.pair.clone(),
        }
    }

    pub(crate) fn is_database(&self) -> bool {
        matches!(self.protocol, UrlProtocol::Postgres | UrlProtocol::Mysql)
    }
}
