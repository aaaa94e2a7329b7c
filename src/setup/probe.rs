//! One attempt to write directly at a server, and its result.

use std::io::{self, ErrorKind};

use tokio::net::{TcpStream, lookup_host};

use crate::clients::{ClientError, in_time};
use crate::endpoint::Endpoint;

/// The result of an attempt, with its reason. Of two results, the greater one counts.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Verdict {
    Unreachable(String),
    Closed(String),
    Unknown(String),
    Open(String),
    /// A gate has answered, so the attempt says nothing about the store.
    Gate,
}

pub(super) struct Probe<'p> {
    /// It has one host.
    pub server: &'p Endpoint,
    /// A name that no file, key or table has.
    pub name: String,
    pub job: Job<'p>,
}

/// What the user says about the job, beside its URLs.
#[derive(Clone, Copy)]
pub(crate) struct Job<'j> {
    /// The beginning of its keys or file names.
    pub prefix: &'j str,
    /// It has no password and no keys.
    pub is_anonymous: bool,
}

impl Probe<'_> {
    /// The verdict if none of the server's addresses accepts a connection.
    pub async fn unreachable(&self) -> Option<Verdict> {
        let addresses = match lookup_host(self.server.address()).await {
            Ok(addresses) => addresses,
            Err(error) => return Some(error.into()),
        };
        let mut verdict = None;
        for address in addresses {
            let error = in_time(TcpStream::connect(address)).await.err()?;
            verdict = verdict.max(Some(match error.kind() {
                ErrorKind::ConnectionRefused
                | ErrorKind::TimedOut
                | ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
                | ErrorKind::PermissionDenied => {
                    Verdict::Unreachable(format!("this host can't connect to {address}: {error}"))
                }
                _ => error.into(),
            }));
        }
        verdict
    }

    /// The store wants credentials, and none were found. The job may have some all the same.
    pub fn lacks_credentials(&self, places: &str) -> Verdict {
        match self.job.is_anonymous {
            true => Verdict::Closed("the store refuses clients without credentials".into()),
            false => Verdict::Unknown(format!(
                "the store wants credentials. Put those of the job into {places}, or add --anonymous if the job has none"
            )),
        }
    }
}

impl From<io::Error> for Verdict {
    fn from(error: io::Error) -> Verdict {
        Verdict::Unknown(error.to_string())
    }
}

impl From<ClientError> for Verdict {
    fn from(error: ClientError) -> Verdict {
        match error {
            ClientError::Refused(_) => Verdict::Gate,
            other => Verdict::Unknown(other.to_string()),
        }
    }
}
