package io.fencegate;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;
import org.redisson.RedissonObject;
import org.redisson.api.RLock;
import org.redisson.api.RScript;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;

/** The scripts that act only while this holder has its RLock. Redisson knows a holder by its client and a thread's number. */
record RedissonHolder(RedissonClient redisson, RLock lock, long thread) {
    /** The keys are also arguments, because some versions of Redisson can't declare them unchanged. */
    private static final String IF_HELD = """
        local holder, ms, keys = ARGV[1], ARGV[2], {unpack(ARGV, 3)}
        if redis.call('HEXISTS', keys[1], holder) == 0 then return false end
        """;
    /** A counter may expire when the clock has long passed its number. Lua counts exactly up to 2^53. */
    private static final String DRAW = IF_HELD + """
        local time = redis.call('TIME')
        local number = time[1] * 1000000 + time[2]
        for at = 2, #keys do
            local last = tonumber(redis.call('GET', keys[at]) or 0)
            if not (last and last < 2^53) then return redis.error_reply('BADNUMBER ' .. keys[at]) end
            number = math.max(number, last + 1)
        end
        local token = string.format('%.0f', number)
        local seconds = string.format('%d', math.floor(number / 1000000) - time[1] + 86400)
        for at = 2, #keys do
            if redis.call('PTTL', keys[at]) == -1 then
                redis.call('SET', keys[at], token)
            else
                redis.call('SET', keys[at], token, 'EX', seconds)
            end
        end
        return token
        """;
    private static final String EXPIRE = IF_HELD + "redis.call('PEXPIRE', keys[1], ms) return 'yes'";
    private static final boolean MAPS_NAMES =
        Stream.of(RedissonObject.class.getMethods()).anyMatch(method -> method.getName().equals("getRawName"));

    /** Looks only at Redisson's classes, so it needs no server. */
    static void requireSupportedVersion() {
        try {
            RedissonClient.class.getMethod("getId");
            Config.class.getMethod("isClusterConfig");
            RScript.ReturnType.class.getField("VALUE");
            RScript.class.getMethod(
                "eval", String.class, RScript.Mode.class, String.class, RScript.ReturnType.class, List.class, Object[].class);
        } catch (ReflectiveOperationException | LinkageError error) {
            throw new IllegalStateException("fencegate can't draw tokens with this version of Redisson. Use Redisson 3.13 to 4.9.", error);
        }
    }

    /** Gets the token, or else releases the lock. */
    Locks.Held draw(AutoCloseable release) throws TimeoutException {
        String token;
        try {
            token = eval(DRAW, RedisKeys.ofLock(key(), redisson.getConfig().isClusterConfig()), 0);
        } catch (RuntimeException | Error error) {
            Scope.release(release);
            throw error;
        }
        if (token == null) {
            Scope.release(release);
            throw new TimeoutException("It expired before it got its token.");
        }
        return new Locks.Held(Long.parseLong(token), release);
    }

    /** False if the lock is lost. */
    boolean expireAfter(long ms) {
        return eval(EXPIRE, List.of(key()), ms) != null;
    }

    private String eval(String script, List<String> keys, long ms) {
        Object[] arguments = Stream.concat(Stream.of(field(), Long.toString(ms)), keys.stream()).toArray();
        try {
            // A NameMapper would change keys that are strings, but these are final already.
            return send(script, keys.stream().map(key -> key.getBytes(StandardCharsets.UTF_8)).toList(), arguments);
        } catch (ClassCastException onlyStrings) {
            // Versions such as 3.24 map each key before they send anything. The lock's own name is enough to find the slot.
            boolean isMapped = !key().equals(lock.getName());
            return send(script, isMapped ? List.of(lock.getName()) : keys, arguments);
        }
    }

    private String send(String script, List<?> keys, Object[] arguments) {
        RScript scripts = redisson.getScript(StringCodec.INSTANCE);
        return scripts.eval(lock.getName(), RScript.Mode.READ_WRITE, script, RScript.ReturnType.VALUE, new ArrayList<>(keys), arguments);
    }

    private String key() {
        return MAPS_NAMES && lock instanceof RedissonObject object ? object.getRawName() : lock.getName();
    }

    private String field() {
        return redisson.getId() + ":" + thread;
    }
}
