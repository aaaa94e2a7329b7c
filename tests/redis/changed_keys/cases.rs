//! The data and the commands with which the servers are tried. Each line is a command, and `""` is an empty
//! word.

use crate::harness::gate::dice::Dice;

/// The data before each case. A server ignores the commands that it doesn't know.
pub const DATA: &str = "
SET s 10
SET s2 20
SET ttl 30 EX 100000
RPUSH l 3 1 2
RPUSH l2 5 4
SADD set a b c
SADD set2 b c d
ZADD z 1 a 2 b 3 c
ZADD z2 1 b 2 d
HSET h f 1 g 2
HEXPIRE h 100000 FIELDS 1 g
GEOADD geo 13 38 a 13.1 38.1 STORE
PFADD hll a b
PFADD hll2 c d
XADD x 1-0 f 1
XADD x 2-0 f 2
XGROUP CREATE x g 0
XREADGROUP GROUP g c COUNT 1 STREAMS x >
XGROUP CREATE x STREAMS 0
COPY x x2
COPY x STREAMS
COPY l KEYS
COPY l AUTH
ARSET ar 0 a b c
VADD v VALUES 2 1 0 a
VADD v VALUES 2 0 1 b";

/// The gate fences exactly the keys that these commands change. `{other}` is the address of a second server,
/// `{dump}` a value for `RESTORE`, `{sha}` a loaded script, and `{nul}` the byte 0.
pub const WRITES: &str = r#"
APPEND s x
ARDEL ar 0
ARDELRANGE ar 0 1
ARINSERT ar x
ARMSET ar 0 x 5 y
ARRING ar 5 x
ARSEEK ar 7
ARSET ar 1 x
BITFIELD s GET u8 0 SET u8 0 1
BITFIELD s OVERFLOW SAT INCRBY u8 0 1 GET u8 0
BITOP AND new s s2
BITOP NOT s s2
BLMOVE l l2 LEFT RIGHT 1
BLMPOP 1 1 l LEFT COUNT 2
BLPOP l 1
BRPOP l 1
BRPOPLPUSH l l2 1
BZMPOP 1 1 z MIN
BZPOPMAX z 1
BZPOPMIN z 1
COPY s new
COPY s s DB 1
COPY s s2 REPLACE DB 1 DB 0
COPY s DB DB 1 REPLACE
DECR s
DECRBY s 2
DEL s l z
DELEX s
DELEX s IFEQ 10
DELIFEQ s 10
EVAL return(redis.call('mset',KEYS[1],1,KEYS[2],2)) 2 s new s2
EVALSHA {sha} 1 s
EXPIRE s 100000 NX
EXPIREAT s 1
FCALL put 1 s s2
GEOADD geo NX CH 14 38 b
GEORADIUS geo 13 38 100 km STORE new
GEORADIUS geo 13 38 100 km STOREDIST STORE COUNT 1
GEORADIUS geo 13 38 100 km STORE STOREDIST ASC
GEORADIUS geo 13 38 100 km COUNT 1 ANY store{nul}x new
GEORADIUSBYMEMBER geo a 100 km STOREDIST new
GEORADIUSBYMEMBER geo STORE 100 km STORE new
GEOSEARCHSTORE new geo FROMMEMBER a BYRADIUS 100 km STOREDIST
GETDEL s
GETEX s EX 100000
GETEX ttl PERSIST
GETSET s x
HDEL h f
HEXPIRE h 100000 FIELDS 1 f
HEXPIREAT h 1 FIELDS 1 f
HGETDEL h FIELDS 1 f
HGETEX h EX 100000 FIELDS 1 f
HINCRBY h f 1
HINCRBYFLOAT h f 0.5
HMSET h f x
HPERSIST h FIELDS 1 g
HPEXPIRE h 100000000 FIELDS 1 f
HPEXPIREAT h 1 FIELDS 1 f
HSET h f x
HSETEX h EX 100000 FIELDS 1 f x
HSETNX h n x
INCR s
INCRBY s 2
INCRBYFLOAT s 0.5
INCREX s BYINT 2
LINSERT l BEFORE 1 x
LMOVE l l2 LEFT RIGHT
LMPOP 1 l LEFT
LPOP l
LPUSH l x
LPUSHX l x
LREM l 0 1
LSET l 0 x
LTRIM l 0 0
MIGRATE {other} s 0 10000 REPLACE
MIGRATE {other} KEYS 0 10000 REPLACE
MIGRATE {other} "" 0 10000 REPLACE KEYS s l
MIGRATE {other} "" 0 10000 REPLACE KEYS s KEYS l
MIGRATE {other} "" 0 10000 REPLACE KEYS AUTH s l
MIGRATE {other} "" 0 10000 REPLACE keys{nul}x s
MIGRATE {other} s 0 10000 AUTH2 KEYS KEYS REPLACE
MIGRATE {other} "" 0 10000 AUTH2 KEYS KEYS REPLACE KEYS s
MOVE s 1
MSET s x new s2
MSETEX 2 s x new s2 EX 100000
MSETNX new s other s2
PERSIST ttl
PEXPIRE s 100000000
PEXPIREAT s 1
PFADD hll x
PFDEBUG TODENSE hll
PFMERGE hll hll2
PFMERGE new hll hll2
PSETEX s 100000000 x
RENAME s new
RENAME s s2
RENAMENX s new
RESTORE s2 0 {dump} REPLACE
RESTORE-ASKING new 0 {dump}
RPOP l
RPOPLPUSH l l2
RPUSH l x
RPUSHX l x
SADD set x
SDIFFSTORE new set set2
SET s x
SET s x GET
SET s GET XX GET KEEPTTL
SET s x IFEQ 10
SETBIT s 0 1
SETEX s 100000 x
SETNX new x
SETRANGE s 0 x
SINTERSTORE new set set2
SMOVE set set2 a
SORT l STORE new
SORT l STORE l
SORT l STORE STORE ALPHA
SORT l BY STORE GET STORE GET # LIMIT 0 2 STORE new
SORT l STORE LIMIT DESC
SORT l store{nul}x new
SPOP set
SREM set a
SUNIONSTORE new set set2
UNLINK s l
VADD v VALUES 2 1 1 c
VREM v a
VSETATTR v a {"n":1}
XACK x g 1-0
XACKDEL x g IDS 1 1-0
XADD x MAXLEN 1 * f 3
XAUTOCLAIM x g d 0 0
XCFGSET x IDMP-DURATION 77
XCLAIM x g d 0 1-0
XDEL x 1-0
XDELEX x IDS 1 1-0
XGROUP CREATE new g $ MKSTREAM
XGROUP CREATECONSUMER x g d
XGROUP DELCONSUMER x g c
XGROUP DESTROY x g
XGROUP SETID x g $
XIDMPRECORD x p i 1-0
XNACK x g FAIL IDS 1 1-0
XREADGROUP GROUP g c STREAMS x >
XREADGROUP GROUP g d STREAMS x 0
XREADGROUP GROUP g c BLOCK 1000 NOACK STREAMS x x2 > >
XREADGROUP GROUP g c CLAIM 0 STREAMS x >
XREADGROUP GROUP STREAMS c STREAMS x >
XREADGROUP COUNT 1 GROUP STREAMS c STREAMS x >
XREADGROUP NOACK GROUP g STREAMS STREAMS x >
XREADGROUP GROUP g c STREAMS STREAMS x > >
XREADGROUP GROUP g c streams{nul}x x STREAMS > >
XSETID x 9-0
XTRIM x MAXLEN 1
ZADD z GT CH 9 a
ZDIFFSTORE new 2 z z2
ZINCRBY z 1 a
ZINTERSTORE new 2 z z2 WEIGHTS 1 2 AGGREGATE MAX
ZMPOP 1 z MIN COUNT 2
ZPOPMAX z
ZPOPMIN z
ZRANGESTORE new z 0 -1
ZREM z a
ZREMRANGEBYLEX z - +
ZREMRANGEBYRANK z 0 0
ZREMRANGEBYSCORE z 1 1
ZUNIONSTORE new 2 z z2"#;

