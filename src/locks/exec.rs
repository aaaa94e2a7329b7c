//! A leadership that another program manages: a Raft term, Kafka's epochs, HDFS's NameNode epoch.
//! There is nothing to lock, only a number to read. A command prints the number while this
//! machine leads, exits with 75 if it can't tell, and fails in another way otherwise.

use std::time::Duration;

use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::observer::{LockObserver, LockState};
use super::wait_reason::{AcquireProgress, WaitReason};
use super::{BoxFuture, Grant, LockClient, LockError, LockToken};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::net::command::output_of;

/// A leadership whose number a command prints.
pub(super) struct ExecLock {
    command: String,
    /// The name from `--name`.
    name: Option<String>,
    ttl: Duration,
    /// What the ttl grows to if the command is slow.
    ttl_max: Duration,
    token: Option<LockToken>,
}

#[derive(Debug, thiserror::Error)]
#[error("exec: lacks its command, as exec:./term.sh")]
pub(crate) struct NoCommandError;

impl ExecLock {
    pub(super) fn new(
        command: &str,
        name: Option<&str>,
        ttl: Duration,
        ttl_max: Duration,
    ) -> Result<ExecLock, NoCommandError> {
        match command.trim() {
            "" => Err(NoCommandError),
            command => Ok(ExecLock {
                command: command.to_owned(),
                name: name.map(str::to_owned),
                ttl,
                ttl_max,
                token: None,
            }),
        }
    }

    /// The number, or `None` if this machine does not lead.
    async fn run_command(&self, lock: Option<&str>) -> Result<Option<LockToken>, LockError> {
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", &self.command])
            .envs(lock.or(self.name.as_deref()).map(|lock| ("FENCEGATE_LOCK", lock)));
        let limit = self.ttl_max / 3;
        let asking = output_of(command, OUTPUT_BYTES_MAX);
        let (status, text) = timeout(limit, asking)
            .await
            .map_err(|_late| {
                LockError::Away(format!(
                    "the command did not end within {limit:.1?}, a third of the ttl"
                ))
            })?
            .map_err(|error| LockError::Away(format!("/bin/sh can't be run: {error}")))?;
        match status.code() {
            Some(0) => {}
            Some(126 | 127) => return Err(LockError::Refused("the command can't be run".into())),
            Some(EXIT_UNKNOWN) => {
                return Err(LockError::Away(format!(
                    "the command can't tell who leads (exit code {EXIT_UNKNOWN})"
                )));
            }
            None => return Err(LockError::Away(format!("the command was ended by {status}"))),
            Some(_) => return Ok(None),
        }
        let text = String::from_utf8_lossy(&text);
        let token = LockToken::read(text.trim());
        token.map(Some).ok_or_else(|| {
            let shown: String = text.trim().chars().take(60).collect();
            LockError::Refused(format!(
                "the command printed {shown:?}, and not a token, as 34 or 3.7"
            ))
        })
    }
}

impl LockClient for ExecLock {
    /// The command prints a number only if this machine leads.
    const IS_HOLDER_PROOF: bool = false;

    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        loop {
            let asked_at = boot_now();
            self.token = self.run_command(None).await?;
            match self.token {
                Some(token) => {
                    return Ok(Some(Grant {
                        number: token,
                        asked_at,
                    }));
                }
                None if wait => progress.record(WaitReason::Holder),
                None => return Ok(None),
            }
            sleep(self.ttl / 10).await;
        }
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        let asked_at = boot_now();
        match self.run_command(None).await? {
            None => Err(LockError::Lost("this machine is no longer the leader".into())),
            now if now == self.token => Ok(asked_at),
            Some(now) => Err(LockError::Lost(format!("another term has begun: {now}"))),
        }
    }

    async fn release(&mut self) -> Result<(), LockError> {
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<LockToken>, LockError> {
        self.run_command(None).await
    }
}

/// A command that fails proves nothing: the leader may only be out of the gate's reach.
impl LockObserver for ExecLock {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> BoxFuture<'a, Vec<LockState>> {
        Box::pin(async move {
            let Some(lock) = locks.first() else {
                return Ok(Vec::new());
            };
            let token = self.run_command(Some(lock)).await?;
            Ok(vec![token.map_or(LockState::Unclear, LockState::Held)])
        })
    }

    fn batch_max(&self) -> usize {
        1
    }
}

/// `EX_TEMPFAIL` of sysexits.h.
const EXIT_UNKNOWN: i32 = 75;
/// Longer than any number.
const OUTPUT_BYTES_MAX: u64 = 4096;
