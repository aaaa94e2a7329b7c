//! Chooses the defaults of two timeouts of an HTTP store: `response_timeout`, and `settle_after`, the time in which a
//! write with a lost response may still take effect. They depend on each other, and on the configuration's `version`.

use std::time::Duration;

use super::HttpUpstreamKeys;
use crate::config::{self, ConfigReader};

/// Sets `response_timeout` if it is left out, and returns the value of `settle_after`.
pub(super) fn imply(reader: &mut ConfigReader, keys: &mut HttpUpstreamKeys) -> Duration {
    let places = &keys.places;
    if places.has("response_timeout") || !reader.behaviour.awaits_long_requests {
        return config::settle_after(reader, places, keys.settle_after, keys.response_timeout);
    }
    keys.response_timeout = Duration::from_hours(1);
    reader.imply(places, "response_timeout", "1h");
    reader.imply(places, "settle_after", "60s");
    let settle_after = keys.settle_after.unwrap_or(SETTLE_AFTER);
    if settle_after < SETTLE_AFTER {
        let message = format!(
            "{} is less than its default ({settle_after:?} < {SETTLE_AFTER:?}): it must cover the longest time that the store \
             works on one request; leave it out, or set response_timeout to it too if no request can take longer",
            places.path("settle_after"),
        );
        reader.warn(places.value("settle_after"), message);
    }
    settle_after
}

const SETTLE_AFTER: Duration = Duration::from_secs(60);
