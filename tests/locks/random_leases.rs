//! Leases run out while their holder is paused, cut off or killed. At the same time, the lock services stall
//! at random. Two jobs must never run at the same time, and each job must get a higher number than the one
//! before.
//!
//! `FENCEGATE_SEED` selects the run and `FENCEGATE_ROUNDS` its length. `FENCEGATE_LONG=1` runs a thousand
//! leases.

use std::fs;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::harness::etcd::{Etcd, Forwarder, Mode};
use crate::harness::gate::dice::{Dice, rounds, seed};
use crate::harness::gate::{self, program, wait_until};
use crate::harness::locks::{PASSWORD, Service};
use crate::harness::processes::{is_alive, is_stopped, try_signal};
use crate::harness::redis::Server;

/// The reason why a lease ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    /// All processes of the holder stop, as if its machine was paused, until the next holder has begun.
    Pause,
    /// The network drops everything between the holder and the lock service.
    Silence,
    /// The connections to the lock service break, and new ones fail.
    Cut,
    /// The process `hold` is killed.
    Kill,
}

/// One lock of a service.
struct Lock {
    /// The lock's URL, with `PORT` in place of the port.
    url: String,
    port: u16,
    ends: &'static [End],
}

/// A running `hold` and its job.
struct Holder {
    hold: Child,
    network: Forwarder,
    number: u64,
    job: i32,
}

impl Lock {
    fn holder(&self, file: &Path) -> Holder {
        let network = Forwarder::before(self.port);
        let port = network.endpoint().rsplit(':').next().unwrap().to_owned();
        let script = format!(
            "echo $FENCING_TOKEN $$ > {0}.new; mv {0}.new {0}; exec sleep 100",
            file.display()
        );
        // Beside other tests, a job may not even begin within the shortest lease.
        let ttl = if gate::is_long_run() { "2s" } else { "5s" };
        let mut hold = Command::new(program())
            .args(["hold", "--ttl", ttl, "--lock", &self.url.replace("PORT", &port)])
            .args(["--", "sh", "-c", &script])
            .env("PGPASSWORD", PASSWORD)
            .env("MYSQL_PWD", PASSWORD)
            .stderr(fs::File::create(file.with_extension("printed")).unwrap())
            .spawn()
            .unwrap();
        wait_until("the job", || {
            let printed = || fs::read_to_string(file.with_extension("printed"));
            let ended = hold.try_wait().unwrap();
            assert!(ended.is_none() || file.exists(), "{}: {:?}", self.url, printed());
            file.exists()
        });
        let text = fs::read_to_string(file).unwrap();
        fs::remove_file(file).unwrap();
        let (number, job) = text.trim().split_once(' ').unwrap();
        Holder {
            hold,
            network,
            number: number.parse().unwrap(),
            job: job.parse().unwrap(),
        }
    }

    /// Starts one holder after the other. Each gets the lock because the lease of the one before has ended.
    fn run(&self, folder: &Path, leases: u64, mut dice: Dice) {
        let mut previous = self.holder(&folder.join("words"));
        for _ in 0..leases {
            thread::sleep(dice.millis(1000));
            let end = dice.pick(self.ends);
            previous.end_by(end);
            let next = self.holder(&folder.join("words"));
            assert!(
                !is_running(previous.job),
                "{end:?}: two jobs ran at the same time under {}",
                self.url
            );
            assert!(
                previous.number < next.number,
                "{end:?}: the number under {} went from {} to {}",
                self.url,
                previous.number,
                next.number
            );
            previous.assert_lost(end);
            previous = next;
        }
        previous.end_by(End::Kill);
        previous.hold.wait().unwrap();
    }
}

