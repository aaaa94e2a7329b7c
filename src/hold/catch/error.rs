//! The errors for which `hold --catch` can't start: invalid arguments, or a system without the needed seccomp
//! features. No message quotes an argument that could not be parsed, because it may be a part of a login.

use std::io;

use crate::base::addresses::AddressSet;
use crate::endpoint::UrlError;
use crate::hold::HoldError;

/// The arguments are wrong, or don't fit this machine.
#[derive(Debug, thiserror::Error)]
pub(in crate::hold) enum CatchError {
    #[error(
        "--catch needs ADDRESS[,ADDRESS…]=URL, where each ADDRESS is HOST:PORT, CIDR:PORT or *:PORT, \
        for example kafka-1:9092,kafka-2:9092=tcp://gate:7000/events. PORT may be a range, as 50000-50100"
    )]
    Form,
    #[error("--catch {0}: {1}")]
    Gate(AddressSet, #[source] UrlError),
    #[error("--catch {0} lacks the resource, as tcp://gate:7000/events")]
    NoResource(AddressSet),
    #[error(
        "--catch {0} would send the traffic of many servers to one store; name that store as HOST:PORT, \
        or use a tcp:// listener with upstream.destinations"
    )]
    ManyHosts(AddressSet),
    #[error("--catch {0}: the name can't be resolved: {1}. Correct it, or give CIDR:PORT or *:PORT")]
    Unresolved(AddressSet, #[source] io::Error),
    #[error("--catch {0} and --catch {1} have the same address, but a connection can go to only one gate")]
    SameAddress(AddressSet, AddressSet),
    #[error(
        "--direct needs none or ADDRESS[,ADDRESS…], where each ADDRESS is HOST:PORT, CIDR:PORT or *:PORT"
    )]
    DirectForm,
    #[error("--direct has both none and addresses; remove none")]
    NoneWithAddresses,
    #[error("--direct {0}: the name can't be resolved: {1}. Correct it, or give CIDR:PORT")]
    DirectUnresolved(AddressSet, #[source] io::Error),
    #[error("--catch can't work here: {0}. Use --via in its place")]
    Unsupported(#[from] io::Error),
    /// The processor, the kernel or the container lacks something. The text says what.
    #[error("--catch can't work here: {0}. Use --via in its place")]
    MissingFeature(&'static str),
    #[error(
        "--catch can't work here: the system forbids the call {0}. Use --via in its place, or allow that call. \
        Under systemd, add the line SystemCallFilter={0} below the unit's other filters"
    )]
    Forbidden(&'static str),
}

impl From<CatchError> for HoldError {
    fn from(error: CatchError) -> HoldError {
        HoldError::failed(error.to_string())
    }
}
