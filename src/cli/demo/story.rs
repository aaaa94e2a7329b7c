//! The first part of `fencegate demo`. Workers A and B book an amount on one account under a lock, and A is paused
//! past its lease. There are four acts: a late write and an upload that ends late, each without the gate and with
//! it.
//!
//! The demo checks each statement that it prints, and reads stored data from the store itself. The first failed check
//! ends the demo with an error.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::Instant;

use super::output::{heading, step};
use super::setup::{Booking, DemoLock, LEASE, WorkerProcess, request_store};
use super::worker::balance;
use crate::cli::error::CliError;
use crate::cli::process::signal;

/// One act. All acts have the same two bookings, and differ in how one of them could be lost.
pub(crate) struct StoryAct {
    title: &'static str,
    bucket: &'static str,
    /// Whether A is stopped in the middle of its upload. Otherwise it is stopped before its write.
    in_upload: bool,
}

pub(crate) const WITHOUT_GATE: [StoryAct; 2] = [
    StoryAct {
        title: "1. WITHOUT THE GATE: a write that comes late",
        bucket: "late-write",
        in_upload: false,
    },
    StoryAct {
        title: "2. WITHOUT THE GATE: an upload that is already under way",
        bucket: "late-upload",
        in_upload: true,
    },
];

pub(crate) const WITH_GATE: [StoryAct; 2] = [
    StoryAct {
        title: "3. WITH THE GATE: a write that comes late",
        bucket: "fenced-write",
        in_upload: false,
    },
    StoryAct {
        title: "4. WITH THE GATE: an upload that is already under way",
        bucket: "fenced-upload",
        in_upload: true,
    },
];

/// The balance with which each account is opened.
const OPENING: i64 = 100;
/// The bookings of the workers A and B.
const A: Booking = ("A", 10);
const B: Booking = ("B", -70);
/// The balance if no booking is lost.
const CORRECT_BALANCE: i64 = OPENING + A.1 + B.1;
/// Two old bookings that add up to nothing. Many of them make an upload of some 300 kB.
const FILLER_BOOKINGS: &str = "older-booking +5\nits-reversal -5\n";
const FILLER_PAIRS: usize = 9_000;
/// The time limit for B's write. If the gate had to wait for A's write to end, B would wait for the 2 s of the setting
/// `settle_after`. This limit is lower, so it shows that B has not waited.
const UNBLOCKED_WRITE_MS_MAX: u128 = 1500;

/// Plays the acts.
pub(crate) struct Story {
    pub(crate) lock: DemoLock,
    pub(crate) store: SocketAddr,
    /// The gate, as soon as it runs.
    pub(crate) gate: Option<SocketAddr>,
    /// How each act ended.
    pub(crate) endings: Vec<(&'static str, String)>,
}

impl Story {
    /// Plays one act: A is stopped past its lease, B books, and A goes on with its write.
    pub(crate) async fn play(&mut self, act: &StoryAct) -> Result<(), CliError> {
        heading(act.title);
        let path = self.open(act).await?;
        let mut a = self.start_worker(A, &path)?;
        let old = self.lock_and_read(&mut a, OPENING).await?;
        step("A", "asks the lock service once more: \"yes, it is still yours\"");
        let mut half = String::new();
        if act.in_upload {
            a.resume("yes").await?;
            half = a.step("half").await?;
            let text = format!("writes the account back with token {old}: {half} are sent");
            step("A", &text);
        }
        stop(&a, act)?;
        let lease_end = self.lock.ends;

        let new = self.book_undisturbed(act, &path).await?;
        ensure("B's token is higher than A's", new > old, &new)?;
        self.check_store(&path, "B's booking", &[B], &[A]).await?;

        // The line is in the pipe before A is resumed, so A goes on at once.
        a.resume("yes").await?;
        signal(&a.process, Signal::CONT)?;
        let text = "A is resumed (SIGCONT). To A no time has passed: it believes that it holds the lock.";
        step("--", text);
        if !act.in_upload {
            a.step("half").await?;
            a.resume("yes").await?;
        }
        let response = a.step("answer").await?;
        let (status, balance) = if self.gate.is_none() {
            ensure(
                "A's late write is answered with 200",
                response.ends_with(" 200"),
                &response,
            )?;
            let late = format!(
                "token {old}: answer 200, {} ms after its lease ended",
                lease_end.elapsed().as_millis()
            );
            (200, self.show_lost_update(act, &path, &late).await?)
        } else {
            let refusal = format!(" 412 stale-token {new}");
            ensure(
                "A's late write is refused",
                response.ends_with(&refusal),
                &response,
            )?;
            let is_cut = response.split(' ').next() == half.split(' ').next();
            ensure(
                "A is told before it sends the rest",
                is_cut || !act.in_upload,
                &response,
            )?;
            let what = match act.in_upload {
                true => format!("its upload was cut at {half}"),
                false => format!("writes with token {old}"),
            };
            step(
                "A",
                &format!("{what}: the gate answers 412, stale-token, the highest is {new}"),
            );
            (412, self.try_again(act, &path, a).await?)
        };
        let verdict = if balance == CORRECT_BALANCE {
            "right"
        } else {
            "WRONG"
        };
        let ending = format!("late write answered {status}; balance {balance}: {verdict}");
        self.endings.push((act.title, ending));
        Ok(())
    }

