//! Recognizes the commands and channels by which a client would learn server addresses from Redis Sentinel. The gate
//! refuses them, because the client would then connect to those servers directly, and bypass the gate.

use super::command::lower;

/// Why a client can't ask Sentinel through a listener.
pub(super) const NO_SENTINEL: &str = "Sentinel would send the client past the gate. Connect to the listener as to a plain \
                           server, and give the listener the Sentinel service as its upstream";

/// Whether this is `SENTINEL` with a subcommand whose reply may have an address.
pub(super) fn asks_for_addresses(words: &[&[u8]]) -> bool {
    let is_known = |subcommand: &[u8]| {
        WITHOUT_ADDRESSES
            .split(' ')
            .any(|known| known.as_bytes() == subcommand)
    };
    matches!(words, [first, second, ..] if first.eq_ignore_ascii_case(b"sentinel") && !is_known(&lower(second)))
}

/// Whether a channel or a pattern may be for Sentinel's events, such as `+switch-master` and `__sentinel__:hello`.
pub(super) fn may_be_an_event(name: &[u8]) -> bool {
    let first = name.iter().find(|byte| **byte != b'_');
    name.starts_with(b"__s") || first.is_some_and(|first| b"+-*?[\\".contains(first))
}

const WITHOUT_ADDRESSES: &str = "ckquorum failover flushconfig help monitor myid remove reset set";
