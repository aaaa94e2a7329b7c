//! The lock `exec:COMMAND`, for a leadership that another program manages: a Raft term, Kafka's epochs, or the epoch
//! of HDFS's NameNode. There is nothing to acquire, so this client only runs the command to read the fencing token.
//!
//! The command prints the token while this machine leads. It exits with 75 if it can't tell which machine leads, and
//! fails with another code if this machine doesn't lead.

use std::time::Duration;

use async_trait::async_trait;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::observer::{LockObserver, LockState};
use super::wait_reason::{AcquireProgress, WaitReason};
use super::{BoxFuture, Grant, LockClient, LockError, LockToken};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::net::command::output_of;

/// A lock that counts as held while a shell command prints the same token.
pub(super) struct ExecLock {
    command: String,
    /// The value of `--name`. The command gets it in `FENCEGATE_LOCK`.
    name: Option<String>,
    ttl: Duration,
    /// The limit to which the ttl may grow if the command is slow.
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

    /// Runs the command once. Returns the token, or `None` if this machine does not lead.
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
                LockError::Unavailable(format!(
                    "the command did not end within {limit:.1?}, a third of the ttl"
                ))
            })?
            .map_err(|error| LockError::Unavailable(format!("/bin/sh can't be run: {error}")))?;
        match status.code() {
            Some(0) => {}
            Some(126 | 127) => return Err(LockError::Refused("the command can't be run".into())),
            Some(EXIT_UNKNOWN) => {
                return Err(LockError::Unavailable(format!(
                    "the command can't tell who leads (exit code {EXIT_UNKNOWN})"
                )));
            }
            None => {
                return Err(LockError::Unavailable(format!(
                    "the command was ended by {status}"
                )));
            }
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

#[async_trait(?Send)]
impl LockClient for ExecLock {
    /// The command prints a token only if this machine leads, so it never reports another holder's token.
    fn is_holder_proof(&self) -> bool {
        false
    }

    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        loop {
            let sent_at = boot_now();
            self.token = self.run_command(None).await?;
            match self.token {
                Some(token) => {
                    return Ok(Some(Grant { token, sent_at }));
                }
                None if wait => progress.record(WaitReason::Holder),
                None => return Ok(None),
            }
            sleep(self.ttl / 10).await;
        }
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        let sent_at = boot_now();
        match self.run_command(None).await? {
            None => Err(LockError::Lost("this machine is no longer the leader".into())),
            now if now == self.token => Ok(sent_at),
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

/// A failing command doesn't prove that the lock is free: the gate may just be unable to reach the leader.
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
/// The limit for the command's output. It is longer than any token.
const OUTPUT_BYTES_MAX: u64 = 4096;