    /// Puts an account into the store, in a bucket of its own. Returns its path.
    async fn open(&self, act: &StoryAct) -> Result<String, CliError> {
        let account = match act.in_upload {
            true => format!("opening {OPENING:+}\n{}", FILLER_BOOKINGS.repeat(FILLER_PAIRS)),
            false => format!("opening {OPENING:+}\n"),
        };
        let path = format!("/{}/account", act.bucket);
        request_store(self.store, "PUT", &format!("/{}", act.bucket), "").await?;
        request_store(self.store, "PUT", &path, &account).await?;
        let text = format!("holds {path}: {} bytes, balance {OPENING}", account.len());
        step("store", &text);
        Ok(path)
    }

    fn start_worker(&self, booking: Booking, path: &str) -> Result<WorkerProcess, CliError> {
        WorkerProcess::start(booking, self.gate.unwrap_or(self.store), path)
    }

    /// Lets a worker acquire the lock and read the account. The worker then waits for the response to its last
    /// check of the lock. Returns the token.
    async fn lock_and_read(&mut self, worker: &mut WorkerProcess, expected: i64) -> Result<u64, CliError> {
        worker.step("lock").await?;
        let asked = Instant::now();
        let token = self.lock.acquire().await;
        let how = match asked.elapsed().as_millis() {
            0..100 => "takes the lock".to_owned(),
            waited_ms => format!("waits {waited_ms} ms for the lock and gets it"),
        };
        step(worker.booking.0, &format!("{how}: token {token}"));
        worker.resume(&token.to_string()).await?;
        let balance = worker.step("read").await?;
        ensure(
            "the worker reads what the store holds",
            balance == expected.to_string(),
            &balance,
        )?;
        let text = format!(
            "reads the account: balance {balance}; it will book {:+}",
            worker.booking.1
        );
        step(worker.booking.0, &text);
        worker.resume("yes").await?;
        worker.step("renew").await?;
        let is_held = self.lock.renew(token, LEASE);
        ensure("the worker still has the lock before it writes", is_held, &token)?;
        Ok(token)
    }

    /// Lets B do all its work while A is stopped. Returns B's token.
    async fn book_undisturbed(&mut self, act: &StoryAct, path: &str) -> Result<u64, CliError> {
        let mut b = self.start_worker(B, path)?;
        let token = self.lock_and_read(&mut b, OPENING).await?;
        let begin = Instant::now();
        self.write(&mut b, token).await?;
        let took_ms = begin.elapsed().as_millis();
        let meanwhile = if act.in_upload {
            ", while A's upload is still open"
        } else {
            ""
        };
        let text = format!("writes it with token {token}: answer 200 after {took_ms} ms{meanwhile}");
        step("B", &text);
        ensure(
            "B doesn't have to wait for A",
            took_ms < UNBLOCKED_WRITE_MS_MAX,
            &took_ms,
        )?;
        Ok(token)
    }