/// These commands could change more keys than they do here. The gate fences the keys behind the `=>`.
pub const WIDER: &str = r#"
BITFIELD s GET u8 0 => s
BLMPOP 1 2 none l LEFT => none l
BLPOP none l l2 1 => none l l2
BRPOP none l 1 => none l
BZMPOP 1 2 none z MAX => none z
BZPOPMAX none z 1 => none z
BZPOPMIN none z 1 => none z
GEORADIUS geo 13 38 100 km STORE a STORE b => a b
GEORADIUS geo 13 38 100 km STOREDIST a STORE b STOREDIST c => a b c
GEORADIUSBYMEMBER geo a 100 km STORE a STORE b => a b
LMPOP 2 none l LEFT => none l
MIGRATE {other} s 0 10000 COPY REPLACE => s
SET s x NX GET => s
SORT l STORE a STORE b => a b
SORT l STORE GET STORE b => GET b
SORT l STORE BY STORE b => BY b
SORT l STORE LIMIT STORE b => LIMIT b
ZMPOP 2 none z MIN => none z"#;

/// Writes that name no key. No rule for keys takes them.
pub const WITHOUT_KEYS: &str = "
CLUSTER FLUSHSLOT 1
CLUSTER RESET
CONFIG SET maxmemory-policy allkeys-lru
CONFIG SET timeout 0 MAXMEMORY 1
DEBUG POPULATE 1
EVAL return(redis.call('del','s')) 0
FCALL put 0
FLUSHALL
FLUSHDB
FUNCTION DELETE library
FUNCTION FLUSH
FUNCTION LOAD x
FUNCTION RESTORE x
MODULE UNLOAD x
REPLICAOF NO ONE
SHUTDOWN NOSAVE
SLAVEOF NO ONE
SWAPDB 0 1
TRIMSLOTS RANGES 1 0 1";

