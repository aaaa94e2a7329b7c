//! Lints for Redis rules. They warn about a command in a rule that the rule can never match, such as a misspelled name.
//!
//! `fencegate check` asks no server, so this module lists the commands of Redis 7.0 and 8.8 and of Valkey 9.1, from their
//! replies to `COMMAND`. The lists only serve for warnings: the server's own table decides about each command.

use crate::config::nearest;
use crate::decide::rules::RuleAction;

/// A warning about a name that no server knows, or whose command the rules never get.
pub(super) fn warning_about_name(text: &str) -> Option<String> {
    let name = text.to_ascii_lowercase();
    let (first, below) = name.split_once(' ').unwrap_or((&name, ""));
    if has(CONNECTION_COMMANDS, first) {
        return Some(format!(
            "{} is about the connection, and no rule takes it; to forbid it, use an ACL of the server",
            first.to_ascii_uppercase()
        ));
    }
    if is_known(&name) {
        return None;
    }
    let hint = hint_of_syntax(&name).or_else(|| hint_of_spelling(first, below))?;
    Some(format!("{text:?} is not the name of a known command; {hint}"))
}

fn hint_of_syntax(name: &str) -> Option<String> {
    let upper = name.to_ascii_uppercase();
    if name.contains(['*', '?', '@']) || matches!(name, "all" | "any" | "allcommands" | "write") {
        return Some("there are no wildcards or categories here: list each command".into());
    }
    if let Some(bare) = upper.strip_prefix(['+', '-']) {
        return Some(format!("write {}", bare.replace('|', " ")));
    }
    if name.contains('|') && is_known(&name.replace('|', " ")) {
        return Some(format!("write {}", upper.replace('|', " ")));
    }
    let several: Vec<&str> = upper.split([',', '|']).map(str::trim).collect();
    (several.len() > 1).then(|| format!("write a list, as [{}]", several.join(", ")))
}

fn hint_of_spelling(first: &str, below: &str) -> Option<String> {
    // Modules put a dot into the names of their commands.
    if first.contains('.') {
        return None;
    }
    let meant = match first {
        "delete" | "remove" => "del",
        "flush" => "flushall",
        _ => nearest(first, all().filter_map(|known| known.split('|').next()))?,
    };
    let mut subcommands = all().filter_map(|known| known.strip_prefix(meant)?.strip_prefix('|'));
    let hint = match nearest(below, subcommands.clone()).filter(|_| !below.is_empty()) {
        Some(below) => format!(
            "did you mean {}?",
            format!("{meant} {below}").to_ascii_uppercase()
        ),
        None if meant != first => format!("did you mean {}?", meant.to_ascii_uppercase()),
        None if subcommands.next().is_some() => {
            format!("write {} for all of its subcommands", meant.to_ascii_uppercase())
        }
        None => format!("rules don't read arguments: write {}", meant.to_ascii_uppercase()),
    };
    Some(hint)
}

/// A warning about a command that doesn't fit the rest of its rule. `name` is in lower case.
pub(super) fn warning_in_rule(name: &str, has_keys: bool, action: RuleAction) -> Option<String> {
    // A server can have commands that are not listed here, so an unknown name gets a warning only in a rule that
    // denies. There a wrong name would let the real command through.
    let is_strange = || !is_known(name) && !name.contains('.') && warning_about_name(name).is_none();
    let warning = match action {
        RuleAction::Deny if is_only_in_lists(name, &[READS, KEYLESS_READS]) => {
            "only reads, and action: deny refuses only writes; to forbid it, use an ACL of the server"
        }
        _ if has_keys && !may_have_keys(name) => {
            "names no key, so a rule with keys never takes it; give it a rule without keys"
        }
        RuleAction::Deny if is_strange() => {
            "is not the name of a known command; the rule denies it only if the server has this very name"
        }
        RuleAction::Deny | RuleAction::Fence | RuleAction::Pass => return None,
    };
    Some(format!("{} {warning}", name.to_ascii_uppercase()))
}

/// A warning about a rule with `action: pass` whose commands can change keys that they don't name.
pub(super) fn warning_about_passing<'c>(
    mut commands: impl Iterator<Item = &'c str>,
    undeclared_keys: bool,
) -> Option<String> {
    let wide = commands
        .find(|name| undeclared_keys || has("flushall flushdb swapdb debug replicaof slaveof", name))?;
    Some(format!(
        "{} can change keys that have a fence, so a stale holder gets past it; fence or deny that command",
        wide.to_ascii_uppercase()
    ))
}

pub(super) fn may_have_keys(name: &str) -> bool {
    !is_only_in_lists(name, &[KEYLESS, KEYLESS_READS])
}

/// Whether the name is known, and every command that it covers is in one of these lists.
fn is_only_in_lists(name: &str, lists: &[&str]) -> bool {
    let is_listed = |known| lists.iter().any(|list| has(list, known));
    is_known(name) && commands_matching(name).all(is_listed)
}

fn is_known(name: &str) -> bool {
    commands_matching(name).next().is_some()
}

/// The known commands that a rule for this name takes: the command itself, or its subcommands.
fn commands_matching(name: &str) -> impl Iterator<Item = &'static str> {
    all().filter(move |known| match known.split_once('|') {
        Some(both) => name == both.0 || name.split_once(' ') == Some(both),
        None => name == *known,
    })
}

