//! Adds subcommands to the command table of Redis 6. That version has subcommands, but its reply to `COMMAND` doesn't list
//! them. Without them, a rule for `CONFIG SET` would match nothing.

use crate::decide::rules::redis::CommandSpec;
use crate::wire::resp::RespValue;

/// Whether Redis 6 has sent this table. Only that version has `STRALGO`. It is not enough that a table lists no
/// subcommands, because other products with such tables have other subcommands.
pub(super) fn is_from_redis_6(table: &RespValue) -> bool {
    let mut names = table
        .list()
        .iter()
        .filter_map(|entry| entry.list().first()?.text());
    names.any(|name| name == b"stralgo")
}

/// Each subcommand gets the flags and the keys of the whole command.
pub(super) fn add_subcommands(command: &mut CommandSpec) {
    let Some((_, names)) = SUBCOMMANDS.iter().find(|(name, _)| **name == *command.name) else {
        return;
    };
    command.single_key = None;
    let whole = command.clone();
    for name in names.split(' ').chain(["help"]) {
        let mut below = whole.clone();
        below.name = format!("{} {name}", whole.name).into();
        command.subcommands.insert(name.as_bytes().into(), below);
    }
}

/// Libraries try `CLIENT SETINFO` and `CLUSTER SHARDS` at any version, and expect the server's own error.
const SUBCOMMANDS: [(&str, &str); 14] = [
    (
        "acl",
        "cat deluser genpass getuser list load log save setuser users whoami",
    ),
    (
        "client",
        "caching getname getredir id info kill list pause reply setinfo setname tracking trackinginfo unblock unpause",
    ),
    (
        "cluster",
        "addslots bumpepoch count-failure-reports countkeysinslot delslots failover flushslots forget getkeysinslot \
         info keyslot meet myid nodes replicas replicate reset saveconfig set-config-epoch setslot shards slaves slots",
    ),
    ("command", "count getkeys info"),
    ("config", "get resetstat rewrite set"),
    ("latency", "doctor graph history latest reset"),
    ("memory", "doctor malloc-stats purge stats usage"),
    ("module", "list load unload"),
    ("object", "encoding freq idletime refcount"),
    ("pubsub", "channels numpat numsub"),
    ("script", "debug exists flush kill load"),
    ("slowlog", "get len reset"),
    ("xgroup", "create createconsumer delconsumer destroy setid"),
    ("xinfo", "consumers groups stream"),
];