/// Commands that change no key, and need no token. A `;` separates them, too.
pub const READS: &str = "
ARCOUNT ar; ARGET ar 0; ARGETRANGE ar 0 1; ARGREP ar 0 2 EXACT a; ARINFO ar; ARLASTITEMS ar 1; ARLEN ar
ARMGET ar 0 1; ARNEXT ar; AROP ar 0 2 USED; ARSCAN ar 0 2
BITCOUNT s; BITFIELD_RO s GET u8 0; BITPOS s 1; DIGEST s; GET s; GETBIT s 0; GETRANGE s 0 1; LCS s s2; MGET s s2
STRLEN s; SUBSTR s 0 1
DUMP s; EXISTS s l; EXPIRETIME ttl; MEMORY USAGE s; OBJECT ENCODING s; OBJECT FREQ none; OBJECT IDLETIME s
OBJECT REFCOUNT s; PEXPIRETIME ttl; PTTL ttl; TOUCH s; TTL ttl; TYPE s; WATCH s
EVAL_RO return(redis.pcall('del',KEYS[1]).ok) 1 s; EVALSHA_RO {sha_ro} 1 s; FCALL_RO look 1 s
GEODIST geo a STORE; GEOHASH geo a; GEOPOS geo a; GEORADIUS geo 13 38 100 km; GEORADIUS_RO geo 13 38 100 km
GEORADIUSBYMEMBER geo STORE 100 km ASC; GEORADIUSBYMEMBER_RO geo a 100 km; GEOSEARCH geo FROMMEMBER a BYRADIUS 9 km
HEXISTS h f; HEXPIRETIME h FIELDS 1 g; HGET h f; HGETALL h; HKEYS h; HLEN h; HMGET h f; HPEXPIRETIME h FIELDS 1 g
HPTTL h FIELDS 1 g; HRANDFIELD h; HSCAN h 0; HSTRLEN h f; HTTL h FIELDS 1 g; HVALS h
LINDEX l 0; LLEN l; LPOS l 1; LRANGE l 0 -1; SORT l; SORT l BY STORE ALPHA; SORT l GET STORE DESC; SORT_RO l
PFCOUNT hll hll2; CONFIG GET maxmemory; CONFIG SET timeout 0
SCARD set; SDIFF set set2; SINTER set set2; SINTERCARD 2 set set2; SISMEMBER set a; SMEMBERS set; SMISMEMBER set a
SRANDMEMBER set; SSCAN set 0; SUNION set set2
VCARD v; VDIM v; VEMB v a; VGETATTR v a; VINFO v; VISMEMBER v a; VLINKS v a; VRANDMEMBER v; VRANGE v - + 1; VSIM v ELE a
XINFO CONSUMERS x g; XINFO GROUPS x; XINFO STREAM x; XLEN x; XPENDING x g; XRANGE x - +; XREVRANGE x + -
XREAD COUNT 1 STREAMS STREAMS x 0 0
ZCARD z; ZCOUNT z 0 9; ZDIFF 2 z z2; ZINTER 2 z z2; ZINTERCARD 2 z z2; ZLEXCOUNT z - +; ZMSCORE z a; ZRANDMEMBER z
ZRANGE z 0 -1; ZRANGEBYLEX z - +; ZRANGEBYSCORE z 0 9; ZRANK z a; ZREVRANGE z 0 -1; ZREVRANGEBYLEX z + -
ZREVRANGEBYSCORE z 9 0; ZREVRANK z a; ZSCAN z 0; ZSCORE z a; ZUNION 2 z z2";

