package io.fencegate;

import io.lettuce.core.protocol.RedisCommand;
import java.util.Locale;
import java.util.Set;
import org.springframework.dao.InvalidDataAccessApiUsageException;

/** What the library must know about a Redis command. */
final class RedisKind {
    /** These change the connection, or don't wait inside a MULTI. The EXEC of a fenced read would end a WATCH. */
    private static final Set<String> REFUSED = Set.of(
        "WATCH", "SELECT", "AUTH", "HELLO", "RESET", "QUIT", "FENCE", "MONITOR", "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE",
        "BLPOP", "BRPOP", "BRPOPLPUSH", "BLMOVE", "BLMPOP", "BZPOPMIN", "BZPOPMAX", "BZMPOP", "WAIT", "WAITAOF");
    /** Any other command may write. A message counts too, because a retry would publish it again. */
    private static final Set<String> READS = Set.of(
        "PING", "ECHO", "TIME", "INFO", "DBSIZE", "EVAL_RO", "EVALSHA_RO", "FCALL_RO",
        "EXISTS", "TYPE", "TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME", "KEYS", "SCAN", "RANDOMKEY", "DUMP", "OBJECT", "SORT_RO",
        "GET", "MGET", "GETRANGE", "STRLEN", "LCS", "GETBIT", "BITCOUNT", "BITPOS", "BITFIELD_RO", "PFCOUNT",
        "HGET", "HMGET", "HGETALL", "HEXISTS", "HKEYS", "HVALS", "HLEN", "HSTRLEN", "HRANDFIELD", "HSCAN", "HTTL", "HPTTL",
        "LINDEX", "LLEN", "LPOS", "LRANGE",
        "SCARD", "SISMEMBER", "SMISMEMBER", "SMEMBERS", "SRANDMEMBER", "SSCAN", "SDIFF", "SINTER", "SINTERCARD", "SUNION",
        "ZCARD", "ZCOUNT", "ZLEXCOUNT", "ZSCORE", "ZMSCORE", "ZRANK", "ZREVRANK", "ZRANDMEMBER", "ZSCAN",
        "ZRANGE", "ZRANGEBYLEX", "ZRANGEBYSCORE", "ZREVRANGE", "ZREVRANGEBYLEX", "ZREVRANGEBYSCORE",
        "ZDIFF", "ZINTER", "ZINTERCARD", "ZUNION",
        "GEODIST", "GEOHASH", "GEOPOS", "GEOSEARCH", "GEORADIUS_RO", "GEORADIUSBYMEMBER_RO",
        "XLEN", "XRANGE", "XREVRANGE", "XREAD", "XPENDING", "XINFO");

    private RedisKind() {
    }

    static String name(RedisCommand<?, ?, ?> command) {
        return command.getType().toString().toUpperCase(Locale.ROOT);
    }

    static boolean isPlainRead(RedisCommand<?, ?, ?> command) {
        return READS.contains(name(command));
    }

    /** For a command with its reply. A script that fails may have written, but not one that the server doesn't know. */
    static boolean mayHaveWritten(RedisCommand<?, ?, ?> command) {
        boolean isUnknownScript = name(command).equals("EVALSHA") && String.valueOf(command.getOutput().getError()).startsWith("NOSCRIPT ");
        return !isPlainRead(command) && !isUnknownScript;
    }

    static void requireFitForMulti(RedisCommand<?, ?, ?> command) {
        String name = name(command);
        if (REFUSED.contains(name) || name.startsWith("XREAD") && command.getArgs().toCommandString().contains("BLOCK ")) {
            throw new InvalidDataAccessApiUsageException(
                name + " doesn't work in the MULTI that carries the token. Send it outside fences.with.");
        }
    }
}
