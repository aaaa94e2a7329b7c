//! Decides whether a client of MySQL is offered TLS at the local port.
//!
//! MariaDB's newer clients insist on TLS, but take any certificate at 127.0.0.1. Other clients get no offer. Many of
//! them go on without TLS if there is none, but would refuse our certificate, because their settings name an authority.

use crate::endpoint::Place;
use crate::hold::via::Port;
use crate::hold::via::driver::Driver;
use crate::hold::via::opening::Link;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TlsOffer {
    Made,
    /// A caught client would believe that its TLS reaches the store.
    NotWhenCaught,
    /// The client would check a remote server's certificate. Here nobody would.
    NotOnUnsafeWay,
    NotForThisDriver,
}

impl TlsOffer {
    /// `has_tls` says whether the connection to the gate at `place` is going to have TLS.
    pub(super) async fn choose(
        (client, gate): (&Link, &Link),
        port: &Port,
        place: &Place,
        has_tls: bool,
    ) -> TlsOffer {
        let is_way_safe = gate.stream.is_local() || has_tls && place.names_trust();
        if port.is_caught() {
            TlsOffer::NotWhenCaught
        } else if !is_way_safe {
            TlsOffer::NotOnUnsafeWay
        } else if Driver::MariadbConnector.is_in(client, port).await {
            TlsOffer::Made
        } else {
            TlsOffer::NotForThisDriver
        }
    }

    /// For a client that has not logged in.
    pub(super) fn advice(self) -> &'static str {
        match self {
            TlsOffer::Made => {
                "no client can check the local port's certificate; connect to 127.0.0.1 and name the authority only in \
                 the URL of --via, or give the client --skip-ssl"
            }
            TlsOffer::NotOnUnsafeWay => {
                "the local port has no TLS, because the way to the gate has none that is checked; turn TLS off in the \
                 client (for MariaDB: --skip-ssl), or give the listener `tls` and the URL ssl-mode=VERIFY_IDENTITY"
            }
            TlsOffer::NotWhenCaught | TlsOffer::NotForThisDriver => {
                "the local port has no TLS; turn TLS off in the client (for MariaDB: --skip-ssl), or let its TLS pass \
                 with --catch HOST:PORT=tcp://GATE:PORT/RESOURCE"
            }
        }
    }
}