/// The commands of `tests/harness/redis_module.c`, written as in [`WIDER`].
pub const OF_THE_MODULE: &str = "
TEST.PLAIN s => s
TEST.UNFLAGGED s => s
TEST.UNDERSTATED s => s
TEST.MOVING s s2 new => s s2 new
TEST.KEYWORD s TO new => new
TEST.KEYWORD s TO a TO b => a b
TEST.KEYWORD s to{nul}x new => new
TEST.KEYWORD s => s";

/// The commands of one of the lists above.
pub fn lines(list: &str) -> impl Iterator<Item = &str> {
    list.split(['\n', ';'])
        .map(str::trim)
        .filter(|line| !line.is_empty())
}

/// A command whose options are repeated and stand in any order. Its keys and values look like options.
/// Also returns the keys that it names for writing.
pub fn shuffled(dice: &mut Dice) -> (String, Vec<&'static str>) {
    const GEO: &[&str] = &[
        "STORE @",
        "STOREDIST @",
        "store{nul} @",
        "COUNT 2",
        "COUNT 1 ANY",
        "ASC",
    ];
    let (start, options, ends): (&str, &[&str], &[&str]) = match dice.below(5) {
        0 => (
            "SORT l",
            &[
                "STORE @",
                "store{nul} @",
                "BY ?",
                "GET ?",
                "LIMIT 0 2",
                "ALPHA",
                "DESC",
            ],
            &[""],
        ),
        1 => ("GEORADIUS geo 13 38 100 km", GEO, &[""]),
        2 => ("GEORADIUSBYMEMBER geo STORE 100 km", GEO, &[""]),
        3 => (
            "XREADGROUP",
            &["GROUP g ?", "GROUP STREAMS ?", "COUNT 1", "BLOCK 1", "NOACK"],
            &["GROUP STREAMS ? STREAMS & >", "GROUP g ? STREAMS & & > >"],
        ),
        _ => (
            "MIGRATE {other} \"\" 0 10000 REPLACE",
            &["REPLACE", "AUTH2 KEYS KEYS"],
            &["KEYS @", "KEYS @ & @"],
        ),
    };
    let mut parts = vec![start];
    for _ in 0..=dice.below(4) {
        parts.push(dice.pick(options));
    }
    parts.push(dice.pick(ends));
    let like_options = [
        "STORE",
        "STOREDIST",
        "GET",
        "BY",
        "LIMIT",
        "COUNT",
        "KEYS",
        "AUTH",
        "STREAMS",
        "s",
    ];
    let mut keys = Vec::new();
    let words = parts.into_iter().flat_map(str::split_whitespace).map(|word| {
        let key = match word {
            "?" => return dice.pick(&like_options),
            "@" => dice.pick(&like_options),
            "&" => dice.pick(&["x", "x2", "STREAMS"]),
            word => return word,
        };
        keys.push(key);
        key
    });
    (words.collect::<Vec<_>>().join(" "), keys)
}
