//! The options of a job, which is the user's command that `fencegate hold` runs under a lock. `verify` and `status`
//! take them too. Each field is both a flag and a key of the job's file (`-f FILE`). Its doc comment is the flag's
//! help, and the key's entry in the reference.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use crate::config::some_duration;
use crate::hold::{DEFAULT_HEADER, HoldOptions, LockSpec, SignalReceivers};

#[derive(clap::Args)]
pub(super) struct JobDefinition {
    /// Set the variables of this file, which has NAME=VALUE lines, for the lock's login and for the command. They
    /// replace inherited ones.
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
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
    /// of the server.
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
    /// What hold does if another process has one of the locks. `fail` is --try. `skip` is --try too, but then hold
    /// prints nothing, and exits with 0.
    #[arg(long, value_name = "WHAT", value_enum, conflicts_with = "once", help_heading = THE_LOCK)]
    if_busy: Option<IfBusy>,
    /// Give up if the locks can't all be taken within this time, or the election of --follow can't be read.
    #[arg(long, value_name = "DURATION", value_parser = some_duration, help_heading = THE_LOCK)]
    wait: Option<Duration>,
    /// Keep the lock at least this long, even if the command ends sooner. With --try, a short job that several
    /// machines start at about the same time then runs only once.
    #[arg(long, value_name = "DURATION", conflicts_with = "barrier", value_parser = some_duration, help_heading = THE_LOCK)]
    at_least: Option<Duration>,
    /// How long the lock lasts after its holder has failed. For a slow exec: command, the default grows up to 60s.
    /// With a job's file the default is 60s, except for exec: and ZooKeeper.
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
    /// Some runs don't connect to this store: the NAME of a --via, or an ADDRESS of a --catch. Such a run gets no
    /// warning, and doesn't fail under --strict.
    #[arg(long, value_name = "STORE", help_heading = THE_RESULT)]
    may_skip: Vec<String>,
    /// Don't warn that there is no --via or --catch: the command sends its token by itself, or needs none.
    #[arg(long, conflicts_with_all = ["strict", "exact", "via", "catch", "direct", "may_skip"], help_heading = THE_GATE)]
    no_via: bool,
    /// End the job if it still runs this long after its start: with TERM, and with KILL after --grace. hold then
    /// releases the lock, and exits with 124.
    #[arg(long, value_name = "DURATION", value_parser = some_duration, help_heading = THE_JOB)]
    at_most: Option<Duration>,
    /// Who gets a signal that is sent to hold: all processes of the job, or the command alone. A worker or a server
    /// that manages its own processes needs `command`.
    #[arg(long, value_name = "WHO", value_enum, default_value = "all", help_heading = THE_JOB)]
    signals: SignalReceivers,
    /// The command and its arguments.
    #[arg(required = true, last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum IfBusy {
    Wait,
    Fail,
    Skip,
}

impl JobDefinition {
    /// Converts the definition into the options of `hold`. The caller passes `locks`, because the fields don't
    /// show which name belongs to which lock.
    pub(super) fn into_options(self, locks: Vec<LockSpec>, has_own_ttl: bool) -> HoldOptions {
        HoldOptions {
            locks,
            no_lock_name: self.no_lock_name,
            identity: self.identity,
            parties: self.parties.map(usize::from),
            uses_leases: self.lease,
            once: self.once || matches!(self.if_busy, Some(IfBusy::Fail | IfBusy::Skip)),
            skips_if_busy: self.if_busy == Some(IfBusy::Skip),
            wait: self.wait,
            at_least: self.at_least,
            at_most: self.at_most,
            receivers: self.signals,
            ttl: self.ttl,
            command_ttl_max: match has_own_ttl {
                true => self.ttl,
                false => Duration::from_secs(60),
            },
            grace: self.grace,
            via: self.via,
            catch: self.catch,
            direct: self.direct,
            header: self.header,
            claim: self.claim,
            strict: self.strict,
            exact: self.exact,
            skippable: self.may_skip,
            no_via: self.no_via,
            command: self.command,
        }
    }
}

const THE_LOCK: &str = "The lock";
const WITHOUT_LOCK: &str = "In place of a lock";
const THE_GATE: &str = "The way to the gate";
const THE_RESULT: &str = "What exit code 0 means";
const THE_JOB: &str = "The end of the job";
