//! Reads the configuration's key `version`. Versions 1 and 2 have the same keys, but the gate behaves differently in
//! some cases. The number is turned into named flags here, and no other code reads it.

use super::shape::ScalarForm;
use crate::scalars;

/// The behaviour that differs between the versions of the configuration. The default is that of version 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VersionBehaviour {
    /// Whether this is the latest version.
    pub is_latest: bool,
    /// An HTTP store may take an hour for its response. Meanwhile the gate checks whether the store's host has
    /// died, and whether a reading client has left.
    pub awaits_long_requests: bool,
    /// If the gate keeps its state in etcd, the kernel kills a `fencegate serve` that is paused past its etcd lease.
    pub dies_when_paused: bool,
    /// If the store is down or the gate stops, a client of Redis or MySQL sees a lost connection, and no error reply.
    pub disconnects_in_outages: bool,
    /// A stop waits for transactions and for the sessions of current lock holders, for nearly all of `shutdown_timeout`.
    pub stop_waits_for_sessions: bool,
    /// With `active: all`, SQL work that names no resource goes on without etcd.
    pub serves_unfenced_without_etcd: bool,
}

scalars! {
    /// The version of the configuration format.
    ConfigVersion(VersionBehaviour): "the number 1 or 2", "versions", ScalarForm::OneOf(&["1", "2"]), version;
}

fn version(text: &str) -> Result<VersionBehaviour, String> {
    match text {
        "1" => Ok(VersionBehaviour::default()),
        "2" => Ok(VersionBehaviour {
            is_latest: true,
            awaits_long_requests: true,
            dies_when_paused: true,
            disconnects_in_outages: true,
            stop_waits_for_sessions: true,
            serves_unfenced_without_etcd: true,
        }),
        other => Err(format!("version {other:?} is not known; it must be 1 or 2")),
    }
}
