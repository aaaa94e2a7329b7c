//! One attempt to write directly at a server, and its result.

use std::io::{self, ErrorKind};

use tokio::net::{TcpStream, lookup_host};

use crate::clients::{ClientError, with_step_timeout};
use crate::endpoint::Endpoint;

/// The result of an attempt, with its reason. Of two results, the greater one counts.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum BypassVerdict {
    Unreachable(String),
    Closed(String),
    Unknown(String),
    Open(String),
    /// A gate has answered, so the attempt says nothing about the store.
    Gate,
}

pub(super) struct BypassProbe<'p> {
    /// It has one host.
    pub server: &'p Endpoint,
    /// A name that no file, key or table has.
    pub name: String,
    pub job: JobHints<'p>,
}

/// What the user says about the job, beside its URLs.
#[derive(Clone, Copy)]
pub(crate) struct JobHints<'j> {
    /// The beginning of its keys or file names.
    pub prefix: &'j str,
    /// It has no password and no keys.
    pub is_anonymous: bool,
}

impl BypassProbe<'_> {
    /// The verdict if none of the server's addresses accepts a connection.
    pub async fn unreachable(&self) -> Option<BypassVerdict> {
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

    /// The store wants credentials, and none were found. The job may have some all the same.
    pub fn lacks_credentials(&self, sources: &str) -> BypassVerdict {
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
