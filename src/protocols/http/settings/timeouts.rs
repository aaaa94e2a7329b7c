//! Chooses the default of an HTTP store's `settle_after`, the time in which a write with a lost response may still take
//! effect. It follows `response_timeout` only if the user has written that key, whose own default is very long.

use std::time::Duration;

use super::HttpUpstreamKeys;
use crate::config::{self, ConfigReader};

/// The effective `settle_after`.
pub(super) fn settle_after(reader: &mut ConfigReader, keys: &HttpUpstreamKeys) -> Duration {
    let places = &keys.places;
    if places.has("response_timeout") {
        return config::settle_after(reader, places, keys.settle_after, keys.response_timeout);
    }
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
