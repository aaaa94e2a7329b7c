//! Warns when the job (the command that `fencegate hold` runs) connects to an IP address that a host name of `--catch`
//! no longer resolves to. Connections to a *caught* address are redirected to the gate, and so reach the store.
//!
//! Such an address stays caught, because clients cache addresses. But it may belong to another server now, and the
//! job's traffic for that server then goes to the store. A separate thread resolves the name after the connection is
//! made, so that neither the job nor the renewal of the lock waits for DNS.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::servers::ResolvedAddresses;
use crate::base::addresses::AddressSet;
use crate::hold::say::say;

#[derive(Default)]
pub(super) struct OldAddressChecker {
    queue: Mutex<LookupQueue>,
    changed: Condvar,
}

#[derive(Default)]
struct LookupQueue {
    /// The addresses to check. Each is here at most once, and the number of caught addresses is limited.
    waiting: Vec<UsedAddress>,
    /// The entries whose names are being resolved right now.
    in_progress: Vec<UsedAddress>,
    /// The addresses that were already reported as outdated.
    old: HashSet<SocketAddr>,
    has_job_ended: bool,
}

/// An address that the job has connected to.
#[derive(Clone)]
pub(super) struct UsedAddress {
    pub(super) address: SocketAddr,
    /// The host name because of which the address is caught.
    pub(super) name: AddressSet,
    /// The other addresses of the same `--catch`. They count too, because the nodes of a cluster may swap addresses.
    pub(super) others: Vec<AddressSet>,
}

impl OldAddressChecker {
    /// Starts the checking thread. It is never joined, because a DNS lookup can't be cancelled.
    pub(super) fn start() -> io::Result<Arc<OldAddressChecker>> {
        let shared = Arc::new(OldAddressChecker::default());
        let own = Arc::clone(&shared);
        thread::Builder::new().spawn(move || own.serve())?;
        Ok(shared)
    }

    pub(super) fn check_soon(&self, used: UsedAddress) {
        let mut queue = self.queue.lock();
        let is_waiting = queue.waiting.iter().any(|other| other.address == used.address);
        if !is_waiting && !queue.old.contains(&used.address) {
            queue.waiting.push(used);
            self.changed.notify_all();
        }
    }

    /// Blocks until the last connections are checked, for at most [`FINISH_TIMEOUT`].
    pub(super) fn finish(&self) {
        let mut queue = self.queue.lock();
        queue.has_job_ended = true;
        self.changed.notify_all();
        self.changed
            .wait_while_for(&mut queue, |queue| queue.unchecked().is_some(), FINISH_TIMEOUT);
        if let Some(used) = queue.unchecked() {
            used.warn_of_failure(&io::ErrorKind::TimedOut.into());
        }
    }

    fn serve(&self) {
        let mut failed = HashSet::new();
        let mut rate_limited_until = Instant::now();
        loop {
            let pause = rate_limited_until.saturating_duration_since(Instant::now() + INTERVAL * BURST);
            for used in self.next_round(pause) {
                match used.is_current() {
                    Ok(false) if self.queue.lock().old.insert(used.address) => used.warn_of_move(),
                    Err(error) if failed.insert(used.address) => used.warn_of_failure(&error),
                    Ok(_) | Err(_) => {}
                }
            }
            rate_limited_until = rate_limited_until.max(Instant::now()) + INTERVAL;
        }
    }

    /// Waits for `pause`, unless the job ends, and then for addresses to check.
    fn next_round(&self, pause: Duration) -> Vec<UsedAddress> {
        let mut queue = self.queue.lock();
        queue.in_progress.clear();
        self.changed.notify_all();
        self.changed
            .wait_while_for(&mut queue, |queue| !queue.has_job_ended, pause);
        self.changed
            .wait_while(&mut queue, |queue| queue.waiting.is_empty());
        queue.in_progress = std::mem::take(&mut queue.waiting);
        queue.in_progress.clone()
    }
}

impl LookupQueue {
    fn unchecked(&self) -> Option<&UsedAddress> {
        self.in_progress.last().or(self.waiting.first())
    }
}

impl UsedAddress {
    fn is_current(&self) -> io::Result<bool> {
        let has_it = |given| ResolvedAddresses::look_up(given).map(|servers| servers.contains(self.address));
        Ok(has_it(&self.name)? || self.others.iter().any(|other| matches!(has_it(other), Ok(true))))
    }

    fn warn_of_move(&self) {
        let UsedAddress { address, name, .. } = self;
        say!(
            "warning: the command connects to {address}, an address that {name} no longer has. It stays caught, so if \
            another server has it now, that server's writes can land in the store. Start hold again after a store has moved"
        );
    }

    fn warn_of_failure(&self, error: &io::Error) {
        let UsedAddress { address, name, .. } = self;
        say!(
            "warning: the command connects to {address}, and hold can't tell whether {name} still has that address: \
            {error}. It stays caught. Check the name and the resolver"
        );
    }
}

/// The rate limit for DNS: after [`BURST`] rounds of lookups in a row, there is one round in each interval.
const INTERVAL: Duration = Duration::from_secs(1);
const BURST: u32 = 20;
const FINISH_TIMEOUT: Duration = Duration::from_secs(3);
