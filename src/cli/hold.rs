//! The arguments of `fencegate hold`. The module `hold` does the work.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Command, Error};

use crate::config::some_duration;
use crate::hold::{self, DEFAULT_HEADER, Options, Receivers, Wanted};

/// The arguments of `fencegate hold`.
#[derive(clap::Args)]
#[command(
    after_help = "Exit codes: the command's own, or 128 plus the signal's number if a signal ended it; 75 another process has \
    the lock; 76 the lock was lost, the term has ended, the gate refused a claim or a write, --direct refused a connection, or the command was unprotected or has lost a write under --strict; 124 --at-most has ended the command; 125 hold itself failed; 126 the command can't be run; 127 the command \
    doesn't exist."
)]
pub(super) struct Arguments {
    #[command(flatten)]
    common: Common,
    /// Don't warn that there is no --via or --catch: the command sends its token by itself, or needs none.
    #[arg(long, conflicts_with_all = ["strict", "exact", "via", "catch", "direct"], help_heading = THE_GATE)]
    no_via: bool,
    /// End the job if it still runs this long after its start: with TERM, and with KILL after --grace. hold then
    /// releases the lock, and exits with 124.
    #[arg(long, value_name = "DURATION", value_parser = some_duration, help_heading = THE_JOB)]
    at_most: Option<Duration>,
    /// Who gets a signal that is sent to hold: all processes of the job, or the command alone. A worker or a server
    /// that manages its own processes needs `command`.
    #[arg(long, value_name = "WHO", value_enum, default_value = "all", help_heading = THE_JOB)]
    signals: Receivers,
    /// The command and its arguments.
    #[arg(required = true, last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// The arguments that `fencegate verify` takes too.
#[derive(clap::Args)]
pub(super) struct Common {
    // First, because clap takes the values of each later field out of the matches.
    #[command(flatten)]
    locks: Locks,
    /// The lock: kubernetes://NAMESPACE/NAME, etcd://HOST:PORT/NAME, zookeeper://HOST:PORT/PATH, consul://HOST:PORT/KEY,
    /// redis://HOST:PORT/NAME, postgres://USER@HOST/DATABASE?lock=NAME, mysql://USER@HOST/DATABASE?lock=NAME,
    /// or exec:COMMAND, which prints a token while this machine is the leader. Give it several times to
    /// hold up to 64 locks: hold takes them in one fixed order, and the loss of one is the loss of all.
    #[arg(long, value_name = "URL", required_unless_present_any = ["barrier", "follow", "identity"], help_heading = THE_LOCK)]
    lock: Vec<String>,
    /// The lock's name. The URL is then that of the service alone, as applications have it: with its database
    /// and its options. It belongs to the --lock before it; several names there are several locks.
    #[arg(long, value_name = "NAME", help_heading = THE_LOCK)]
    name: Vec<String>,
    /// Tell the gate this name for the lock before it, as the gate's `locks` have it. If left out, the gate gets
    /// the lock's own name; a barrier, and exec: without --name, have none.
    #[arg(long, value_name = "NAME", help_heading = THE_LOCK)]
    lock_name: Vec<String>,
    /// Tell the gate no name, so that the token alone decides for every resource. Only for a single lock.
    #[arg(long, conflicts_with = "lock_name", help_heading = THE_LOCK)]
    no_lock_name: bool,
    /// In PostgreSQL or MySQL, keep the lock as a row that expires. It works behind a pooler, and outlasts a restart
    /// of the server. All hosts of the job, and all gates that ask this service, need version 0.11 or newer.
    #[arg(long, conflicts_with_all = ["barrier", "follow"], help_heading = THE_LOCK)]
    lease: bool,
    /// Instead of taking a lock, start and end together with other calls of hold. The URL is of etcd or
    /// ZooKeeper.
    #[arg(long, value_name = "URL", conflicts_with_all = ["lock", "once"], requires = "parties", help_heading = WITHOUT_LOCK)]
    barrier: Option<String>,
    /// How many calls of hold start together at the barrier.
    #[arg(long, value_name = "N", requires = "barrier", conflicts_with = "lock", value_parser = clap::value_parser!(u16).range(1..), help_heading = WITHOUT_LOCK)]
    parties: Option<u16>,
    /// Instead of taking a lock, start the command at once, and give its writes a token while it leads its own
    /// election: kubernetes://NAMESPACE/NAME, zookeeper://HOST:PORT/PATH or etcd://HOST:PORT/NAME. When its term
    /// ends, hold ends it and exits with 76.
    #[arg(long, value_name = "URL", requires = "identity", conflicts_with_all = ["lock", "barrier", "parties", "once", "at_least", "ttl", "claim"], help_heading = WITHOUT_LOCK)]
    follow: Option<String>,
    /// The name that the command has in the election of --follow. `*` stands for any text, and `?` for one
    /// character. It must match no other running process.
    #[arg(long, value_name = "PATTERN", requires = "follow", conflicts_with_all = ["lock", "barrier"], help_heading = WITHOUT_LOCK)]
    identity: Option<String>,
    /// Give up at once if another process has one of the locks.
    #[arg(long = "try", conflicts_with = "wait", help_heading = THE_LOCK)]
    once: bool,
    /// Give up if the locks can't all be taken within this time, or the election of --follow can't be read.
    #[arg(long, value_name = "DURATION", value_parser = some_duration, help_heading = THE_LOCK)]
    wait: Option<Duration>,
    /// Keep the lock at least this long, even if the command ends sooner. With --try, a short job that several
    /// machines start at about the same time then runs only once.
    #[arg(long, value_name = "DURATION", conflicts_with = "barrier", value_parser = some_duration, help_heading = THE_LOCK)]
    at_least: Option<Duration>,
    /// How long the lock lasts after its holder has failed. For a slow exec: command, the default grows up to 60s.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = some_duration, help_heading = THE_LOCK)]
    ttl: Duration,
    /// After a lost lock or term, or after --at-most, how long the command may take to end before it is killed; a third of the ttl
    /// if left out, and 5s with --follow.
    #[arg(long, value_name = "DURATION", value_parser = some_duration, help_heading = THE_JOB)]
    grace: Option<Duration>,
    /// Set the variable NAME to the same URL with a local port, which forwards to the gate at URL and adds
    /// the token. The URL is http://, https://, redis://, rediss://, postgres://, mysql:// or tcp://HOST:PORT/RESOURCE.
    #[arg(long, value_name = "NAME=URL", help_heading = THE_GATE)]
    via: Vec<String>,
    /// Lead each TCP connection of the command to these addresses to the gate at URL, and add the token. An
    /// ADDRESS is HOST:PORT, or with tcp:// also CIDR:PORT or *:PORT. With tcp://, the command's bytes and its
    /// TLS pass unchanged.
    #[arg(long, value_name = "ADDRESS[,ADDRESS...]=URL", help_heading = THE_GATE)]
    catch: Vec<String>,
    /// The other servers that the command may reach at a port of --catch, or `none`. A connection to any other
    /// uncaught address at such a port then fails, and exit code 0 becomes 76.
    #[arg(long, value_name = "ADDRESS[,ADDRESS...]", requires = "catch", help_heading = THE_GATE)]
    direct: Vec<String>,
    /// The header field from which the gate's rules read the token. Another name than the default also
    /// replaces PostgreSQL's option fencegate.token and MySQL's connection attribute fencing_token.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_HEADER, help_heading = THE_GATE)]
    header: String,
    /// Shut older holders out of this URL's resource before the command starts, and fail if no rule fences
    /// it.
    #[arg(long, value_name = "URL", help_heading = THE_GATE)]
    claim: Vec<String>,
    /// Fail if the command is unprotected, or if hold can't tell: with 125 before it starts, or with 76 in place of 0.
    #[arg(long, help_heading = THE_RESULT)]
    strict: bool,
    /// With --strict: only the same write, with the same data, makes up for one that has failed.
    #[arg(long, requires = "strict", help_heading = THE_RESULT)]
    exact: bool,
}

const THE_LOCK: &str = "The lock";
const WITHOUT_LOCK: &str = "In place of a lock";
const THE_GATE: &str = "The way to the gate";
const THE_RESULT: &str = "What exit code 0 means";
const THE_JOB: &str = "The end of the job";

/// The URLs, each with the names that follow it. Only the matches know the order of different options.
struct Locks {
    all: Vec<Wanted>,
    has_default_ttl: bool,
}

#[derive(Debug, thiserror::Error)]
enum MisplacedName {
    #[error("with several --lock, put each --name and --lock-name after its --lock")]
    BeforeLock,
    #[error("one lock has --lock-name twice; put each after its --lock or --name")]
    Twice,
}

impl Locks {
    fn read(matches: &ArgMatches) -> Result<Locks, MisplacedName> {
        let given = |id: &'static str| {
            let values = matches.get_many::<String>(id).into_iter().flatten();
            let places = matches.indices_of(id).into_iter().flatten();
            places.zip(values).map(move |(at, value)| (at, id, value.clone()))
        };
        let mut all: Vec<_> = ["lock", "barrier", "follow"]
            .into_iter()
            .flat_map(given)
            .collect();
        if let [(at, ..)] = &mut all[..] {
            // The names of a single URL may also stand before it.
            *at = 0;
        }
        all.extend(given("name").chain(given("lock_name")));
        all.sort_by_key(|(at, ..)| *at);
        let mut locks: Vec<Wanted> = Vec::new();
        let new = |url, name| Wanted {
            url,
            is_in_arguments: true,
            name,
            lock_name: None,
        };
        for (_, id, value) in all {
            match (id, locks.last_mut()) {
                ("lock" | "barrier" | "follow", _) => locks.push(new(value, None)),
                (_, None) => return Err(MisplacedName::BeforeLock),
                ("name", Some(last)) if last.name.is_none() => last.name = Some(value),
                ("name", Some(last)) => {
                    let url = last.url.clone();
                    locks.push(new(url, Some(value)));
                }
                (_, Some(last)) if last.lock_name.is_none() => last.lock_name = Some(value),
                (_, Some(_)) => return Err(MisplacedName::Twice),
            }
        }
        Ok(Locks {
            all: locks,
            has_default_ttl: matches.value_source("ttl") == Some(ValueSource::DefaultValue),
        })
    }
}

