//! The health of the configured lock services, for the metrics, the log and the status. It tracks whether each service
//! answers, and whether its tokens *went back*. That happens, for example, after a restore: the service then issues
//! tokens below the marks, which are the highest tokens that the gate has stored.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{MetricLabels, register};

/// The health of all lock services.
#[derive(Debug)]
pub struct LockHealth {
    up: Family<MetricLabels<1>, Gauge>,
    /// For each service that was queried: why the last query failed, if it did.
    errors: Mutex<BTreeMap<String, Option<String>>>,
    went_back: Family<MetricLabels<1>, Gauge>,
    /// For each service whose tokens went back: the evidence, as a text.
    went_back_evidence: Mutex<BTreeMap<String, String>>,
}

impl LockHealth {
    pub(super) fn register(registry: &mut Registry) -> LockHealth {
        let up = register(
            registry,
            "lock_service_up",
            "1 if the lock service answered the last question",
        );
        LockHealth {
            up,
            errors: Mutex::default(),
            went_back: register(
                registry,
                "lock_service_went_back",
                "1 while marks are above the tokens of the lock service",
            ),
            went_back_evidence: Mutex::default(),
        }
    }

    /// Records the outcome of a query, and logs a change.
    pub fn record_result(&self, service: &str, error: Option<String>) {
        self.up
            .get_or_create(&[("service", service.to_owned())])
            .set(error.is_none().into());
        // The series exists also while the service has never answered.
        drop(self.went_back.get_or_create(&[("service", service.to_owned())]));
        let before = self.errors.lock().insert(service.to_owned(), error.clone());
        match (before, error) {
            (None | Some(None), Some(error)) => {
                tracing::warn!(
                    service,
                    error,
                    "a lock service can't be asked; present holders go on, and fencegate tries again"
                );
            }
            (None | Some(Some(_)), None) => tracing::info!(service, "a lock service answers"),
            (Some(_), _) => {}
        }
    }

    /// Each service that was queried, and why the last query failed, if it did.
    #[must_use]
    pub(crate) fn all(&self) -> BTreeMap<String, Option<String>> {
        self.errors.lock().clone()
    }

    /// Records the evidence that the service's tokens went back, or with `None` that there is none. Logs a change.
    pub(crate) fn record_went_back(&self, service: &str, sign: Option<String>) {
        let is_on = sign.is_some();
        if let Some(sign) = sign {
            if self
                .went_back_evidence
                .lock()
                .insert(service.to_owned(), sign.clone())
                .is_none()
            {
                let advice = format!(
                    "it was restored or replaced, unless a client has sent a token that it never gave out. Stop all \
                     holders from before that, then run `fencegate fences reset-service {service} --reason WHY`"
                );
                tracing::error!(
                    service,
                    sign,
                    advice,
                    "a lock service's tokens went back, so its holders are refused"
                );
            }
        } else if self.went_back_evidence.lock().remove(service).is_some() {
            tracing::info!(
                service,
                "no mark is known to be above the tokens of a lock service any more"
            );
        }
        self.went_back
            .get_or_create(&[("service", service.to_owned())])
            .set(is_on.into());
    }

    /// The evidence that the service's tokens went back, if there is any.
    pub(crate) fn went_back(&self, service: &str) -> Option<String> {
        self.went_back_evidence.lock().get(service).cloned()
    }

    /// Forgets all services, because the configuration has changed.
    pub(crate) fn clear(&self) {
        self.up.clear();
        self.went_back.clear();
        self.went_back_evidence.lock().clear();
        self.errors.lock().clear();
    }
}