    /// Lets the worker write and release the lock.
    async fn write(&mut self, worker: &mut WorkerProcess, token: u64) -> Result<(), CliError> {
        worker.resume("yes").await?;
        worker.step("half").await?;
        worker.resume("yes").await?;
        let response = worker.step("answer").await?;
        ensure(
            "the worker's write is answered with 200",
            response.ends_with(" 200"),
            &response,
        )?;
        worker.resume("yes").await?;
        worker.step("release").await?;
        self.lock.renew(token, Duration::ZERO);
        worker.resume("yes").await
    }

    /// The end of an act without the gate: A's write was accepted, and B's booking is gone. Returns the balance.
    async fn show_lost_update(&self, act: &StoryAct, path: &str, late: &str) -> Result<i64, CliError> {
        let what = match act.in_upload {
            true => "sends the rest of its upload",
            false => "writes the account it had read, with its booking",
        };
        step("A", &format!("{what}, {late}"));
        let balance = self
            .check_store(path, "A's booking and not B's", &[A], &[B])
            .await?;
        let text = format!(
            "CORRUPT: B was told 200, and its booking of {} is gone. The balance is {balance}, and {CORRECT_BALANCE} is right. To the store \
             each write was fine: it replaces the whole object with the last one.",
            B.1
        );
        step(">>>", &text);
        Ok(balance)
    }

    /// The end of an act with the gate: the store is as B left it. A starts again, with a new token and a new read.
    /// Returns the balance.
    async fn try_again(&mut self, act: &StoryAct, path: &str, mut a: WorkerProcess) -> Result<i64, CliError> {
        self.check_store(path, "still B's booking, untouched", &[B], &[A])
            .await?;
        let how = match act.in_upload {
            true => {
                "CUT: the gate held back the end of A's upload, and dropped it when B's token came. B never waited."
            }
            false => "REFUSED: the gate had seen B's higher token, so A's write never reached the store.",
        };
        step("ok", how);
        step(
            "A",
            "now knows that it lost the lock, drops its work and starts again",
        );
        a.resume("yes").await?;
        let token = self.lock_and_read(&mut a, OPENING + B.1).await?;
        self.write(&mut a, token).await?;
        step("A", &format!("writes it with token {token}: answer 200"));
        let balance = self.check_store(path, "both bookings", &[A, B], &[]).await?;
        step("ok", "WHOLE: nothing is lost.");
        Ok(balance)
    }

    /// Reads the account past the gate, and checks that it has the bookings in `there` and none of those in
    /// `missing`. Returns the balance.
    async fn check_store(
        &self,
        path: &str,
        what: &str,
        there: &[Booking],
        missing: &[Booking],
    ) -> Result<i64, CliError> {
        let account = request_store(self.store, "GET", path, "").await?;
        let has = |(name, amount): &Booking| account.contains(&format!("\n{name} {amount:+}\n"));
        let expected = OPENING + there.iter().map(|(_, amount)| amount).sum::<i64>();
        let found = balance(&account);
        let is_so = there.iter().all(has) && !missing.iter().any(has) && found == Some(expected);
        ensure(&format!("the store holds {what}"), is_so, &found)?;
        step("store", &format!("holds {what}; balance {expected}"));
        Ok(expected)
    }
}

/// Pauses A with SIGSTOP.
fn stop(a: &WorkerProcess, act: &StoryAct) -> Result<(), CliError> {
    signal(&a.process, Signal::STOP)?;
    let place = match act.in_upload {
        true => "in the middle of its upload",
        false => "right here, before its write",
    };
    let text = format!(
        "A's process {} is stopped {place} (SIGSTOP), as a swapping machine, a paused VM or a long garbage collection does it. Its lease of \
         {} ms runs out.",
        a.process.id().unwrap_or_default(),
        LEASE.as_millis()
    );
    step("--", &text);
    Ok(())
}

/// Fails unless `holds` is true. The error names the expectation, and shows `found`.
pub(crate) fn ensure(expectation: &str, holds: bool, found: &dyn Debug) -> Result<(), CliError> {
    match holds {
        true => Ok(()),
        false => Err(CliError::runtime(format!(
            "a check of the demo failed: {expectation}\n  found: {found:?}"
        ))),
    }
}
