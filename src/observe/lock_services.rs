//! Whether the lock services of the configuration answer.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{Labels, register};

/// The health of all lock services.
#[derive(Debug)]
pub struct LockHealth {
    up: Family<Labels<1>, Gauge>,
    /// For each service that was asked: why its last answer failed, if it did.
    troubles: Mutex<BTreeMap<String, Option<String>>>,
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
            troubles: Mutex::default(),
        }
    }

    /// Notes the outcome of a question, and logs a change.
    pub fn note(&self, service: &str, trouble: Option<String>) {
        self.up
            .get_or_create(&[("service", service.to_owned())])
            .set(trouble.is_none().into());
        let before = self.troubles.lock().insert(service.to_owned(), trouble.clone());
        match (before, trouble) {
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

    /// Each service that was asked, and why its last answer failed, if it did.
    #[must_use]
    pub fn all(&self) -> BTreeMap<String, Option<String>> {
        self.troubles.lock().clone()
    }

    /// Forgets all services, because the configuration has changed.
    pub fn clear(&self) {
        self.up.clear();
        self.troubles.lock().clear();
    }
}
