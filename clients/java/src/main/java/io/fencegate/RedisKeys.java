package io.fencegate;

import java.nio.charset.StandardCharsets;
import java.util.List;
import org.redisson.connection.CRC16;

/** The keys in which {@code fencegate hold} and RFencedLock count. They must agree with src/locks/redis/keys.rs. */
final class RedisKeys {
    private static final int SLOTS = 16384;

    private RedisKeys() {
    }

    /** The lock's own key, and then its counters. In a cluster, all lie in one slot. */
    static List<String> ofLock(String lock, boolean isCluster) {
        String ofRedisson = "redisson_lock_token:" + (lock.contains("{") ? lock : "{" + lock + "}");
        String ofHold = counter(lock, isCluster);
        return isCluster && slot(ofRedisson) != slot(lock) ? List.of(lock, ofHold) : List.of(lock, ofHold, ofRedisson);
    }

    private static String counter(String lock, boolean isCluster) {
        String usual = "{" + lock + "}:fencing-token";
        if (!isCluster || slot(usual) == slot(lock)) {
            return usual;
        }
        if (!hashedPart(lock).equals(lock)) {
            return lock + ":fencing-number";
        }
        int slot = slot(lock);
        int tag = 0;
        while (slot(Integer.toString(tag)) != slot) {
            tag++;
        }
        return "{" + tag + "}:fencing-number:" + lock;
    }

    private static int slot(String key) {
        return CRC16.crc16(hashedPart(key).getBytes(StandardCharsets.UTF_8)) % SLOTS;
    }

    private static String hashedPart(String key) {
        int open = key.indexOf('{');
        int close = key.indexOf('}', open + 1);
        return open >= 0 && close > open + 1 ? key.substring(open + 1, close) : key;
    }
}
