//! The metrics of TLS: failed handshakes, the expiry of certificates, and files that can't be used.
//! The files of `upstream.credentials` are read again in the same way, so their metric is here too.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{MetricLabels, register, register_seconds};

/// Which of the gate's TLS connections a metric is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsSide {
    /// The clients of a listener.
    Clients,
    /// A listener's backend.
    Backend,
    /// The clients of the admin address.
    Admin,
}

/// The label `listener` of the admin address. A listener's name is never empty.
pub(crate) const NO_LISTENER: &str = "";

impl TlsSide {
    /// The name in metrics and logs.
    #[must_use]
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            TlsSide::Clients => "clients",
            TlsSide::Backend => "backend",
            TlsSide::Admin => "admin",
        }
    }
}

/// The metrics of TLS.
#[derive(Debug)]
pub struct TlsMetrics {
    handshake_failures: Family<MetricLabels<1>, Counter>,
    reload_failures: Family<MetricLabels<2>, Counter>,
    reload_successful: Family<MetricLabels<2>, Gauge>,
    credentials_successful: Family<MetricLabels<1>, Gauge>,
    expiry: Family<MetricLabels<2>, Gauge>,
}

/// The metrics of one side's files.
#[derive(Clone, Debug)]
pub struct TlsFileMetrics {
    failures: Counter,
    successful: Gauge,
    labels: MetricLabels<2>,
    expiry: Family<MetricLabels<2>, Gauge>,
}

impl TlsMetrics {
    pub(super) fn register(registry: &mut Registry) -> TlsMetrics {
        TlsMetrics {
            handshake_failures: register(
                registry,
                "tls_handshake_failures",
                "TLS handshakes with clients that failed",
            ),
            reload_failures: register(
                registry,
                "tls_reload_failures",
                "Changes of certificates, keys or authorities that could not be loaded: the earlier ones stay in use",
            ),
            reload_successful: register(
                registry,
                "tls_last_reload_successful",
                "1 if the current TLS files are in use, 0 if an earlier version is still in use",
            ),
            credentials_successful: register(
                registry,
                "credentials_last_reload_successful",
                "1 if the current files of upstream.credentials are in use and each role has renewed its keys, 0 if earlier ones are still in use",
            ),
            expiry: register_seconds(
                registry,
                "tls_certificate_expiry_timestamp",
                "When the certificate in use expires",
            ),
        }
    }

    /// The counter of a listener's failed handshakes.
    #[must_use]
    pub(crate) fn handshake_failures(&self, listener: &str) -> Counter {
        let label = ("listener", listener.to_owned());
        self.handshake_failures.get_or_create(&[label]).clone()
    }

    /// Whether the current files of a listener's credentials are in use.
    #[must_use]
    pub fn credentials_in_use(&self, listener: &str) -> Gauge {
        let label = ("listener", listener.to_owned());
        self.credentials_successful.get_or_create(&[label]).clone()
    }

    /// The metrics of one side's files, which are in use.
    #[must_use]
    pub fn files(&self, listener: &str, side: TlsSide) -> TlsFileMetrics {
        let labels = [
            ("listener", listener.to_owned()),
            ("side", side.as_str().to_owned()),
        ];
        let files = TlsFileMetrics {
            failures: self.reload_failures.get_or_create(&labels).clone(),
            successful: self.reload_successful.get_or_create(&labels).clone(),
            expiry: Family::clone(&self.expiry),
            labels,
        };
        files.successful.set(1);
        files
    }
}

impl TlsFileMetrics {
    /// The files are in use now. `not_after` is when their certificate expires, in seconds since 1970.
    pub fn record_load(&self, not_after: Option<i64>) {
        self.successful.set(1);
        if let Some(not_after) = not_after {
            self.expiry.get_or_create(&self.labels).set(not_after);
        }
    }

    /// The files have changed and can't be used.
    pub(crate) fn refused(&self) {
        self.successful.set(0);
        self.failures.inc();
    }
}
