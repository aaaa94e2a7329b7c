package io.fencegate;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeoutException;
import org.redisson.RedissonObject;
import org.redisson.api.RLock;
import org.redisson.api.RScript;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;

/** The scripts that act only while this holder has its RLock. Redisson knows a holder by its client and a thread's number. */
record RedissonHolder(RedissonClient redisson, RLock lock, long thread) {
    private static final String IF_HELD = "if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then return false end\n";
    /** A counter may expire when the clock has long passed its number. Lua counts exactly up to 2^53. */
    private static final String DRAW = IF_HELD + """
        local time = redis.call('TIME')
        local number = time[1] * 1000000 + time[2]
        for at = 2, #KEYS do
            local last = tonumber(redis.call('GET', KEYS[at]) or 0)
            if not (last and last < 2^53) then return redis.error_reply('BADNUMBER ' .. KEYS[at]) end
            number = math.max(number, last + 1)
        end
        local token = string.format('%.0f', number)
        local seconds = string.format('%d', math.floor(number / 1000000) - time[1] + 86400)
        for at = 2, #KEYS do
            if redis.call('PTTL', KEYS[at]) == -1 then
                redis.call('SET', KEYS[at], token)
            else
                redis.call('SET', KEYS[at], token, 'EX', seconds)
            end
        end
        return token
        """;
    private static final String EXPIRE = IF_HELD + "redis.call('PEXPIRE', KEYS[1], ARGV[2]) return 'yes'";

    /** Gets the token, or else releases the lock. */
    Locks.Held draw(AutoCloseable release) throws TimeoutException {
        String token;
        try {
            token = eval(DRAW, RedisKeys.ofLock(key(), redisson.getConfig().isClusterConfig()), field());
        } catch (RuntimeException error) {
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
        return eval(EXPIRE, List.of(key()), field(), Long.toString(ms)) != null;
    }

    private String eval(String script, List<String> keys, Object... arguments) {
        // A NameMapper would change keys that are strings, but these are final already.
        List<Object> bytes = new ArrayList<>(keys.size());
        for (String key : keys) {
            bytes.add(key.getBytes(StandardCharsets.UTF_8));
        }
        RScript scripts = redisson.getScript(StringCodec.INSTANCE);
        return scripts.eval(lock.getName(), RScript.Mode.READ_WRITE, script, RScript.ReturnType.VALUE, bytes, arguments);
    }

    private String key() {
        return lock instanceof RedissonObject object ? object.getRawName() : lock.getName();
    }

    private String field() {
        return redisson.getId() + ":" + thread;
    }
}
