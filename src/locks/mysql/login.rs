//! Connects to one server of MySQL or MariaDB and logs in: over TCP with or without TLS, or over a Unix socket.

use std::time::Duration;

use mysql_async::{Conn, Opts, OptsBuilder};

use super::errors;
use super::settings::{Place, Settings};
use crate::clients::mysql::{self, TlsNeed};
use crate::endpoint::tls::{Mode, Tls};
use crate::locks::Trouble;
use crate::locks::servers::PATIENCE;
use crate::locks::sql::keepalive;
use crate::locks::sql::login::{self, LoginError};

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

    /// The library's options.
    pub(super) fn options(&self, with_tls: bool) -> Opts {
        let checks = self.tls.mode >= Mode::VerifyCa;
        let authorities = self.tls.authorities.clone().filter(|_| checks);
        let trusts_only_file = authorities.is_some() && !self.is_original;
        let tls = mysql::tls(authorities, self.tls.pair.clone(), None)
            .with_disable_built_in_roots(trusts_only_file)
            .with_danger_skip_domain_validation(self.tls.mode == Mode::VerifyCa)
            .with_danger_accept_invalid_certs(!checks);
        OptsBuilder::from_opts(self.plain.clone())
            .ssl_opts(with_tls.then_some(tls))
            .into()
    }

    pub(super) async fn log_in(&self) -> Result<Conn, Trouble> {
        let attempt = async |with_tls| self.attempt(with_tls).await;
        login::log_in(self.tls.mode, self.login_max, attempt).await
    }

    async fn attempt(&self, with_tls: bool) -> Result<Conn, LoginError> {
        let need = match self.tls.mode {
            Mode::Prefer => TlsNeed::Preferred,
            _ => TlsNeed::Required,
        };
        let logged_in = mysql::log_in_with(self.options(with_tls), need, Some(PATIENCE)).await;
        logged_in.map_err(|error| errors::at_login(error, with_tls))
    }
}

const PACKET_MAX: usize = 16 << 20;
