//! The key `version`. Its number becomes named settings here, and no other code looks at it.

use super::shape::Form;
use crate::scalars;

/// What differs between the versions. The default is version 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Behaviour {
    /// No later version exists.
    pub is_latest: bool,
    /// An HTTP store may take an hour for its answer. So the gate watches for a dead host, and for a reader that has left.
    pub awaits_long_requests: bool,
    /// With the marks in etcd, the kernel kills a `serve` that is paused past its lease.
    pub dies_when_paused: bool,
}

scalars! {
    /// The version of the configuration format.
    Version(Behaviour): "the number 1 or 2", "versions", Form::OneOf(&["1", "2"]), version;
}

fn version(text: &str) -> Result<Behaviour, String> {
    match text {
        "1" => Ok(Behaviour::default()),
        "2" => Ok(Behaviour {
            is_latest: true,
            awaits_long_requests: true,
            dies_when_paused: true,
        }),
        other => Err(format!("version {other:?} is not known; it must be 1 or 2")),
    }
}