/// Writes come first, so that they win a tie between similar names.
fn all() -> impl Iterator<Item = &'static str> + Clone {
    let lists = [WRITES, KEYLESS, READS, KEYLESS_READS];
    lists.into_iter().flat_map(|list| list.split(' '))
}

fn has(list: &str, name: &str) -> bool {
    list.split(' ').any(|known| known == name)
}

/// The gate answers or forwards these commands without applying the rules.
const CONNECTION_COMMANDS: &str = "\
    auth client command discard echo exec fence hello monitor multi ping psubscribe psync punsubscribe quit \
    replconf reset select ssubscribe subscribe sunsubscribe sync unsubscribe";

/// Commands that write the keys that they name.
const WRITES: &str = "\
    append ardel ardelrange arinsert armset arring arseek arset bitfield bitop blmove blmpop blpop brpop \
    brpoplpush bzmpop bzpopmax bzpopmin copy decr decrby del delex delifeq eval evalsha expire expireat \
    fcall geoadd georadius georadiusbymember geosearchstore getdel getex getset hdel hexpire hexpireat \
    hgetdel hgetex hincrby hincrbyfloat hmset hpersist hpexpire hpexpireat hset hsetex hsetnx incr incrby \
    incrbyfloat increx linsert lmove lmpop lpop lpush lpushx lrem lset ltrim migrate move mset msetex msetnx \
    persist pexpire pexpireat pfadd pfdebug pfmerge psetex rename renamenx restore restore-asking rpop \
    rpoplpush rpush rpushx sadd sdiffstore set setbit setex setnx setrange sinterstore smove sort spop srem \
    sunionstore unlink vadd vrem vsetattr xack xackdel xadd xautoclaim xcfgset xclaim xdel xdelex \
    xgroup|create xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|setid xidmprecord xnack \
    xreadgroup xsetid xtrim zadd zdiffstore zincrby zinterstore zmpop zpopmax zpopmin zrangestore zrem \
    zremrangebylex zremrangebyrank zremrangebyscore zunionstore";

/// Commands that only read the keys that they name.
const READS: &str = "\
    arcount arget argetrange argrep arinfo arlastitems arlen armget arnext arop arscan bitcount bitfield_ro \
    bitpos clusterscan digest dump eval_ro evalsha_ro exists expiretime fcall_ro geodist geohash geopos \
    georadius_ro georadiusbymember_ro geosearch get getbit getrange hexists hexpiretime hget hgetall hkeys \
    hlen hmget hpexpiretime hpttl hrandfield hscan hstrlen httl hvals lcs lindex llen lpos lrange \
    memory|usage mget object|encoding object|freq object|idletime object|refcount pexpiretime pfcount pttl \
    scard sdiff sinter sintercard sismember smembers smismember sort_ro srandmember sscan strlen \
    substr sunion touch ttl type vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vsim \
    watch xinfo|consumers xinfo|groups xinfo|stream xlen xpending xrange xread xrevrange zcard zcount zdiff \
    zinter zintercard zlexcount zmscore zrandmember zrange zrangebylex zrangebyscore zrank zrevrange \
    zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion";

/// Commands without keys that a rule can take by their names. The channel of `spublish` is no key.
const KEYLESS: &str = "\
    acl|cat acl|deluser acl|dryrun acl|genpass acl|getuser acl|help acl|list acl|load acl|log acl|save \
    acl|setuser acl|users acl|whoami asking bgrewriteaof bgsave cluster|addslots cluster|addslotsrange \
    cluster|bumpepoch cluster|cancelslotmigrations cluster|count-failure-reports cluster|countkeysinslot \
    cluster|delslots cluster|delslotsrange cluster|failover cluster|flushslot cluster|flushslots \
    cluster|forget cluster|getkeysinslot cluster|getslotmigrations cluster|help cluster|info cluster|keyslot \
    cluster|links cluster|meet cluster|migrateslots cluster|migration cluster|myid cluster|myshardid \
    cluster|nodes cluster|replicas cluster|replicate cluster|reset cluster|saveconfig \
    cluster|set-config-epoch cluster|setslot cluster|shards cluster|slaves cluster|slot-stats cluster|slots \
    cluster|syncslots commandlog|get commandlog|help commandlog|len commandlog|reset config|get config|help \
    config|resetstat config|rewrite config|set debug failover flushall flushdb function|delete function|dump \
    function|flush function|help function|kill function|list function|load function|restore function|stats \
    hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop info lastsave latency|doctor \
    latency|graph latency|help latency|histogram latency|history latency|latest latency|reset memory|doctor \
    memory|help memory|malloc-stats memory|purge memory|stats module|help module|list module|load \
    module|loadex module|unload object|help pfselftest publish pubsub|channels pubsub|help pubsub|numpat \
    pubsub|numsub pubsub|shardchannels pubsub|shardnumsub readonly readwrite replicaof role save \
    script|debug script|exists script|flush script|help script|kill script|load script|show shutdown slaveof \
    slowlog|get slowlog|help slowlog|len slowlog|reset spublish swapdb time trimslots unwatch wait waitaof \
    xgroup|help xinfo|help";

/// Commands without keys that the server calls reads.
const KEYLESS_READS: &str = "\
    dbsize keys lolwut randomkey scan";
