//! Connects to one server of MySQL or MariaDB and logs in: over TCP with or without TLS, or over a Unix socket.

use std::net::SocketAddr;
use std::time::Duration;

use mysql_async::{ClientIdentity, Conn, Error, Opts, OptsBuilder, SslOpts};
use tokio::task::JoinSet;

use super::settings::{Place, Settings};
use super::trouble;
use crate::clients::tls::{Mode, Tls};
use crate::locks::Trouble;
use crate::locks::servers::PATIENCE;
use crate::locks::sql::keepalive;
use crate::locks::sql::login::{self, LoginError};
use crate::net::dial_with;

#[derive(Clone)]
pub(super) struct Login {
    pub(super) place: Place,
    plain: Opts,
    tls: Tls,
    is_original: bool,
    login_max: Duration,
}

impl Login {
    pub(super) fn new(settings: &Settings, place: &Place, ttl: Duration) -> Login {
        let mut tls = settings.tls.clone();
        let options = OptsBuilder::default()
            .user(settings.user.clone())
            .pass(settings.password.clone())
            .db_name(Some(&settings.database))
            .prefer_socket(false)
            .tcp_keepalive(Some(keepalive(ttl)))
            // The library would ask the server for these two, before the session has its settings.
            .max_allowed_packet(Some(PACKET_MAX))
            .wait_timeout(Some(0));
        let options = match place {
            Place::Tcp(name, port) => options.ip_or_hostname(name).tcp_port(*port),
            Place::Socket(path) => {
                tls.mode = Mode::Disable;
                options.socket(Some(path))
            }
        };
        Login {
            place: place.clone(),
            plain: options.into(),
            tls,
            is_original: settings.is_original,
            login_max: settings.login_max,
        }
    }

    /// The library's options. `name` is what the certificate must be for, if that is not the host.
    pub(super) fn options(&self, with_tls: bool, name: Option<String>) -> Opts {
        let checks = self.tls.mode >= Mode::VerifyCa;
        let authorities = self.tls.authorities.clone().filter(|_| checks);
        let own = self
            .tls
            .pair
            .clone()
            .map(|(certificate, key)| ClientIdentity::new(certificate.into(), key.into()));
        let tls = SslOpts::default()
            .with_disable_built_in_roots(authorities.is_some() && !self.is_original)
            .with_root_certs(authorities.into_iter().map(Into::into).collect())
            .with_client_identity(own)
            .with_danger_accept_invalid_certs(!checks)
            .with_danger_tls_hostname_override(name);
        OptsBuilder::from_opts(self.plain.clone())
            .ssl_opts(with_tls.then_some(tls))
            .into()
    }

    pub(super) async fn log_in(&self) -> Result<Conn, Trouble> {
        let attempt = async |with_tls| self.attempt(with_tls).await;
        login::log_in(self.tls.mode, self.login_max, attempt).await
    }

    async fn attempt(&self, with_tls: bool) -> Result<Conn, LoginError> {
        let mut logged_in = apart(self.options(with_tls, None)).await?;
        // The library can't check the authority alone. A check for a name that the certificate has is the same.
        if self.tls.mode == Mode::VerifyCa
            && let Some(name) = logged_in.as_ref().err().and_then(name_of_certificate)
        {
            logged_in = apart(self.options(with_tls, Some(name))).await?;
        }
        logged_in.map_err(|error| trouble::at_login(error, with_tls))
    }
}

/// Logs in within a task of its own, because the library panics at a plugin that it was built without.
async fn apart(options: Opts) -> Result<Result<Conn, Error>, Trouble> {
    let mut task = JoinSet::new();
    task.spawn(at_any_address(options));
    let ended = task.join_next().await.and_then(Result::ok);
    ended.ok_or_else(|| Trouble::Refused(trouble::PLUGINS.into()))
}

/// Logs in at the first of the server's addresses that answers. The library would wait for a silent one.
async fn at_any_address(options: Opts) -> Result<Conn, Error> {
    if options.socket().is_some() {
        return Conn::new(options).await;
    }
    let attempt = |address: SocketAddr| {
        let options = OptsBuilder::from_opts(options.clone()).resolved_ips(Some([address.ip()]));
        async {
            match Conn::new(options).await {
                Err(error @ Error::Io(_)) if !trouble::is_of_tls(&error) => Err(error),
                answered => Ok(answered),
            }
        }
    };
    let host = options.ip_or_hostname().trim_matches(['[', ']']);
    dial_with((host, options.tcp_port()), PATIENCE, attempt).await?
}

/// One of the names that a certificate has, if it was refused for lack of the host's name.
fn name_of_certificate(error: &Error) -> Option<String> {
    let text = error.to_string();
    let (_, names) = text.split_once("only valid for")?;
    let name = names.split(['(', ')']).nth(1)?;
    Some(name.trim_matches('"').replace('*', "any"))
}

const PACKET_MAX: usize = 16 << 20;
