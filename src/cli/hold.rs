//! The arguments of `fencegate hold`. The module `hold` does the work.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use crate::config::some_duration;
use crate::hold::{self, DEFAULT_HEADER, Options};

/// The arguments of `fencegate hold`.
#[derive(clap::Args)]
#[command(
    after_help = "Exit codes: the command's own, or 128 plus the signal's number if a signal ended it; 75 another process has \
    the lock; 76 the lock was lost, or the gate refused a claim or a write; 125 hold itself failed; 126 the command can't be run; 127 the command \
    doesn't exist."
)]
pub(super) struct Arguments {
    /// The lock: etcd://HOST:PORT/NAME, zookeeper://HOST:PORT/PATH, consul://HOST:PORT/KEY,
    /// redis://HOST:PORT/NAME, postgres://USER@HOST/DATABASE?lock=NAME, mysql://USER@HOST/DATABASE?lock=NAME,
    /// or exec:COMMAND, which prints a number while this machine is the leader.
    #[arg(long, value_name = "URL", required_unless_present = "barrier")]
    lock: Option<String>,
    /// The lock's name. The URL is then that of the service alone, as applications have it: with its database
    /// and its options.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Instead of taking a lock, start and end together with other calls of hold. The URL is of etcd or
    /// ZooKeeper.
    #[arg(long, value_name = "URL", conflicts_with_all = ["lock", "once"], requires = "parties")]
    barrier: Option<String>,
    /// How many calls of hold start together at the barrier.
    #[arg(long, value_name = "N", requires = "barrier", conflicts_with = "lock", value_parser = clap::value_parser!(u16).range(1..))]
    parties: Option<u16>,
    /// Give up at once if another process has the lock.
    #[arg(long = "try", conflicts_with = "wait")]
    once: bool,
    /// Give up if the lock can't be taken within this time.
    #[arg(long, value_name = "DURATION", value_parser = some_duration)]
    wait: Option<Duration>,
    /// Keep the lock at least this long, even if the command ends sooner. With --try, a short job that several
    /// machines start at about the same time then runs only once.
    #[arg(long, value_name = "DURATION", conflicts_with = "barrier", value_parser = some_duration)]
    at_least: Option<Duration>,
    /// How long the lock lasts after its holder has failed.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = some_duration)]
    ttl: Duration,
    /// After a lost lock, how long the command may take to end before it is killed; a third of the ttl if
    /// left out.
    #[arg(long, value_name = "DURATION", value_parser = some_duration)]
    grace: Option<Duration>,
    /// Set the variable NAME to the same URL with a local port, which forwards to the gate at URL and adds
    /// the token. The URL is http://, https://, redis://, rediss://, postgres://, mysql:// or tcp://HOST:PORT/RESOURCE.
    #[arg(long, value_name = "NAME=URL")]
    via: Vec<String>,
    /// The header field from which the gate's rules read the token. Another name than the default also
    /// replaces PostgreSQL's option fencegate.token and MySQL's connection attribute fencing_token.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_HEADER)]
    header: String,
    /// Shut older holders out of this URL's resource before the command starts, and fail if no rule fences
    /// it.
    #[arg(long, value_name = "URL")]
    claim: Vec<String>,
    /// The command and its arguments.
    #[arg(required = true, last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Runs a command under a lock.
pub(super) fn run(arguments: Arguments) -> ExitCode {
    hold::run(&Options {
        url: arguments.lock.or(arguments.barrier).unwrap_or_default(),
        name: arguments.name,
        parties: arguments.parties.map(usize::from),
        once: arguments.once,
        wait: arguments.wait,
        at_least: arguments.at_least,
        ttl: arguments.ttl,
        grace: arguments.grace,
        via: arguments.via,
        header: arguments.header,
        claim: arguments.claim,
        command: arguments.command,
    })
}
