//! Connects to one MySQL or MariaDB server for a lock, and logs in: over TCP with or without TLS, or over a Unix socket.
//! The TLS files are read for each connection, so renewed certificates need no restart.

use std::time::Duration;

use mysql_async::{ClientIdentity, Conn, Opts, OptsBuilder, SslOpts};

use super::errors;
use super::settings::{MysqlAddress, MysqlUrlSettings};
use crate::clients::mysql::{self, TlsRequirement};
use crate::clients::{ConnectionEnd, tls};
use crate::endpoint::tls::{DatabaseTls, DatabaseTlsMode};
use crate::locks::LockError;
use crate::locks::hedging::REQUEST_TIMEOUT;
use crate::locks::sql::keepalive;
use crate::locks::sql::login::{self, SqlLoginError};
use crate::net::{CertRules, ClientTlsFiles};

#[derive(Clone)]
pub(super) struct MysqlConnector {
    pub(super) address: MysqlAddress,
    /// The library's options, without TLS.
    options_without_tls: Opts,
    tls: DatabaseTls,
    /// The timeout of a login.
    login_max: Duration,
}

impl MysqlConnector {
    pub(super) fn new(settings: &MysqlUrlSettings, address: &MysqlAddress, ttl: Duration) -> MysqlConnector {
        let mut tls = settings.tls.clone();
        let options = OptsBuilder::default()
            .user(settings.user.clone())
            .pass(settings.password.clone())
            .db_name(Some(&settings.database))
            .prefer_socket(false)
            .tcp_keepalive(Some(keepalive(ttl)))
            // Without these two values, the library would query the server for them before the session has its settings.
            .max_allowed_packet(Some(PACKET_MAX))
            .wait_timeout(Some(0));
        let options = match address {
            MysqlAddress::Tcp(name, port) => options.ip_or_hostname(name).tcp_port(*port),
            MysqlAddress::Socket(path) => {
                tls.mode = DatabaseTlsMode::Disable;
                options.socket(Some(path))
            }
        };
        MysqlConnector {
            address: address.clone(),
            options_without_tls: options.into(),
            tls,
            login_max: settings.login_max,
        }
    }

    /// The library's options for one new connection.
    fn options(&self, with_tls: bool) -> Opts {
        OptsBuilder::from_opts(self.options_without_tls.clone())
            .ssl_opts(with_tls.then(|| self.tls_options()))
            .into()
    }

    fn tls_options(&self) -> SslOpts {
        let checks = self.tls.checks_certificate();
        let files = ClientTlsFiles {
            ca: self.tls.ca_file.clone().filter(|_| checks),
            pair: self.tls.pair.clone(),
            alpn: None,
        };
        let contents = tls::read(&files, CertRules::Database);
        let bytes = |key| contents.bytes(key).ok().map(<[u8]>::to_vec);
        // If a file can't be read, its path stays in the options, so that the login reports why.
        let mut options = mysql::tls(files.ca, files.pair, None)
            .with_danger_skip_domain_validation(self.tls.mode == DatabaseTlsMode::VerifyCa)
            .with_danger_accept_invalid_certs(!checks);
        if let Some(authorities) = bytes("ca_file") {
            options = options.with_root_certs(vec![authorities.into()]);
        }
        if let Some((certificate, key)) = bytes("cert_file").zip(bytes("key_file")) {
            options = options.with_client_identity(Some(ClientIdentity::new(certificate.into(), key.into())));
        }
        options
    }

    pub(super) async fn log_in(&self) -> Result<(Conn, ConnectionEnd), LockError> {
        let attempt = async |with_tls| self.attempt(with_tls).await;
        login::log_in(self.tls.mode, self.login_max, attempt).await
    }

    async fn attempt(&self, with_tls: bool) -> Result<(Conn, ConnectionEnd), SqlLoginError> {
        let need = match self.tls.mode {
            DatabaseTlsMode::Prefer => TlsRequirement::Preferred,
            _ => TlsRequirement::Required,
        };
        let logged_in = mysql::log_in_with(self.options(with_tls), need, Some(REQUEST_TIMEOUT)).await;
        logged_in.map_err(|error| {
            // After a certificate has failed its check, the login must not go on without TLS.
            let is_final = self.tls.checks_certificate() && mysql::is_tls_error(&error);
            match errors::login_error(error, with_tls) {
                error if is_final => SqlLoginError::Other(error.into_lock_error()),
                error => error,
            }
        })
    }
}

const PACKET_MAX: usize = 16 << 20;
