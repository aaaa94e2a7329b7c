//! Decides whether a local port of `hold` offers TLS to a MySQL client in the user's command. The port relays to a
//! gate, and has only a self-signed certificate.
//!
//! MariaDB's newer programs insist on TLS, but accept any certificate at 127.0.0.1, so they get the offer. Other
//! clients don't. Many of them work without TLS if none is offered, but would refuse our certificate, because
//! their settings name a certificate authority.

use crate::endpoint::variable;
use crate::hold::via::driver::TlsOnlyDriver;
use crate::hold::via::opening::RelaySocket;
use crate::hold::via::{LocalPort, peer};
use crate::locks::password::{home_path, in_my_cnf};
use crate::wire::mysql::LoginPacket;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TlsOffer {
    Offered,
    /// Under `--catch`, the client would believe that its TLS reaches the store.
    NotWhenCaught,
    /// The connection to the gate leaves this host, and `hold` checks no certificate on it. A client that connected
    /// directly would have checked the certificate.
    NotOnUnsafePath,
    NotForThisDriver,
    /// The client would refuse our certificate. If its check is turned off, it works without TLS.
    NotWithOwnAuthority,
}

impl TlsOffer {
    /// `has_tls` says whether the connection to the gate is going to have TLS.
    pub(super) async fn choose(
        (client, gate): (&RelaySocket, &RelaySocket),
        port: &LocalPort,
        has_tls: bool,
    ) -> TlsOffer {
        let is_path_safe = gate.stream.is_local() || has_tls && port.gate.checks_certificate();
        if port.is_caught() {
            TlsOffer::NotWhenCaught
        } else if !is_path_safe {
            TlsOffer::NotOnUnsafePath
        } else if !TlsOnlyDriver::MariadbProgram
            .is_in(peer::process_of(client, port).await)
            .await
        {
            TlsOffer::NotForThisDriver
        } else if names_authority(client, port) {
            TlsOffer::NotWithOwnAuthority
        } else {
            TlsOffer::Offered
        }
    }

    /// The hint for a client that has left without logging in.
    pub(super) fn advice(self) -> &'static str {
        match self {
            TlsOffer::Offered | TlsOffer::NotWithOwnAuthority => {
                "no client can check the local port's certificate; use -h 127.0.0.1 and name the authority only in \
                 the URL of --via, or give the client --skip-ssl as its last option"
            }
            TlsOffer::NotOnUnsafePath => {
                "the local port has no TLS, because the way to the gate has none that is checked; turn TLS off in the \
                 client (for MariaDB: --skip-ssl), or give the listener `tls` and the URL ssl-mode=VERIFY_IDENTITY"
            }
            TlsOffer::NotWhenCaught | TlsOffer::NotForThisDriver => {
                "the local port has no TLS; turn TLS off in the client (for MariaDB: --skip-ssl), or let its TLS pass \
                 with --catch HOST:PORT=tcp://GATE:PORT/RESOURCE, at a listener with `protocol: tcp`"
            }
        }
    }
}

/// Whether the client checks the certificate after its login. MariaDB's programs do that for any host but 127.0.0.1.
pub(super) fn checks_after_login(login: &LoginPacket) -> bool {
    let mut attributes = login.attributes.iter();
    !attributes.any(|(name, value)| name == b"_server_host" && value == b"127.0.0.1")
}

/// Whether the client names a certificate authority: `--ssl-ca` in its arguments or in `~/.my.cnf`. That file counts
/// unless the arguments exclude it.
fn names_authority(client: &RelaySocket, port: &LocalPort) -> bool {
    let peer = client.stream.peer_address();
    let line = peer.and_then(|peer| peer::command_line(peer, port.id.number));
    let line = String::from_utf8_lossy(&line.unwrap_or_default()).replace('_', "-");
    let has = |option: &str| line.split('\0').any(|word| word.starts_with(option));
    let is_in_file = || {
        let bytes = std::fs::read(home_path(".my.cnf", &variable)).unwrap_or_default();
        in_my_cnf(&String::from_utf8_lossy(&bytes), "ssl-ca").is_some()
    };
    has("--ssl-ca") || !has("--no-defaults") && !has("--defaults-file") && is_in_file()
}
