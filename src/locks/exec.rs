//! A leadership that another program manages: a Raft term, Kafka's epochs, HDFS's NameNode epoch.
//! There is nothing to lock, only a number to read. A command prints the number while this
//! machine leads, exits with 75 if it can't tell, and fails in another way otherwise.

use std::time::Duration;

use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::observer::{LockState, Observer};
use super::obstacle::{Obstacle, Progress};
use super::{Doing, LockClient, Number, Taken, Trouble};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::net::command::output_of;

/// A leadership whose number a command prints.
pub(super) struct Leadership {
    command: String,
    /// The name from `--name`.
    name: Option<String>,
    ttl: Duration,
    /// What the ttl grows to if the command is slow.
    ttl_max: Duration,
    number: Option<Number>,
}

#[derive(Debug, thiserror::Error)]
#[error("exec: lacks its command, as exec:./term.sh")]
pub(crate) struct NoCommand;

impl Leadership {
    pub(super) fn new(
        command: &str,
        name: Option<&str>,
        ttl: Duration,
        ttl_max: Duration,
    ) -> Result<Leadership, NoCommand> {
        match command.trim() {
            "" => Err(NoCommand),
            command => Ok(Leadership {
                command: command.to_owned(),
                name: name.map(str::to_owned),
                ttl,
                ttl_max,
                number: None,
            }),
        }
    }

    /// The number, or `None` if this machine does not lead.
    async fn ask(&self, lock: Option<&str>) -> Result<Option<Number>, Trouble> {
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", &self.command])
            .envs(lock.or(self.name.as_deref()).map(|lock| ("FENCEGATE_LOCK", lock)));
        let patience = self.ttl_max / 3;
        let asking = output_of(command, OUTPUT_BYTES_MAX);
        let (status, text) = timeout(patience, asking)
            .await
            .map_err(|_late| {
                Trouble::Away(format!(
                    "the command did not end within {patience:.1?}, a third of the ttl"
                ))
            })?
            .map_err(|error| Trouble::Away(format!("/bin/sh can't be run: {error}")))?;
        match status.code() {
            Some(0) => {}
            Some(126 | 127) => return Err(Trouble::Refused("the command can't be run".into())),
            Some(NO_ANSWER) => {
                return Err(Trouble::Away(format!(
                    "the command can't tell who leads (exit code {NO_ANSWER})"
                )));
            }
            None => return Err(Trouble::Away(format!("the command was ended by {status}"))),
            Some(_) => return Ok(None),
        }
        let text = String::from_utf8_lossy(&text);
        let number = Number::read(text.trim());
        number.map(Some).ok_or_else(|| {
            let shown: String = text.trim().chars().take(60).collect();
            Trouble::Refused(format!(
                "the command printed {shown:?}, and not a token, as 34 or 3.7"
            ))
        })
    }
}

impl LockClient for Leadership {
    /// The command prints a number only if this machine leads.
    const IS_HOLDER_PROOF: bool = false;

    async fn take(&mut self, wait: bool, progress: &Progress) -> Result<Option<Taken>, Trouble> {
        loop {
            let asked_at = boot_now();
            self.number = self.ask(None).await?;
            match self.number {
                Some(number) => return Ok(Some(Taken { number, asked_at })),
                None if wait => progress.note(Obstacle::Holder),
                None => return Ok(None),
            }
            sleep(self.ttl / 10).await;
        }
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        let asked_at = boot_now();
        match self.ask(None).await? {
            None => Err(Trouble::Lost("this machine is no longer the leader".into())),
            now if now == self.number => Ok(asked_at),
            Some(now) => Err(Trouble::Lost(format!("another term has begun: {now}"))),
        }
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        self.ask(None).await
    }
}

/// A command that fails proves nothing: the leader may only be out of the gate's reach.
impl Observer for Leadership {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(async move {
            let Some(lock) = locks.first() else {
                return Ok(Vec::new());
            };
            let number = self.ask(Some(lock)).await?;
            Ok(vec![number.map_or(LockState::Unclear, LockState::Held)])
        })
    }

    fn batch_max(&self) -> usize {
        1
    }
}

/// `EX_TEMPFAIL` of sysexits.h.
const NO_ANSWER: i32 = 75;
/// Longer than any number.
const OUTPUT_BYTES_MAX: u64 = 4096;
