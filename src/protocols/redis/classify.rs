//! Decides whether a Redis command counts as a write, and so needs a token. It uses the flags in the server's command
//! table (the reply to `COMMAND`). A command that the table lacks counts as a write.

use super::keys::CommandKeys;
use crate::decide::rules::redis::{CommandSpec, RedisRules};

/// What a command may write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CommandEffect {
    /// It counts as a write.
    pub(crate) write: bool,
    /// It may write keys that it doesn't name.
    pub(crate) undeclared: bool,
}

impl CommandEffect {
    /// The effect of a command that names its keys.
    #[inline]
    pub(crate) fn with_keys(write: bool) -> CommandEffect {
        let undeclared = false;
        CommandEffect { write, undeclared }
    }

    /// The effect of a command with these keys. `command` is its entry in the table.
    #[must_use]
    pub(crate) fn of(command: Option<&CommandSpec>, keys: &CommandKeys, rules: &RedisRules) -> CommandEffect {
        let keyless = keys.is_empty();
        let write = command.is_none_or(|command| {
            let is_harmless = || {
                !keys.is_unknown() && is_harmless(&command.name) && !is_named_by_rule(&command.name, rules)
            };
            command.writes() || keyless && !command.flags.readonly && !is_harmless()
        });
        let open = keys.is_unknown() || command.is_none_or(CommandSpec::is_script);
        CommandEffect {
            write,
            undeclared: keyless && open,
        }
    }
}

/// Whether a command that is not a write also has no side effect. `PUBLISH` and `CONFIG SET`, for example, have one.
pub(super) fn has_no_side_effect(command: &CommandSpec) -> bool {
    const WITHOUT_FLAG: &str =
        "asking cluster info lastsave pubsub readonly readwrite role time unwatch watch";
    let first = command.name.split(' ').next();
    command.flags.readonly || WITHOUT_FLAG.split(' ').any(|known| Some(known) == first)
}

/// Whether a rule names this harmless command, which makes it count as a write. A rule for `config` matches
/// `config set`, but not a subcommand that only reads, such as `config get`.
fn is_named_by_rule(name: &str, rules: &RedisRules) -> bool {
    let guarded_by_container = |(container, below): (&str, &str)| {
        rules.has_keyless_rule_for(container) && !READ_ONLY_SUBCOMMANDS.split(' ').any(|known| known == below)
    };
    rules.has_keyless_rule_for(name) || name.split_once(' ').is_some_and(guarded_by_container)
}

/// Whether a command without keys is known to change no data, although its server doesn't flag it as a read. All other
/// commands count as writes, because a renamed command or one of a module could do anything.
fn is_harmless(name: &str) -> bool {
    let (known, name) = match name.split_once(' ') {
        Some(("cluster", below)) => (READ_ONLY_CLUSTER_SUBCOMMANDS, below),
        Some(("script", below)) => ("load exists flush kill help", below),
        Some(("module", below)) => ("list help", below),
        Some(("function", below)) => ("list dump stats kill help", below),
        Some((first, _)) => (
            "config acl memory latency slowlog pubsub object xinfo xgroup",
            first,
        ),
        None => (HARMLESS, name),
    };
    known.split(' ').any(|known| known == name)
}

const HARMLESS: &str = "ping echo info dbsize time publish spublish pubsub config acl memory latency slowlog lastsave role \
    script function module cluster keys scan randomkey wait waitaof unwatch object readonly readwrite asking lolwut save bgsave \
    bgrewriteaof xinfo xgroup";
const READ_ONLY_CLUSTER_SUBCOMMANDS: &str = "info nodes slots shards replicas slaves keyslot myid myshardid links countkeysinslot \
    getkeysinslot count-failure-reports slot-stats help";
/// Subcommands that only read.
const READ_ONLY_SUBCOMMANDS: &str = "help get list dump stats exists info nodes slots shards replicas slaves keyslot myid links whoami cat users getuser len";