impl clap::FromArgMatches for Locks {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Locks, Error> {
        Locks::read(matches).map_err(|error| Error::raw(ErrorKind::ArgumentConflict, error))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        Locks::from_arg_matches(matches).map(|locks| *self = locks)
    }
}

/// [`Common`] declares the options.
impl clap::Args for Locks {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// Runs a command under a lock.
pub(super) fn run(arguments: Arguments) -> ExitCode {
    hold::run(&Options {
        no_via: arguments.no_via,
        at_most: arguments.at_most,
        receivers: arguments.signals,
        ..arguments.common.with_command(arguments.command)
    })
}

impl Common {
    pub(super) fn with_command(self, command: Vec<OsString>) -> Options {
        Options {
            locks: self.locks.all,
            no_lock_name: self.no_lock_name,
            identity: self.identity,
            parties: self.parties.map(usize::from),
            uses_leases: self.lease,
            once: self.once,
            skips_if_busy: false,
            wait: self.wait,
            at_least: self.at_least,
            at_most: None,
            receivers: Receivers::All,
            ttl: self.ttl,
            command_ttl_max: match self.locks.has_default_ttl {
                true => Duration::from_secs(60),
                false => self.ttl,
            },
            grace: self.grace,
            via: self.via,
            catch: self.catch,
            direct: self.direct,
            header: self.header,
            claim: self.claim,
            strict: self.strict,
            exact: self.exact,
            no_via: false,
            command,
        }
    }
}
