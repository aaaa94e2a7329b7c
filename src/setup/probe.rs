//! A *probe* of `fencegate bypass`: one attempt to write directly at a store's server, past the gate, as the job (the
//! user's program) could. This file has the probe's inputs and its verdict. The code for each kind of store makes the
//! write.

use std::io::{self, ErrorKind};

use tokio::net::{TcpStream, lookup_host};

use crate::clients::{ClientError, with_step_timeout};
use crate::endpoint::Endpoint;

/// The result of a probe, with its reason. If two results are combined, the variant that is listed later wins.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum BypassVerdict {
    Unreachable(String),
    Closed(String),
    Unknown(String),
    Open(String),
    /// A gate has answered, so the probe says nothing about the store.
    Gate,
}

pub(super) struct BypassProbe<'p> {
    /// The server's URL, with exactly one host.
    pub(crate) server: &'p Endpoint,
    /// A random name for the write, which no existing file, key or table has.
    pub(crate) name: String,
    pub(crate) job: JobHints<'p>,
}

/// The facts about the job that the user gives in addition to its URLs.
#[derive(Clone, Copy)]
pub(crate) struct JobHints<'j> {
    /// The prefix of the job's keys or file names.
    pub(crate) prefix: &'j str,
    /// Whether the job has no password and no keys.
    pub(crate) is_anonymous: bool,
}

impl BypassProbe<'_> {
    /// The verdict if none of the server's addresses accepts a connection. `None` if any address accepts one.
    pub(crate) async fn unreachable(&self) -> Option<BypassVerdict> {
        let addresses = match lookup_host(self.server.address()).await {
            Ok(addresses) => addresses,
            Err(error) => return Some(error.into()),
        };
        let mut verdict = None;
        for address in addresses {
            let error = with_step_timeout(TcpStream::connect(address)).await.err()?;
            verdict = verdict.max(Some(match error.kind() {
                ErrorKind::ConnectionRefused
                | ErrorKind::TimedOut
                | ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
                | ErrorKind::PermissionDenied => {
                    BypassVerdict::Unreachable(format!("this host can't connect to {address}: {error}"))
                }
                _ => error.into(),
            }));
        }
        verdict
    }

    /// The verdict if the store demands credentials and none were found. The job may still have some, so the store
    /// counts as closed only with `--anonymous`.
    pub(crate) fn lacks_credentials(&self, sources: &str) -> BypassVerdict {
        match self.job.is_anonymous {
            true => BypassVerdict::Closed("the store refuses clients without credentials".into()),
            false => BypassVerdict::Unknown(format!(
                "the store wants credentials. Put those of the job into {sources}, or add --anonymous if the job has none"
            )),
        }
    }
}

impl From<io::Error> for BypassVerdict {
    fn from(error: io::Error) -> BypassVerdict {
        BypassVerdict::Unknown(error.to_string())
    }
}

impl From<ClientError> for BypassVerdict {
    fn from(error: ClientError) -> BypassVerdict {
        match error {
            ClientError::Refused(_) => BypassVerdict::Gate,
            other => BypassVerdict::Unknown(other.to_string()),
        }
    }
}