impl Holder {
    fn end_by(&mut self, end: End) {
        match end {
            End::Pause => {
                // Both may have ended already, because a service that stalls can cost a lock.
                try_signal(self.hold.id().cast_signed(), libc::SIGSTOP);
                try_signal(-self.job, libc::SIGSTOP);
            }
            End::Silence => self.network.set(Mode::Hold),
            End::Cut => self.network.set(Mode::Cut),
            End::Kill => self.hold.kill().unwrap(),
        }
    }

    /// Wakes up a paused holder, and asserts that `hold` reports the lost lock and that its job has ended.
    fn assert_lost(&mut self, end: End) {
        if end == End::Pause {
            try_signal(-self.job, libc::SIGCONT);
            try_signal(self.hold.id().cast_signed(), libc::SIGCONT);
        }
        let code = self.hold.wait().unwrap().code();
        assert!(
            code == Some(76) || code.is_none() && end == End::Kill,
            "{end:?}: {code:?}"
        );
        assert!(!is_running(self.job));
    }
}

fn is_running(pid: i32) -> bool {
    is_alive(pid) && !is_stopped(pid)
}

#[test]
fn two_jobs_never_run_at_once_and_no_number_comes_twice() {
    let mariadb = Service::mariadb();
    let (etcd, postgres, zookeeper, redis) = (
        Etcd::one(),
        Service::postgres(),
        Service::zookeeper(),
        Server::start(),
    );
    let etcd_port = etcd.endpoint(0).rsplit(':').next().unwrap().parse().unwrap();
    let all = &[End::Pause, End::Silence, End::Cut, End::Kill][..];
    let services = [
        ("etcd://127.0.0.1:PORT/", etcd_port, all),
        ("zookeeper://127.0.0.1:PORT/jobs/", zookeeper.port, all),
        ("redis://127.0.0.1:PORT/", redis.port, all),
        // These services release a lock as soon as its connection breaks, and the holder notices that only
        // later. So `Cut` and `Kill` could give two jobs at the same time.
        (
            "postgres://me@127.0.0.1:PORT/app?lock=",
            postgres.port,
            &[End::Pause, End::Silence],
        ),
        (
            "mysql://me@127.0.0.1:PORT/app?lock=",
            mariadb.port,
            &[End::Pause, End::Silence],
        ),
    ];
    let (seed, rounds) = (seed(), rounds(4, 25));
    let locks_each = if gate::is_long_run() { 10 } else { 2 };
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let mut runs = Vec::new();
        for (at, (url, port, ends)) in services.into_iter().enumerate() {
            for name in 0..locks_each {
                let dice = Dice::new(seed * 1000 + at as u64 * 100 + name);
                runs.push(scope.spawn(move || {
                    let folder = tempfile::tempdir().unwrap();
                    let lock = Lock {
                        url: format!("{url}{name}"),
                        port,
                        ends,
                    };
                    lock.run(folder.path(), rounds, dice);
                }));
            }
        }
        // At random times, one of the services stalls.
        let stalls = scope.spawn(|| {
            let mut dice = Dice::new(seed);
            while !is_done.load(Ordering::Relaxed) {
                thread::sleep(dice.millis(3000));
                let which = dice.below(4);
                let services: [[&dyn Fn(); 2]; 4] = [
                    [&|| postgres.signal(libc::SIGSTOP), &|| {
                        postgres.signal(libc::SIGCONT)
                    }],
                    [&|| zookeeper.signal(libc::SIGSTOP), &|| {
                        zookeeper.signal(libc::SIGCONT)
                    }],
                    [&|| redis.pause(), &|| redis.go_on()],
                    [&|| etcd.stop(0), &|| etcd.resume(0)],
                ];
                let [stop, go_on] = services[usize::try_from(which).unwrap()];
                stop();
                thread::sleep(dice.millis(600));
                go_on();
            }
        });
        let ended: Vec<_> = runs.into_iter().map(|run| run.join()).collect();
        is_done.store(true, Ordering::Relaxed);
        stalls.join().unwrap();
        assert!(ended.iter().all(Result::is_ok));
    });
}
